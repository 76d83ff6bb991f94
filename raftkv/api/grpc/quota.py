"""raftkvpb.Quota: sets, removes and lists the quotas of key prefixes (state/apply/prefix_quotas.py)."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Final

from raftkv.api.errors import Status
from raftkv.pb import quota_pb2
from raftkv.rpc.codes import Code
from raftkv.state.apply.batch import Kind
from raftkv.state.apply.prefix_quotas import quota_message
from raftkv.state.mvcc.prefix_quotas import MAX_PREFIX_BYTES

if TYPE_CHECKING:
    from google.protobuf.message import Message

    from raftkv.api.context import ApiContext, Handlers
    from raftkv.rpc.service import Call
    from raftkv.state.mvcc.store import Store

_BAD_PREFIX: Final = Status(
    Code.INVALID_ARGUMENT, f"raftkv: the prefix of a quota must be 1 to {MAX_PREFIX_BYTES} bytes long"
)
_NEGATIVE_LIMIT: Final = Status(Code.INVALID_ARGUMENT, "raftkv: the limits of a quota must not be negative")
_NO_LIMIT: Final = Status(
    Code.INVALID_ARGUMENT, "raftkv: a quota needs a limit on bytes or on keys; to lift both, remove the quota"
)


def check_quota_prefix(request: quota_pb2.QuotaSetRequest | quota_pb2.QuotaRemoveRequest) -> Status | None:
    return None if 0 < len(request.prefix) <= MAX_PREFIX_BYTES else _BAD_PREFIX


def check_quota_set(request: quota_pb2.QuotaSetRequest) -> Status | None:
    if request.max_bytes < 0 or request.max_keys < 0:
        return _NEGATIVE_LIMIT
    return check_quota_prefix(request) if request.max_bytes or request.max_keys else _NO_LIMIT


class QuotaService:
    def __init__(self, context: ApiContext, store: Store) -> None:
        self._context = context
        self._store = store

    def handlers(self) -> Handlers:
        return {
            "raftkvpb.Quota/Set": partial(self._change, Kind.QUOTA_SET),
            "raftkvpb.Quota/Remove": partial(self._change, Kind.QUOTA_REMOVE),
            "raftkvpb.Quota/List": self._list,
        }

    def _change(self, kind: int, call: Call, _request: Message, message: bytes) -> None:
        self._context.propose(call, kind, message)

    def _list(self, call: Call, _request: quota_pb2.QuotaListRequest, _message: bytes) -> None:
        self._context.authorise_up_to_date(call, self._context.auth.check_root, self._reply_list, call)

    def _reply_list(self, call: Call) -> None:
        body = quota_pb2.QuotaListResponse(quotas=map(quota_message, self._store.all_quotas))
        call.reply(self._context.header_now() + body.SerializeToString())
