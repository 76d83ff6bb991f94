"""Persists what each Ready has to save, in order, and knows whether the WAL has disk space for more."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from raftkv.server.consensus.wal_syncer import WalSyncer
from raftkv.server.hooks import Hook
from raftkv.storage.wal.errors import WalError
from raftkv.storage.wal.kernel_sync import KernelSync
from raftkv.storage.wal.records import LogPosition
from raftkv.storage.wal.wal import SyncResult

if TYPE_CHECKING:
    import asyncio
    from collections.abc import Callable

    from raftkv.raft.storage import MemoryStorage
    from raftkv.raft.types import Entry, Ready
    from raftkv.storage.wal.wal import Wal

FRAME_BYTES: Final = 64
"""More than what the WAL adds to an entry."""


class LogWriter:
    def __init__(
        self, loop: asyncio.AbstractEventLoop, wal: Wal, storage: MemoryStorage, on_failed: Callable[[Exception], None]
    ) -> None:
        self._wal = wal
        self._storage = storage
        self._on_failed = on_failed
        self._syncer = WalSyncer(loop, wal, self._on_synced, on_failed, KernelSync.open())
        self._staged: list[Ready] = []
        """Waiting for the next fsync, in order."""
        self._syncing: list[Ready] = []
        """Covered by the fsync in flight. They all come before `_staged`."""
        self._accepted_bytes = 0
        """Entries from other members that are not staged yet. Only counted on a full disk."""
        self.drops_appends = False
        """The leader's last entries did not fit."""
        self.synced: Final[Hook[[SyncResult]]] = Hook()
        self.saved: Final[Hook[[Sequence[Ready]]]] = Hook()
        """These are durable, and in the log in memory."""

    @property
    def is_syncing(self) -> bool:
        return self._syncer.busy

    def in_flight(self) -> int | None:
        """A number that identifies the disk operation in flight, if there is one."""
        return self._syncer.in_flight()

    def on_stall_changed(self, is_stalled: bool) -> None:
        """On a stalled disk even a write to the page cache may block, so the loop leaves it to the thread."""
        self._syncer.thread_only = is_stalled

    @property
    def is_backlogged(self) -> bool:
        """Nothing more may be staged until the fsync in flight has completed."""
        return self._wal.backlogged

    def stage(self, ready: Ready) -> None:
        snapshot = ready.snapshot
        position = None if snapshot is None else LogPosition(snapshot.index, snapshot.term)
        self._wal.stage(ready.hard_state, ready.entries, position, must_sync=ready.must_sync)
        self._staged.append(ready)
        self._accepted_bytes = 0

    def start_sync(self) -> None:
        """Write what is staged and start an fsync, unless one is in flight. Call this after taking all Readys."""
        if not self._wal.backlogged:
            self._accepted_bytes = 0  # entries that were not staged were duplicates
        if self._staged and not self._syncer.busy:
            self._syncing, self._staged = self._staged, []
            self._syncer.kick()

    def _on_synced(self, result: SyncResult) -> None:
        saved, self._syncing = self._syncing, []
        try:
            for ready in saved:  # before the core is notified, which then drops its own copy of the entries
                if ready.hard_state is not None:
                    self._storage.set_hard_state(ready.hard_state)
                if ready.snapshot is not None:
                    self._storage.apply_snapshot(ready.snapshot)
                self._storage.append(ready.entries)
            self.synced.emit(result)
            self.saved.emit(saved)
        except Exception as failure:
            self._on_failed(failure)

    def stop(self, *, sync: bool) -> None:
        """Wait for the fsync in flight. `sync`: then write what is staged, so that the next start has it. Blocks."""
        if self._syncer.stop() and self._staged and sync:
            try:
                self._wal.sync()
            except WalError as failure:
                self._on_failed(failure)

    # --- disk space ---------------------------------------------------------------------------------------------------

    def has_space_for(self, size_bytes: int) -> bool:
        return not self._wal.preallocate_failed or size_bytes <= self._wal.available_bytes

    def accepts(self, entries: Sequence[Entry]) -> bool:
        """Whether there is space for entries from another member. If not, the caller drops the message as if the
        network had lost it, and it is sent again."""
        if not self._wal.preallocate_failed:
            return True
        size_bytes = self._accepted_bytes + sum(each.size_bytes() + FRAME_BYTES for each in entries)
        if not self.has_space_for(size_bytes):
            return False
        self._accepted_bytes = size_bytes
        return True

    def accepts_append(self, entries: Sequence[Entry]) -> bool:
        """`accepts` for the leader's entries. Unlike a proposal that is dropped, they leave this member behind."""
        fits = self.accepts(entries)
        self.drops_appends = not fits
        return fits

    def is_full(self, *, space_was_freed: bool = False) -> bool:
        """Whether the disk is too full for the next WAL segment. If so, try to allocate it again.

        Returns the result of the last attempt. With `space_was_freed` the file system is queried instead.
        """
        was_full = self._wal.preallocate_failed
        if was_full:
            self._wal.retry_preallocation()
        else:
            self.drops_appends = False  # the entries that it dropped may never be sent again
        # This usually follows a sync. A member that started without a spare segment may accept nothing to sync.
        self._syncer.maintain_log()
        return was_full and not (space_was_freed and self._wal.disk_has_space())
