"""Applies committed entries, answers the clients that wait for them, and tells the parts that follow the state.

This module decides the order of these steps for each batch of entries, and how much is done in one turn of the loop.
What an entry does is decided in `apply`; `proposals` has the callbacks of the clients that wait.

An entry that would hold up the loop, such as a delete of very many keys, is applied in slices. Meanwhile reads see the
state before it, and the entries behind it in the log wait.
"""

from __future__ import annotations

import logging
import time
from typing import TYPE_CHECKING, Final

from raftkv.apply import COPIES_OF_VALUE, count_requests
from raftkv.backend import NoSpaceError
from raftkv.raft import EntryType
from raftkv.server.consensus.early_compression import EarlyCompression

if TYPE_CHECKING:
    import asyncio
    from collections.abc import Callable, Sequence

    from raftkv.apply import Applied, Applier, LongEntry
    from raftkv.backend import Backend
    from raftkv.histogram import Histogram
    from raftkv.mvcc import Store
    from raftkv.mvcc.watch import RevisionEvents, WatchHub
    from raftkv.raft import Entry, RawNode
    from raftkv.server.consensus.proposals import Proposals
    from raftkv.server.consensus.ready_loop import ReadyLoop
    from raftkv.server.counters import Counters
    from raftkv.server.scheduler import Scheduler
    from raftkv.server.upkeep.lease_keeper import LeaseKeeper
    from raftkv.server.upkeep.quota import Quota
    from raftkv.server.upkeep.space_watch import SpaceWatch
    from raftkv.server.upkeep.watch_catchup import WatchCatchUp

_log = logging.getLogger(__name__)

RETRY_S: Final = 0.5
"""How often a full disk is checked again for entries that wait for space."""
MOST_WORK: int = 5000
"""Keys and requests that are applied in one turn of the loop: some 20 ms, 50 where they are all puts."""


