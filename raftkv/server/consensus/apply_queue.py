"""Holds committed entries until they may be applied, and limits how much is applied per loop iteration.

Entries wait while the store is replaced or defragmented, while the disk is full, and while a long entry is in progress.
Heartbeats, votes and the WAL continue meanwhile.
"""

from __future__ import annotations

import asyncio
from collections import deque
from time import perf_counter
from typing import TYPE_CHECKING, Final

from raftkv.raft.types import Entry
from raftkv.scheduler import Rank
from raftkv.state.apply.batch import measure_entry
from raftkv.steps import Steps

if TYPE_CHECKING:
    from raftkv.raft.types import Ready
    from raftkv.scheduler import Scheduler
    from raftkv.server.consensus.apply_stage import ApplyStage
    from raftkv.server.consensus.raft_node import RaftNode
    from raftkv.server.maintenance.disk_space import DiskSpace

MAX_WORK: int = 5000
"""Keys and requests that are applied in one loop iteration: some 20 ms, or 50 if they are all puts."""
MAX_BYTES: Final = 4 << 20
"""The same for the uncompressed size of the entries."""
SETTLE_POLL_S: Final = 0.005


class ApplyQueue:
    def __init__(self, raft: RaftNode, apply_stage: ApplyStage, space: DiskSpace, scheduler: Scheduler) -> None:
        self._raft = raft
        self._apply_stage = apply_stage
        self._space = space
        self._scheduler = scheduler
        self._entries: deque[Entry] = deque()
        """Bounded by the core's `Config.max_committed_size_per_ready`."""
        self._unsaved: Ready | None = None
        """Nothing is applied until this is saved: see `Ready.apply_after_save`."""
        self._in_long_entry = False
        self.is_paused = False
        """Nothing is applied or proposed."""
        self.end_batch_at = 0
        """The index of an entry that must be the last of its batch, so that the state right after it can be read."""

    @property
    def applied(self) -> int:
        """The index of the last applied entry, or of the snapshot that replaced the store."""
        return self._apply_stage.index

    @property
    def lags(self) -> bool:
        return bool(self._entries)

    def add(self, ready: Ready) -> None:
        self._entries.extend(ready.committed_entries)
        if ready.apply_after_save:
            self._unsaved = ready

    def on_saved(self, ready: Ready) -> None:
        if ready is self._unsaved:
            self._unsaved = None

    def clear(self) -> None:
        self._entries.clear()

    def apply_next(self) -> bool:
        """Apply the first entries, if that is possible now. Raises disk errors."""
        if not self._entries or self.is_paused or self._in_long_entry or self._unsaved is not None:
            return False
        was_held = self._space.holds_entries
        entries = self._space.fitting_entries(self._first_entries())
        if not entries:
            if not was_held:
                self._raft.wake()  # the next batch was waiting for this apply
            return False  # retried on each tick
        share, started = self._charged_share(entries), perf_counter()
        long_entry = self._apply_stage.apply(entries)
        if share:
            self._scheduler.charge_apply(share * (perf_counter() - started))
        if self._apply_stage.index >= entries[0].index:
            self._advance()
        if long_entry is not None:
            self._in_long_entry = True
            self._scheduler.add_first(self._finish(long_entry), Rank.ENTRY)
        return True

    def _charged_share(self, entries: list[Entry]) -> float:
        """Only this member's clients can be held, so they pay for no more bytes than they are writing themselves."""
        if not self._scheduler.has_jobs:
            return 0.0
        return self._raft.proposals.pending_share(sum([measure_entry(each)[1] for each in entries]))

    def _first_entries(self) -> list[Entry]:
        entries: list[Entry] = []
        requests = size_bytes = 0
        for entry in self._entries:
            count, entry_bytes = measure_entry(entry)
            requests += count
            size_bytes += entry_bytes
            if entries and (requests > MAX_WORK or size_bytes > MAX_BYTES):
                break
            entries.append(entry)
            if entry.index == self.end_batch_at:
                break
        return entries

    def _finish(self, long_entry: Steps[None]) -> Steps[None]:
        yield from long_entry
        self._in_long_entry = False
        self._advance()
        self._raft.wake()

    def _advance(self) -> None:
        index = self._apply_stage.index
        while self._entries and self._entries[0].index <= index:
            self._entries.popleft()
        self._raft.core.advance_apply(index)

    def pause(self) -> None:
        self.is_paused = True

    async def settled(self) -> None:
        """Wait until a long entry is fully applied."""
        while self._in_long_entry:
            await asyncio.sleep(SETTLE_POLL_S)

    def resume(self) -> None:
        self.is_paused = False
        self._raft.wake()

    def stop(self) -> None:
        """After the scheduler has dropped its work. The next start applies an unfinished entry again."""
        self.is_paused = True
        self._in_long_entry = False
