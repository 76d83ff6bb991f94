"""Linearizable reads: wait for a read index, then until that entry is applied (thesis §6.4).

Reads share ReadIndex rounds: those that arrive while `max_in_flight` rounds are in flight go into the next one. A late
response to an old round is ignored. The only voter of a cluster needs no round: no other member can commit anything.
"""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, Any, Final, TypeAlias

from raftkv.observability.recent_latency import RecentLatency
from raftkv.server.callbacks import is_abandoned
from raftkv.server.errors import NodeError, RequestTimedOut

if TYPE_CHECKING:
    from raftkv.raft.rawnode import RawNode
    from raftkv.raft.types import ReadState
    from raftkv.server.callbacks import Context, Read
    from raftkv.server.slow_requests import SlowRequests

RETRY_S: Final = 0.5
"""A round without a response is retried: the request or the response may have been lost."""
CHECK_INTERVAL_S: Final = 1.0
"""How often to check for reads whose clients are gone."""

Waiter: TypeAlias = "tuple[Read[Any], Any]"
"""A callback and its context."""


class _Round:
    __slots__ = ("context", "leader_checks", "reads", "started_at")

    def __init__(self, number: int, reads: list[Waiter], leader_checks: list[Waiter], now: float) -> None:
        self.context: Final = number.to_bytes(8, "big")
        self.reads: Final = reads
        self.leader_checks: Final = leader_checks
        self.started_at: Final = now


class Reads:
    __slots__ = (
        "_checked_at",
        "_in_flight",
        "_leader_checks",
        "_pending",
        "_rawnode",
        "_ready_at",
        "_requested_at",
        "_round",
        "_slow_requests",
        "failed",
        "latency",
        "max_in_flight",
        "slow",
    )

    def __init__(self, rawnode: RawNode, first_round: int, slow_requests: SlowRequests | None = None) -> None:
        """`first_round`: a random number of 62 bits, so that no round number is used again after a restart. A response
        to a round from before the restart may still arrive, and it does not cover what was written since."""
        self._rawnode = rawnode
        self._slow_requests = slow_requests
        self._pending: list[Waiter] = []
        """Reads for the next round. Bounded by the open requests of the clients."""
        self._leader_checks: list[Waiter] = []
        """Also for the next round: see `add_leader_check`."""
        self._in_flight: deque[_Round] = deque()
        """Oldest first."""
        self.max_in_flight = 1
        """More than one on a slow network."""
        self._round = first_round
        self._requested_at = 0.0
        self._ready_at: list[tuple[int, list[Waiter]]] = []
        """(read index, its reads): confirmed, but not applied that far yet; ascending."""
        self._checked_at = 0.0
        """When `_ready_at` was last searched for reads whose clients are gone."""
        self.latency = RecentLatency()
        """From the start of a round until it is confirmed or fails."""
        self.slow = 0
        """etcd_server_slow_read_indexes_total"""
        self.failed = 0
        """etcd_server_read_indexes_failed_total"""

    def add(self, read: Read[Context], context: Context) -> None:
        """`read` is called later. The caller wakes the Ready loop afterwards."""
        self._pending.append((read, context))

    def add_leader_check(self, read: Read[Context], context: Context) -> None:
        """Like `add`, but `read` does not wait for apply. It only learns that this member is still the leader."""
        self._leader_checks.append((read, context))

    @property
    def has_pending(self) -> bool:
        return bool(self._pending or self._leader_checks)

    def maybe_start(self, now: float) -> None:
        """Start the next round if reads are waiting and another one may be in flight."""
        if self.has_pending and len(self._in_flight) < self.max_in_flight:
            self._round += 1
            self._in_flight.append(_Round(self._round, self._pending, self._leader_checks, now))
            self._pending, self._leader_checks = [], []
            self._request_index(now)

    def _request_index(self, now: float) -> None:
        self._requested_at = now
        self._rawnode.read_index(self._in_flight[-1].context)

    def on_read_states(self, states: list[ReadState], applied: int, now: float) -> None:
        for state in states:
            for done in self._take_confirmed(state.context):
                took_s = now - done.started_at
                self.latency.observe(took_s, len(done.reads))
                if self._slow_requests is not None:
                    self._slow_requests.note("reads", len(done.reads) + len(done.leader_checks), took_s)
                self._ready_at.append((state.index, done.reads))
                for read, context in done.leader_checks:
                    read(context, None)
        self.on_applied(applied)
        self.maybe_start(now)

    def _take_confirmed(self, context: bytes) -> list[_Round]:
        """That round and the earlier ones: their reads too began before it was requested."""
        for count, each in enumerate(self._in_flight, 1):
            if each.context == context:
                return [self._in_flight.popleft() for _ in range(count)]
        return []

    def on_applied(self, applied: int) -> None:
        """Run the reads whose index is applied now."""
        while self._ready_at and self._ready_at[0][0] <= applied:
            for read, context in self._ready_at.pop(0)[1]:
                read(context, None)

    def on_leader_changed(self, error: NodeError, now: float) -> None:
        """The old leader will not respond to the rounds in flight. Reads that wait for the next round go to the new
        leader."""
        self._fail_rounds(len(self._in_flight), error, now)

    def _fail_rounds(self, count: int, error: NodeError, now: float) -> None:
        """The oldest ones. They are all taken first, because a callback may start another."""
        for lost in [self._in_flight.popleft() for _ in range(count)]:
            self.failed += 1
            self.latency.observe(now - lost.started_at, len(lost.reads))
            self._fail(lost.reads + lost.leader_checks, error)
        self.maybe_start(now)

    def on_tick(self, now: float, timeout_s: float, error: NodeError) -> None:
        """Retry if no response came; fail reads that are older than the request timeout."""
        if self._ready_at and now - self._checked_at >= CHECK_INTERVAL_S:
            self._checked_at = now
            self._drop_abandoned()
        self._fail_rounds(len([each for each in self._in_flight if now - each.started_at >= timeout_s]), error, now)
        if self._in_flight and now - self._requested_at >= RETRY_S:
            self.slow += 1
            self._request_index(now)

    def _drop_abandoned(self) -> None:
        """A member with a full disk, or one that is fetching a snapshot, may apply nothing for hours. Its clients time
        out and retry, so without this the waiting reads would pile up."""
        gone: list[Waiter] = []
        left: list[tuple[int, list[Waiter]]] = []
        for index, reads in self._ready_at:
            gone += [each for each in reads if is_abandoned(each[1])]
            waiting = [each for each in reads if not is_abandoned(each[1])]
            if waiting:
                left.append((index, waiting))
        self._ready_at = left
        self._fail(gone, RequestTimedOut())

    def fail_all(self, error: NodeError) -> None:
        waiting = [each for sent in self._in_flight for each in sent.reads + sent.leader_checks]
        waiting += self._pending + self._leader_checks
        for _, reads in self._ready_at:
            waiting += reads
        self._in_flight.clear()
        self._pending, self._leader_checks, self._ready_at = [], [], []
        self._fail(waiting, error)

    @staticmethod
    def _fail(reads: list[Waiter], error: NodeError) -> None:
        for read, context in reads:
            read(context, error)
