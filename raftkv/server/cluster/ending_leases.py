"""The leases that a leader still has, although its log already deletes them.

An expiry and a checkpoint name only an id, and a client may grant that id again at once. So the leader appends neither
for such a lease: it could apply to the new one.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from raftkv.pb import peer_pb2, rpc_pb2
from raftkv.state.apply.batch import Kind, decode_as_user, requests_in

if TYPE_CHECKING:
    from raftkv.raft.rawnode import RawNode
    from raftkv.state.apply.applier import Applier


class EndingLeases:
    def __init__(self, core: RawNode, applier: Applier) -> None:
        self._core = core
        self._applier = applier
        self._term = self._read_index = 0
        """A leader's log only grows, so each entry is read once, however far apply lags."""
        self._indexes: dict[int, int] = {}
        """lease id -> the last entry that deletes it."""

    def ids(self) -> set[int]:
        """Only for a leader."""
        core, applied = self._core, self._applier.index
        if self._term != core.term:
            self._term, self._read_index, self._indexes = core.term, 0, {}
        self._indexes = {lease_id: index for lease_id, index in self._indexes.items() if index > applied}
        for entry in core.entries_after(max(applied, self._read_index)):
            for kind, message in requests_in((entry,)):
                self._indexes[lease_ended_by(kind, message)] = entry.index
        self._read_index = core.last_index
        return set(self._indexes)


def lease_ended_by(kind: int, message: bytes) -> int:
    """The id of the lease that this request deletes, or 0."""
    if kind == Kind.AS_USER:
        _, kind, message = decode_as_user(message)
    if kind == Kind.LEASE_EXPIRE:
        return peer_pb2.LeaseExpiry.FromString(message).ID
    return rpc_pb2.LeaseRevokeRequest.FromString(message).ID if kind == Kind.LEASE_REVOKE else 0
