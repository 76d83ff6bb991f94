"""The Ready loop: takes each Ready from Raft's core, saves it, sends its messages, and has its entries applied.

Order within one turn (raft.Ready explains why each step is safe where it stands):

1. the leader makes log entries of the queued requests, if no flush is under way and few enough batches are on their way
   to a quorum; a follower forwards them to the leader;
2. messages are sent; entries and hard state are staged, and one flush begins;
3. while this disk and those of the other members work, committed entries are applied and their clients answered;
4. when the flush is done, the core is told, and the messages that had to wait for the disk are sent. If applying takes
   longer than flushing, step 3 comes before the next step 1.

With one voter and one or two clients there is little to do while the disk works: then the turn ends with the sync.

A snapshot is installed after its record is in the log and before the core is told. The loop owns the core, the log in
memory and the WAL with its flusher. It decides nothing about requests or members.
"""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from time import perf_counter
from typing import TYPE_CHECKING, Final, Protocol

from raftkv.raft import NOBODY, ProposalDropped
from raftkv.server.consensus.batch_sizes import BatchSizes
from raftkv.server.consensus.flusher import Flusher
from raftkv.server.consensus.proposals import MAX_ENTRY_BYTES, MAX_QUEUED
from raftkv.server.errors import ProposalLost
from raftkv.wal import KernelSync, LogPosition, WalError

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from raftkv.raft import Entry, MemoryStorage, Message, NodeId, RawNode, ReadState, Ready, Snapshot, SoftState
    from raftkv.server.consensus.proposals import Proposals
    from raftkv.wal import FlushResult, Wal

_log = logging.getLogger(__name__)

MAX_PROPOSED_BYTES: Final = 8 << 20
"""The most that one turn takes from the queue, so that one flush and its apply stay short."""
DISTANCE_S: Final = 0.002
"""One more batch may be on its way to a quorum for each 2 ms of round trip. With members nearby, requests gather while
a batch is on its way, as they do during a flush, and larger batches cost less. With members far away, the network takes
most of the time, so it is kept busy."""
MAX_BATCHES: Final = 16
SETTLE_S: Final = 0.005
FLUSH_FIRST_S: Final = 0.02
"""See `_flushes_first`."""
APPLY_S: Final = 0.02
"""After applying for so long, a turn leaves the rest to the next one. A member that was paused or away may have minutes
of writes to apply, and heartbeats and clients must not wait for all of them."""
MANY_BYTES: Final = 200_000
"""A batch of this size takes its time for its bytes. A larger one would save nothing, so the disk should not wait."""
LARGE_REQUESTS: Final = 32
"""So many large requests are enough for a flush of a lone voter. While the disk has them, and a thread compresses them,
the loop reads, applies and answers others."""
LARGE_BATCH_BYTES: Final = 768 << 10
"""Fewer than LARGE_REQUESTS are enough if they have this size."""
FRAME_BYTES: Final = 64
"""More than what the log adds to an entry."""
COMMIT_NEWS_S: Final = 0.001
"""How long followers may wait for the new commit index if only this member's clients wait for the batch. Usually the
next batch carries it, which saves one message to each follower and its answer."""


class Transport(Protocol):
    """Carries messages to other members."""

    def send(self, messages: Sequence[Message]) -> None:
        """To their receivers, in this order, without waiting. May be lost."""

    def reaches(self, member_id: NodeId) -> bool:
        """Whether what is sent there now has a chance to arrive."""


class StateMachine(Protocol):
    """Applies committed entries."""

    def prepare(self, entries: Sequence[Entry]) -> None:
        """These are being written to the log. They may be committed, or replaced by others, later."""

    def has_room_for(self, entries: Sequence[Entry]) -> bool:
        """Whether `apply` can begin with these now. If not, it is asked again with every turn of the loop."""

    def apply(self, entries: Sequence[Entry]) -> int:
        """Apply them, or as many of the first as can be done in one go; the index of the last one applied. If some are
        left, `resume_apply` is called later. An exception ends the member."""


