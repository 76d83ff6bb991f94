"""Decides when queued requests become log entries (docs/internals/design.md).

A batch costs every member a message, a WAL record and an fsync, so larger batches are cheaper. There is no timer: the
leader's requests accumulate while its last batch is in flight, that is, until that batch is applied.
"""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, Final, Protocol

from raftkv.raft.errors import ProposalDropped
from raftkv.raft.types import NOBODY
from raftkv.server.consensus.proposals import MAX_ENTRY_BYTES
from raftkv.server.errors import ProposalLost
from raftkv.state.apply.batch import uncompressed_bytes

if TYPE_CHECKING:
    from collections.abc import Callable, Collection

    from raftkv.scheduler import Scheduler
    from raftkv.server.consensus.apply_queue import ApplyQueue
    from raftkv.server.consensus.log_writer import LogWriter
    from raftkv.server.consensus.raft_node import RaftNode

MAX_PROPOSED_BYTES: int = 8 << 20
"""The most that is taken from the queue per batch, so that compressing, syncing and applying it stay short."""
RTT_PER_BATCH_S: Final = 0.002
"""One more batch may be in flight for each 2 ms of round trip to a quorum. With distant members the network takes most
of the time, so it is kept busy."""
MAX_BATCHES_IN_FLIGHT: Final = 16


class Network(Protocol):
    def can_send(self, member_id: int) -> bool:
        """Whether a message to that member can currently be delivered."""

    def rtt_s(self, member_id: int) -> float:
        """The round trip to that member, without load. 0 if it is no peer."""

    def quorum_rtt_s(self, voters: Collection[int]) -> float:
        """The round trip to the nearest quorum, without load."""


class Batcher:
    def __init__(
        self,
        raft: RaftNode,
        log: LogWriter,
        apply_queue: ApplyQueue,
        network: Network,
        before_batch: Callable[[], None],
        scheduler: Scheduler,
    ) -> None:
        """`before_batch` is called before this leader turns the queue into log entries. It may change the queue."""
        self._raft = raft
        self._core = raft.core
        self._proposals = raft.proposals
        self._log = log
        self._apply_queue = apply_queue
        self._network = network
        self._before_batch = before_batch
        self._scheduler = scheduler
        self._in_flight: deque[int] = deque()
        """As leader: the last index of each batch in flight."""
        self._max_in_flight = 1
        self._waited_for_leader = False
        """The clients of some queued requests may have given up."""

    def propose(self) -> None:
        """As leader, append the queued requests to the log if it is time for a batch. As follower, forward them."""
        core, proposals = self._core, self._proposals
        if not proposals.queued or self._apply_queue.is_paused:
            return
        if proposals.has_in_flight_before(core.term):
            self._waited_for_leader = True
            return  # those batches may have to be proposed again, and must not be overtaken
        if core.is_leader and not core.is_transferring:  # during a transfer the core would reject the requests
            if self._log.is_syncing or self._is_window_full():
                return
        elif core.is_leader or core.lead == NOBODY or not self._network.can_send(core.lead):
            self._waited_for_leader = True
            return
        if self._scheduler.holds_writes(self._raft.wake):
            return
        if self._waited_for_leader:
            self._waited_for_leader = False
            proposals.drop_abandoned()
        if proposals.queued and core.is_leader:
            self._before_batch()
            self._propose_entries()
            self._in_flight.append(core.last_index)
        else:
            self._propose_entries()

    def _is_window_full(self) -> bool:
        """While apply lags, a batch counts only until it is committed. Catching up may take minutes after a pause, and
        the other members must still receive lease expirations and alarms meanwhile."""
        done = self._core.committed if self._apply_queue.lags else self._core.applied
        while self._in_flight and self._in_flight[0] <= done:
            self._in_flight.popleft()
        return len(self._in_flight) >= self._max_in_flight

    def _propose_entries(self) -> None:
        size_bytes = 0
        while (
            self._proposals.queued and size_bytes < MAX_PROPOSED_BYTES and not self._defers_to_next_leader(size_bytes)
        ):
            number, data = self._proposals.take_batch(self._core.term)
            size_bytes += uncompressed_bytes(data)
            try:
                self._core.propose([data])
            except ProposalDropped:
                self._proposals.fail_batch(number, ProposalLost())
            if self._scheduler.has_jobs:
                break  # short turns: the events of a larger batch would overflow the watchers' queues

    def _defers_to_next_leader(self, size_bytes: int) -> bool:
        """This leader's disk is nearly full. Another member will be leader soon, and get the queued requests."""
        core = self._core
        return core.is_leader and not core.is_quorum and not self._log.has_space_for(size_bytes + MAX_ENTRY_BYTES)

    def on_leader_changed(self) -> None:
        self._in_flight.clear()

    def on_tick(self, _now: float) -> None:
        """Also sizes the window of the reads. A follower's rounds go to the leader, which may be farther away."""
        network = self._network
        rtt_s = max(network.quorum_rtt_s(self._raft.voters()), network.rtt_s(self._core.lead))
        self._max_in_flight = min(1 + int(rtt_s / RTT_PER_BATCH_S), MAX_BATCHES_IN_FLIGHT)
        self._raft.reads.max_in_flight = self._max_in_flight
