"""Tells a holder that deletes its key in a guarded transaction, and so releases it, from one that has lost it.

The guard shows that the holder itself is done. Any other delete may come from another thread, during its work.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

from raftkv.client._interval import is_before
from raftkv.pb import rpc_pb2

if TYPE_CHECKING:
    from google.protobuf.message import Message

    from raftkv.client._lease_state import LeaseState


class Releases:
    """The holders whose keys one request may delete. Call `settle` however it ends."""

    def __init__(self, holders: dict[bytes, LeaseState], namespace: bytes, request: rpc_pb2.TxnRequest) -> None:
        self._request = request
        guarded = {each.key: lease for each in request.compare if (lease := holders.get(namespace + each.key))}
        self._holders = {key: lease for key, lease in guarded.items() if _is_deleted(key, request, None)}
        for lease in self._holders.values():
            lease.begin_own_delete()

    def settle(self, response: Message | None) -> None:
        """`response`: None if the outcome is unknown."""
        for key, lease in self._holders.items():
            lease.end_own_delete(has_deleted=response is not None and _is_deleted(key, self._request, response))


def _is_deleted(key: bytes, request: Message, response: Message | None) -> bool:
    return any(_covers(each, key) for each in _deletes(request, response))


def _deletes(request: Message, response: Message | None) -> Iterator[rpc_pb2.DeleteRangeRequest]:
    """All that may run, or with a response, those that have deleted something."""
    if isinstance(request, rpc_pb2.DeleteRangeRequest):
        if not isinstance(response, rpc_pb2.DeleteRangeResponse) or response.deleted:
            yield request
    elif isinstance(request, rpc_pb2.TxnRequest) and isinstance(response, rpc_pb2.TxnResponse):
        branch = request.success if response.succeeded else request.failure
        for op, result in zip(branch, response.responses, strict=False):
            for (_, inner), (_, inner_result) in zip(op.ListFields(), result.ListFields(), strict=False):
                yield from _deletes(inner, inner_result)
    elif isinstance(request, rpc_pb2.TxnRequest):
        for op in (*request.success, *request.failure):
            for _, inner in op.ListFields():
                yield from _deletes(inner, None)


def _covers(delete: rpc_pb2.DeleteRangeRequest, key: bytes) -> bool:
    if not delete.range_end:
        return key == delete.key
    return delete.key <= key and is_before(key, delete.range_end)