class ReadyLoop:
    __slots__ = (
        "_applied_s",
        "_apply_s",
        "_applying",
        "_behind_install",
        "_commit_news_due",
        "_flusher",
        "_heard_bytes",
        "_held",
        "_held_up",
        "_install",
        "_kicked_s",
        "_log_is_short",
        "_loop",
        "_on_failed",
        "_on_flush_done",
        "_on_read_states",
        "_on_soft_state",
        "_paused",
        "_proposals",
        "_proposed",
        "_save_first",
        "_saving",
        "_scheduled",
        "_staged",
        "_stopped",
        "_storage",
        "_store_is_short",
        "_transport",
        "_wal",
        "apply_waits",
        "batch_sizes",
        "before_batch",
        "quorum_rtt_s",
        "rawnode",
    )

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        rawnode: RawNode,
        storage: MemoryStorage,
        wal: Wal,
        proposals: Proposals,
        on_failed: Callable[[Exception], None],
    ) -> None:
        """`connect` must follow before the first turn."""
        self._loop = loop
        self.rawnode = rawnode
        self._storage = storage
        self._wal = wal
        self._proposals = proposals
        self._on_failed = on_failed
        self._transport: Transport
        self._applying: StateMachine
        self._install: Callable[[Snapshot, Callable[[], None]], None]
        self._on_soft_state: Callable[[SoftState], None]
        self._on_read_states: Callable[[list[ReadState]], None]
        self._on_flush_done: Callable[[FlushResult], None]
        self._flusher = Flusher(loop, wal, self._on_flushed, on_failed, KernelSync.open())
        self._staged: list[Ready] = []
        """Staged in the WAL, waiting for the next flush; in order."""
        self._saving: list[Ready] = []
        """Being flushed; in order, all before `_staged`."""
        self._behind_install: deque[Ready] = deque()
        """Durable, but the snapshot in the first is still being installed; afterwards the core is told of them all."""
        self._proposed: deque[int] = deque()
        """As leader of several: last index of each batch that is not committed yet."""
        self.quorum_rtt_s = 0.0
        """Round trip to the nearest quorum without load; set from outside."""
        self._commit_news_due = False
        """A timer will send the commit index to the followers."""
        rawnode.hold_commit_news = True
        self._apply_s = 0.0
        """How long the last batch took to apply and answer."""
        self._applied_s = 0.0
        """How long this turn has applied so far."""
        self._scheduled = False
        self._paused = False
        """Nothing is applied or proposed; messages between members continue. Proposals gather in their bounded
        queue."""
        self._held: deque[list[Entry]] = deque()
        """Committed entries that are not applied yet: while paused; see `_flushes_first` and `_save_first`. Bounded
        by the core's `Config.max_committed_size_per_ready`."""
        self._save_first: Ready | None = None
        """Nothing is applied until this one is saved, see `Ready.apply_after_save`."""
        self.apply_waits = False
        """A part of the last entries is still being applied; `resume_apply` will be called."""
        self._kicked_s = 0.0
        """When the last flush began."""
        self.batch_sizes = BatchSizes()
        self.before_batch: Callable[[], None] = lambda: None
        """Called before this leader makes log entries of the queue. It may add to the queue."""
        self._held_up = False
        """Queued requests have waited for a leader; the clients of some may have given up."""
        self._stopped = False
        self._log_is_short = self._store_is_short = False
        self._heard_bytes = 0
        """Size of entries that were accepted from other members and are not staged yet. Only counted on a full disk."""

    def connect(
        self,
        transport: Transport,
        applying: StateMachine,
        *,
        install: Callable[[Snapshot, Callable[[], None]], None],
        on_soft_state: Callable[[SoftState], None],
        on_read_states: Callable[[list[ReadState]], None],
        on_flushed: Callable[[FlushResult], None],
    ) -> None:
        """What takes each part of a Ready. All of it is called on the event loop.

        `install(snapshot, done)`: the log has been restarted behind this snapshot, durably; put its store in place,
        then call `done`.
        """
        self._transport = transport
        self._applying = applying
        self._install = install
        self._on_soft_state = on_soft_state
        self._on_read_states = on_read_states
        self._on_flush_done = on_flushed

    def check_log_space(self, *, room_was_made: bool = False) -> bool:
        """Whether the disk is too full for the next segment of the log. If so, try to allocate it again.

        The answer is the result of the last try. With `room_was_made` the file system is asked instead.
        """
        if not self._wal.preallocate_failed:
            # Usually a flush is followed by this. A member that started with a short log may accept nothing to flush.
            self._flusher.maintain_log()
            return False
        self._wal.retry_preallocation()
        self._flusher.maintain_log()
        return not (room_was_made and self._wal.disk_has_room())

    def accepts(self, entries: Sequence[Entry]) -> bool:
        """Whether the log has room for entries from another member. On a full disk it may not; then the message is
        dropped as if the network had lost it, and is sent again."""
        if not self._wal.preallocate_failed:
            self._log_is_short = False
            return True
        size_bytes = sum(each.size_bytes() + FRAME_BYTES for each in entries)
        was_short, self._log_is_short = self._log_is_short, self._heard_bytes + size_bytes > self._wal.room_bytes
        if not self._log_is_short:
            self._heard_bytes += size_bytes
        elif not was_short:
            _log.error("disk full: this member accepts no more log entries until there is space")
        return not self._log_is_short

    @property
    def is_short_of_room(self) -> bool:
        """This member does not keep up with the others because its disk is full."""
        return self._store_is_short or self._log_is_short

    def pause(self) -> None:
        self._paused = True

    async def settled(self) -> None:
        """Wait for an entry that takes several turns to apply."""
        while self.apply_waits and not self._stopped:
            await asyncio.sleep(SETTLE_S)

    def resume(self) -> None:
        self._paused = False
        self.schedule()

    def schedule(self) -> None:
        """Run `turn` soon, because something may have changed. Several calls before it result in one turn."""
        if not self._scheduled:
            self._scheduled = True
            self._loop.call_soon(self.turn)

    @property
    def is_due(self) -> bool:
        """`turn` will run in this turn of the event loop."""
        return self._scheduled

    def turn(self) -> None:
        """Propose what is queued, and do all that the core asks for."""
        self._scheduled = False
        self._applied_s = 0.0
        if self._stopped:
            return
        try:
            if self.rawnode.reads_at_once or not self._answer_first():
                self._propose()
                self._handle_all()
        except Exception as failure:
            self._on_failed(failure)

    def _answer_first(self) -> bool:
        """Among several members, a turn usually follows an acknowledgement that commits a batch. Answered clients send
        again at once, so reply before batching: apply, let the sockets be read once, then make the next batch, which is
        larger (docs/design.md). While more waits to be applied, the queue does not wait for it: that may take minutes
        after a pause, and the others need to hear of leases that end and of alarms."""
        before = self.rawnode.applied
        self._handle_all()
        answered = self.rawnode.applied > before and self.rawnode.is_leader and not self._held
        if answered:
            self._loop.call_soon(self.schedule)
        return answered

    def _handle_all(self) -> None:
        self._apply_held()
        while self.rawnode.has_ready() and not self._wal.backlogged:
            self._handle(self.rawnode.ready())
        if not self._wal.backlogged:
            self._heard_bytes = 0  # nothing was new in what is not staged now
        self._flush_staged()  # entries staged during the last flush; the core may have nothing new
        self.rawnode.hold_commit_news = not self.rawnode.reads_at_once
        if self.rawnode.hold_commit_news and self.rawnode.has_commit_news and not self._commit_news_due:
            self._commit_news_due = True
            self._loop.call_later(COMMIT_NEWS_S, self._tell_commit)
        if self._flusher.waits_for_sync:
            self._flusher.sync()  # at the very end, because it starts the next turn

    def _propose(self) -> None:
        """The leader proposes only while no flush is under way: requests that arrive during one make a single batch
        (group commit)."""
        if not self._proposals.queued or self._paused:
            return
        if self.rawnode.lead == NOBODY:
            self._held_up = True  # they wait for a leader
            return
        leads = self.rawnode.is_leader
        if leads and (self._flusher.busy or not self._has_room()):
            return  # a follower's proposals do not wait for its own disk
        if not leads and not self._transport.reaches(self.rawnode.lead):
            self._held_up = True  # this leader cannot be reached, so they wait for it or for the next one
            return
        if self._held_up:
            self._held_up = False
            self._proposals.drop_abandoned()
        if self._proposals.queued:
            self._propose_queued(leads)

    def _propose_queued(self, leads: bool) -> None:
        self.batch_sizes.on_batch(self._proposals.queued)
        if leads:
            self.before_batch()
        if self.rawnode.reads_at_once and self._proposals.are_large:
            self._propose_batch(LARGE_REQUESTS, LARGE_BATCH_BYTES)
        else:
            size = 0
            while size < MAX_PROPOSED_BYTES and self._proposals.queued and not self._is_to_yield(size):
                size += self._propose_batch(MAX_QUEUED, MAX_ENTRY_BYTES)
        if leads:
            self._proposed.append(self.rawnode.last_index)

    def _propose_batch(self, most_requests: int, most_bytes: int) -> int:
        """Returns the size of the entry."""
        number, data = self._proposals.take_batch(most_requests, most_bytes)
        try:
            self.rawnode.propose([data])
        except ProposalDropped:
            self._proposals.fail_batch(number, ProposalLost())
        return len(data)

    def _is_to_yield(self, size_bytes: int) -> bool:
        """The disk of this leader is nearly full. Another member will lead soon, and get what is queued."""
        if self.rawnode.reads_at_once or not self.rawnode.is_leader or not self._wal.preallocate_failed:
            return False
        return self._wal.room_bytes - size_bytes < MAX_ENTRY_BYTES

    def _has_room(self) -> bool:
        """Whether another batch may be sent to a quorum before the last ones are committed. For a lone voter only the
        flush counts."""
        proposed, committed = self._proposed, self.rawnode.committed
        while proposed and proposed[0] <= committed:
            proposed.popleft()
        return len(proposed) <= min(int(self.quorum_rtt_s / DISTANCE_S), MAX_BATCHES - 1)

    def tell_commit_now(self) -> None:
        """A client of another member waits for what has just been committed."""
        self.rawnode.hold_commit_news = False

    def _tell_commit(self) -> None:
        self._commit_news_due = False
        self.rawnode.hold_commit_news = False
        self.schedule()

    def _handle(self, ready: Ready) -> None:
        if ready.soft_state is not None:
            self._proposed.clear()
            self._on_soft_state(ready.soft_state)
        if ready.messages:
            self._transport.send(ready.messages)
        if ready.needs_save:
            snapshot = ready.snapshot
            position = None if snapshot is None else LogPosition(snapshot.index, snapshot.term)
            self._wal.stage(ready.hard_state, ready.entries, position, must_sync=ready.must_sync)
            self._staged.append(ready)
            self._heard_bytes = 0
            self._applying.prepare(ready.entries)
        self._flush_staged()
        if ready.committed_entries:
            self._held.append(ready.committed_entries)
            if ready.apply_after_save:
                self._save_first = ready
            self._apply_held()
        if ready.read_states:
            self._on_read_states(ready.read_states)

    def _flush_staged(self) -> None:
        if self._staged and not self._flusher.busy:
            self._saving, self._staged = self._staged, []
            self._kicked_s = perf_counter()
            self._flusher.kick(on_loop=self.batch_sizes.may_sync and self.rawnode.reads_at_once)

    def _apply_held(self) -> None:
        while self._held and not (self._paused or self.apply_waits or self._save_first or self._flushes_first()):
            if self._applied_s >= APPLY_S:
                self._loop.call_later(0, self.schedule)  # sockets are read and timers run in between
                return
            self._store_is_short = not self._applying.has_room_for(self._held[0])
            if self._store_is_short:
                return
            self._apply(self._held.popleft())

    def _flushes_first(self) -> bool:
        """Whether a follower should finish its flush before it applies. The whole cluster may wait for the
        acknowledgement after the flush, and only this member for the apply. After FLUSH_FIRST_S the disk may
        hang, so the follower applies anyway."""
        return self._flusher.busy and not self.rawnode.is_leader and perf_counter() - self._kicked_s < FLUSH_FIRST_S

    def _apply(self, entries: list[Entry]) -> None:
        started_s = perf_counter()
        index = self._applying.apply(entries)
        if index < entries[-1].index:
            self.apply_waits = True
            self._held.appendleft(entries)
        if index >= entries[0].index:
            self.rawnode.advance_apply(index)
        self._apply_s = perf_counter() - started_s
        self._applied_s += self._apply_s

    def resume_apply(self, index: int) -> None:
        """Everything up to `index` is applied now; the rest of those entries, and more, may follow."""
        self.apply_waits = False
        if self._held:  # else a snapshot has overtaken them
            rest = [entry for entry in self._held.popleft() if entry.index > index]
            if rest:
                self._held.appendleft(rest)
        self.rawnode.advance_apply(index)
        self.schedule()

    def _on_flushed(self, result: FlushResult) -> None:
        self._applied_s = 0.0
        try:
            self._note_saved()
            self.batch_sizes.on_flushed(result.sync_s)
            self._on_flush_done(result)
            if self._stopped:
                return
            if result.write_s + result.sync_s < self._apply_s and result.bytes_written < MANY_BYTES:
                # Applying takes longer than flushing, so little is gained if both run at once. Apply and
                # answer first: answered clients send again at once, which makes the next batch larger (docs/design.md).
                self._handle_all()
                self._loop.call_soon(self.schedule)  # one poll later: the answers leave, and sockets are read
                return
        except Exception as failure:
            self._on_failed(failure)
            return
        self.turn()

    def _note_saved(self) -> None:
        saved, self._saving = self._saving, []
        for ready in saved:
            # The in-memory log first: `advance_append` lets the core forget its own copy of these entries.
            if ready.hard_state is not None:
                self._storage.set_hard_state(ready.hard_state)
            if ready.snapshot is not None:
                self._storage.apply_snapshot(ready.snapshot)
            self._storage.append(ready.entries)
            if ready.snapshot is not None or self._behind_install:
                self._behind_install.append(ready)
                if len(self._behind_install) == 1:
                    self._install_first()
            else:
                self._finish_save(ready)

    def _finish_save(self, ready: Ready) -> None:
        self.rawnode.advance_append(ready)
        if ready is self._save_first:
            self._save_first = None
        if ready.messages_after_sync:
            self._transport.send(ready.messages_after_sync)

    def _install_first(self) -> None:
        snapshot = self._behind_install[0].snapshot
        assert snapshot is not None
        # The snapshot contains what was committed and not applied yet.
        self._held.clear()
        self._install(snapshot, self._on_installed)

    def _on_installed(self) -> None:
        waiting = self._behind_install
        self._finish_save(waiting.popleft())
        while waiting and waiting[0].snapshot is None:
            self._finish_save(waiting.popleft())
        if waiting:
            self._install_first()
        self.schedule()

    def halt(self) -> None:
        """After a failure: do nothing more, and do not flush what is staged."""
        self._stopped = True

    def stop(self) -> None:
        """Finish the flush under way, then flush what is staged."""
        halted, self._stopped = self._stopped, True
        if self._flusher.stop() and self._staged and not halted:
            try:
                self._wal.flush()
            except WalError as failure:
                self._on_failed(failure)