class Applying:
    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        own_id: int,
        rawnode: RawNode,
        ready_loop: ReadyLoop,
        proposals: Proposals,
        applier: Applier,
        store: Store,
        backend: Backend,
        quota: Quota,
        space: SpaceWatch,
        hub: WatchHub,
        watch_catch_up: WatchCatchUp,
        scheduler: Scheduler,
        leases: LeaseKeeper,
        counters: Counters,
        durations: Histogram,
        on_applied: Sequence[Callable[[int], None]],
        on_members_changed: Callable[[], None],
        *,
        slow_s: float,
    ) -> None:
        """`durations`: how long batches take to apply. `on_applied` are called after each batch, with the index of its
        last entry. `slow_s`: a batch that takes longer is logged."""
        self._loop = loop
        self._own_id = own_id
        self._rawnode = rawnode
        self._ready_loop = ready_loop
        self._proposals = proposals
        self._applier = applier
        self._store = store
        self._backend = backend
        self._quota = quota
        self._space = space
        self._hub = hub
        self._watch_catch_up = watch_catch_up
        self._scheduler = scheduler
        self._leases = leases
        self._counters = counters
        self._durations = durations
        self._on_applied = on_applied
        self._on_members_changed = on_members_changed
        self._slow_s = slow_s
        self._retry_at_s = 0.0
        """When to check a full disk again (loop time); 0 while there is space."""
        self._long: LongEntry | None = None
        """The entry that is being applied in slices."""
        self._long_s = 0.0
        """How long its slices have taken so far."""
        applier.max_work = MOST_WORK
        self.compression: Final = EarlyCompression() if store.compress else None
        if self.compression is not None:
            applier.take_prepared = self.compression.take
        self.answers_ahead = False
        """A client was told of a write that is not in the store yet."""
        self.send_replies: Callable[[], None] = lambda: None
        """Sends all replies that wait in this process. Set by the part that has the sockets."""

    def prepare(self, entries: Sequence[Entry]) -> None:
        if self.compression is not None:
            self.compression.begin(entries)

    def has_room_for(self, entries: Sequence[Entry]) -> bool:
        """Whether the disk has blocks for what the next `apply` may write. If not, nothing has been applied."""
        if self._retry_at_s and self._loop.time() < self._retry_at_s:
            return False
        entries = _one_turn(entries)  # the others are checked when it is their turn
        value_bytes, pages = self._applier.growth(entries)
        if self._quota.is_tight:
            pages += self._applier.extra_pages(entries)
        try:
            self._backend.check_batch(value_bytes, pages)
        except NoSpaceError as failure:
            if not self._retry_at_s:
                fields = {
                    "applied": self._applier.index,
                    "committed": self._rawnode.committed,
                    "error": str(failure),
                }
                _log.error("disk full: this member applies no more entries until there is space", extra={"kv": fields})
            self._retry_at_s = self._loop.time() + RETRY_S
            return False
        if self._retry_at_s:
            self._retry_at_s = 0.0
            _log.info("disk has space again: this member catches up")
        return True

    def apply(self, entries: Sequence[Entry]) -> int:
        """After `has_room_for`. Apply as many of the first as one turn of the loop has time for; the index of the last
        of these. `ReadyLoop.resume_apply` is called when the others may follow. Raises what the disk raises."""
        entries, last = _one_turn(entries), entries[-1].index
        started_s = time.perf_counter()
        foreseen = self._answer_first(entries) if self._ready_loop.batch_sizes.single else None
        applied, events = self._apply(entries)
        self.answers_ahead = False
        if foreseen is not None:
            assert [foreseen] == applied, "what was acknowledged is what was done"
        else:
            self._answer(applied)
        if self._hub.publish(events, self._backend.read()):
            self._watch_catch_up.wake()
        index = self._applier.index
        self._tell(index)
        if index < last:
            self._continue_later(index)
        took_s = time.perf_counter() - started_s
        self._durations.observe(took_s)
        if took_s > self._slow_s:
            self._counters.slow_applies += 1
            _warn_slow(entries, took_s)
        return index

    def _continue_later(self, index: int) -> None:
        """Sockets are read and timers run in between."""
        long_entry = self._applier.long_entry
        if long_entry is None:
            self._loop.call_later(0, self._ready_loop.resume_apply, index)
            return
        value_bytes, pages = self._applier.growth((long_entry,))
        self._long = self._applier.begin_long()
        self._backend.reserve_batch(value_bytes, pages)
        self._long_s = 0.0
        self._scheduler.add(self)

    def step(self) -> bool:
        """Apply one slice of a long entry; True while more remains."""
        long_entry = self._long
        assert long_entry is not None
        started_s = time.perf_counter()
        if not long_entry.step():
            self._long_s += time.perf_counter() - started_s
            return True
        self._long = None
        self._after_apply((long_entry.applied,))
        self._answer((long_entry.applied,))
        self._hub.pass_over(self._store.current_revision, long_entry.spans)
        self._watch_catch_up.wake()
        index = long_entry.entry.index
        self._tell(index)
        self._long_s += time.perf_counter() - started_s
        self._durations.observe(self._long_s)
        _log.info(
            "applied an entry in slices", extra={"kv": {"index": index, "busy_ms": round(self._long_s * 1000, 3)}}
        )
        self._ready_loop.resume_apply(index)
        return False

    def give_up(self) -> None:
        """The member stops. The next start applies a half-applied entry again."""
        if self.compression is not None:
            self.compression.stop()
        if self._long is not None:
            self._long.give_up()
            self._long = None

    def _answer_first(self, entries: Sequence[Entry]) -> Applied | None:
        """A committed request whose result is certain can be acknowledged before it is in the store. This is not done
        with many clients: those answered first would send their next request first, and batches would fall apart."""
        foreseen = self._applier.foresee(entries[0], self._own_id) if len(entries) == 1 else None
        if foreseen is not None:
            self.answers_ahead = True  # an answer may make the next request of its client begin at once
            self._answer((foreseen,))
            self.send_replies()  # now: nothing may read the store before it holds what was acknowledged
        return foreseen

    def _apply(self, entries: Sequence[Entry]) -> tuple[list[Applied], Sequence[RevisionEvents]]:
        self._space.before_apply(entries)
        value_bytes, pages = self._applier.growth(entries)
        self._backend.reserve_batch(value_bytes, pages)
        self._counters.applied_bytes += value_bytes // COPIES_OF_VALUE
        applied, events = self._applier.apply(entries)
        self._after_apply(applied)
        return applied, events

    def _after_apply(self, applied: Sequence[Applied]) -> None:
        for each in applied:
            if each.change is not None:
                self._rawnode.apply_conf_change(each.change)
                self._ready_loop.tell_commit_now()
                self._on_members_changed()
        if self._backend.commit_due:
            self._backend.commit()
        self._quota.update()
        self._space.after_apply()

    def _answer(self, applied: Sequence[Applied]) -> None:
        for proposer, number, results, _ in applied:
            self._proposals.complete(proposer, number, results)
            if proposer != self._own_id:
                self._ready_loop.tell_commit_now()

    def _tell(self, index: int) -> None:
        applier, rawnode = self._applier, self._rawnode
        rawnode.attest(index, applier.state_hash)
        for callback in self._on_applied:
            callback(index)
        if rawnode.is_leader and not self._leases.primary and applier.term == rawnode.term:
            self._leases.promote(self._loop.time())


def _one_turn(entries: Sequence[Entry]) -> Sequence[Entry]:
    """The first, up to MOST_WORK requests."""
    if len(entries) == 1:
        return entries
    requests = 0
    for at, entry in enumerate(entries):
        requests += count_requests(entry.data) if entry.type is EntryType.NORMAL else 1
        if requests > MOST_WORK and at:
            return entries[:at]
    return entries


def _warn_slow(entries: Sequence[Entry], took_s: float) -> None:
    """The whole event loop waited for this batch, and so did every client."""
    fields = {
        "took_ms": round(took_s * 1000, 3),
        "entries": len(entries),
        "size_bytes": sum(len(entry.data) for entry in entries),
        "last_index": entries[-1].index,
    }
    _log.warning("applying a batch took too long", extra={"kv": fields})
