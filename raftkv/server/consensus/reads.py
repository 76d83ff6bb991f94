"""Linearizable reads: wait for a read index, then until that entry is applied (thesis §6.4).

One ReadIndex round is in flight at a time; all reads that arrive meanwhile share the next one. A late response to an
old round is ignored. The only voter of a cluster needs no round at all: no other member can have committed anything.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final, TypeAlias

from raftkv.observability.recent_latency import RecentLatency
from raftkv.server.callbacks import is_abandoned
from raftkv.server.errors import NodeError, RequestTimedOut

if TYPE_CHECKING:
    from raftkv.raft import RawNode, ReadState
    from raftkv.server.callbacks import Context, Read
    from raftkv.server.slow_requests import SlowRequests

RETRY_S: Final = 0.5
"""A round without a response is retried: the request or the response may have been lost."""
CHECK_INTERVAL_S: Final = 1.0
"""How often to check for reads whose clients are gone."""

Waiter: TypeAlias = "tuple[Read[Any], Any]"
"""A callback and its context."""


class Reads:
    __slots__ = (
        "_checked_at",
        "_leader_checks",
        "_pending",
        "_rawnode",
        "_ready_at",
        "_requested_at",
        "_round",
        "_sent",
        "_sent_leader_checks",
        "_slow_requests",
        "_started_at",
        "failed",
        "latency",
        "slow",
    )

    def __init__(self, rawnode: RawNode, first_round: int, slow_requests: SlowRequests | None = None) -> None:
        """`first_round`: a random number of 62 bits, so that no round number is used again after a restart. A response
        to a round from before the restart may still arrive, and it does not cover what was written since."""
        self._rawnode = rawnode
        self._slow_requests = slow_requests
        self._pending: list[Waiter] = []
        """Reads for the next round. Bounded by the open requests of the clients."""
        self._sent: list[Waiter] = []
        """Reads of the round in flight."""
        self._leader_checks: list[Waiter] = []
        """Also for the next round: see `add_leader_check`."""
        self._sent_leader_checks: list[Waiter] = []
        self._round = first_round
        self._started_at = 0.0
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

    def maybe_start(self, now: float) -> None:
        """Start the next round if reads are waiting and no round is in flight."""
        if (self._pending or self._leader_checks) and not (self._sent or self._sent_leader_checks):
            self._sent, self._pending = self._pending, []
            self._sent_leader_checks, self._leader_checks = self._leader_checks, []
            self._round += 1
            self._started_at = now
            self._request_index(now)

    def _request_index(self, now: float) -> None:
        self._requested_at = now
        self._rawnode.read_index(self._round.to_bytes(8, "big"))

    def on_read_states(self, states: list[ReadState], applied: int, now: float) -> None:
        for state in states:
            sent, checks = self._sent, self._sent_leader_checks
            if (sent or checks) and state.context == self._round.to_bytes(8, "big"):
                self.latency.observe(now - self._started_at, len(sent))
                if self._slow_requests is not None:
                    self._slow_requests.note("reads", len(sent) + len(checks), now - self._started_at)
                self._ready_at.append((state.index, sent))
                self._sent, self._sent_leader_checks = [], []
                for read, context in checks:
                    read(context, None)
        self.on_applied(applied)
        self.maybe_start(now)

    def on_applied(self, applied: int) -> None:
        """Run the reads whose index is applied now."""
        while self._ready_at and self._ready_at[0][0] <= applied:
            for read, context in self._ready_at.pop(0)[1]:
                read(context, None)

    def on_leader_changed(self, error: NodeError, now: float) -> None:
        """The old leader will not respond to the round in flight. Reads that wait for the next round go to the new
        leader."""
        if self._sent or self._sent_leader_checks:
            self._fail_round(error, now)
        self.maybe_start(now)

    def _fail_round(self, error: NodeError, now: float) -> None:
        self.failed += 1
        self.latency.observe(now - self._started_at, len(self._sent))
        waiting = self._sent + self._sent_leader_checks
        self._sent, self._sent_leader_checks = [], []
        self._fail(waiting, error)

    def on_tick(self, now: float, timeout_s: float, error: NodeError) -> None:
        """Retry a round that got no response; fail reads that are older than the request timeout."""
        if self._ready_at and now - self._checked_at >= CHECK_INTERVAL_S:
            self._checked_at = now
            self._drop_abandoned()
        if not (self._sent or self._sent_leader_checks):
            return
        if now - self._started_at >= timeout_s:
            self._fail_round(error, now)
            self.maybe_start(now)
        elif now - self._requested_at >= RETRY_S:
            self.slow += 1
            self._request_index(now)

    def _drop_abandoned(self) -> None:
        """A member with a full disk, or one that is fetching a snapshot, may apply nothing for hours. Its clients time
        out and retry, so without this the waiting reads would pile up."""
        gone: list[Waiter] = []
        left: list[tuple[int, list[Waiter]]] = []
        for index, reads in self._ready_at:
            gone += [each for each in reads if _is_abandoned(each[1])]
            waiting = [each for each in reads if not _is_abandoned(each[1])]
            if waiting:
                left.append((index, waiting))
        self._ready_at = left
        self._fail(gone, RequestTimedOut())

    def fail_all(self, error: NodeError) -> None:
        waiting = [*self._sent, *self._pending, *self._sent_leader_checks, *self._leader_checks]
        for _, reads in self._ready_at:
            waiting += reads
        self._sent, self._pending, self._ready_at = [], [], []
        self._sent_leader_checks, self._leader_checks = [], []
        self._fail(waiting, error)

    @staticmethod
    def _fail(reads: list[Waiter], error: NodeError) -> None:
        for read, context in reads:
            read(context, error)


def _is_abandoned(context: object) -> bool:
    """Whether the client is gone, or its deadline has passed. `context` is its call, or a tuple that starts with it."""
    return is_abandoned(context[0] if isinstance(context, tuple) else context)
