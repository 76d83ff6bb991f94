"""The streams that have no end of their own, such as watches. The member ends them when it cannot serve them.

As in etcd, those with `hasleader: true` in their metadata also end after three election timeouts without a leader.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from raftkv.api.errors import NO_LEADER, Status, reject
from raftkv.api.methods import OnStall

if TYPE_CHECKING:
    from collections.abc import Iterable

    from raftkv.api.methods import MethodRow
    from raftkv.rpc.service import Call, StreamHandler, StreamReceiver
    from raftkv.server.node import Node

ELECTION_TIMEOUTS: Final = 3


def wants_leader(call: Call) -> bool:
    return call.metadata("hasleader") == "true"


class OpenStreams:
    def __init__(self, node: Node) -> None:
        self._node = node
        self._calls: dict[OnStall, dict[Call, None]] = {each: {} for each in OnStall}
        self._wanting_leader: dict[Call, None] = {}
        self._leaderless_since: float | None = None

    def open(self, row: MethodRow, handler: StreamHandler, call: Call) -> StreamReceiver:
        receiver = handler(call)
        self._calls[row.on_stall][call] = None
        if row.wants_leader and wants_leader(call):
            self._wanting_leader[call] = None
        return _Registered(receiver, self, row, call)

    def forget(self, row: MethodRow, call: Call) -> None:
        self._calls[row.on_stall].pop(call, None)
        self._wanting_leader.pop(call, None)

    def end(self, status: Status, methods: Iterable[OnStall] = OnStall) -> None:
        for call in [call for each in methods for call in self._calls[each]]:
            reject(call, status)

    def on_tick(self, election_timeout_s: float, now: float) -> None:
        if self._node.leader_id:
            self._leaderless_since = None
        elif self._leaderless_since is None:
            self._leaderless_since = now
        elif now - self._leaderless_since >= ELECTION_TIMEOUTS * election_timeout_s:
            for call in list(self._wanting_leader):
                reject(call, NO_LEADER)


class _Registered:
    """Passes everything on to the handler's receiver, and reports the end of the stream."""

    __slots__ = ("_call", "_receiver", "_row", "_streams", "on_half_close", "on_message", "on_writable")

    def __init__(self, receiver: StreamReceiver, streams: OpenStreams, row: MethodRow, call: Call) -> None:
        self._receiver = receiver
        self._streams = streams
        self._row = row
        self._call = call
        self.on_message = receiver.on_message
        self.on_half_close = receiver.on_half_close
        self.on_writable = receiver.on_writable

    def on_closed(self) -> None:
        self._streams.forget(self._row, self._call)
        self._receiver.on_closed()
