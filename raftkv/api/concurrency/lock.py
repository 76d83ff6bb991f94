"""v3lockpb.Lock: the call with the oldest claim to a name holds the lock (see `lock_queue`)."""

from __future__ import annotations

from typing import TYPE_CHECKING

from raftkv.api.concurrency.local_client import or_reject
from raftkv.api.errors import EMPTY_KEY
from raftkv.pb import lock_pb2, rpc_pb2

if TYPE_CHECKING:
    from raftkv.api.concurrency.lock_queue import Claims, Ownership
    from raftkv.api.context import Handlers
    from raftkv.api.errors import Status
    from raftkv.rpc.service import Call


class Lock:
    def __init__(self, claims: Claims) -> None:
        self._claims = claims

    def handlers(self) -> Handlers:
        return {
            "v3lockpb.Lock/Lock": self.lock,
            "v3lockpb.Lock/Unlock": self.unlock,
        }

    def lock(self, call: Call, request: lock_pb2.LockRequest, _message: bytes) -> None:
        self._claims.claim(call, request.name, request.lease, _on_owned)

    def unlock(self, call: Call, request: lock_pb2.UnlockRequest, _message: bytes) -> None:
        """Delete the key. Any caller that knows it may do so, and a missing key is not an error."""

        def on_deleted(response: rpc_pb2.DeleteRangeResponse) -> None:
            call.reply(lock_pb2.UnlockResponse(header=response.header).SerializeToString())

        self._claims.local.delete(call, rpc_pb2.DeleteRangeRequest(key=request.key), or_reject(call, on_deleted))


def check_unlock(request: lock_pb2.UnlockRequest) -> Status | None:
    return None if request.key else EMPTY_KEY


def _on_owned(call: Call, ownership: Ownership) -> None:
    call.reply(lock_pb2.LockResponse(header=ownership.confirmed, key=ownership.key).SerializeToString())
