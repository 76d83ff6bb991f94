"""The write-ahead log: entries and hard states are on disk here before this member acknowledges them.

    stage (encode) -> sync (write and fdatasync) -> maintain (remove and prepare segments)

After a failed write or sync, the WAL accepts nothing more. It stores what it is given and does not check it against
Raft's rules. The caller must hold the lock of the data directory.

Two threads use a Wal without a lock:
  - the event loop calls `stage`, which only encodes and appends to the pending list;
  - the WAL thread calls `sync`, and `maintain` after the result of the sync has been reported.
While the WAL thread is idle, the event loop may sync by itself: `begin_sync` writes, then the caller runs fdatasync and
calls `end_sync`.

Each field belongs to one of the two threads, and only that thread changes it. The pending list is shared: the event
loop appends at its end and the WAL thread removes from its front, each with a single list operation.
"""

from __future__ import annotations

import logging
import os
from collections.abc import Iterator, Sequence
from pathlib import Path
from time import perf_counter
from typing import Final, NamedTuple

from raftkv.raft.types import Entry, HardState
from raftkv.storage.wal import records
from raftkv.storage.wal.errors import WalExistsError, WalIoError, from_os_error
from raftkv.storage.wal.files import SegmentName, SegmentPool, list_segments, open_segment, remove_leftovers, write_at
from raftkv.storage.wal.reader import LogReader, Tail, TornTail, WalContents
from raftkv.storage.wal.records import ORIGIN, TERMINATOR, Kind, LogPosition, SegmentHeader
from raftkv.storage.wal.synced_mark import open_mark, write_mark
from raftkv.system.claims import Claim, guarded
from raftkv.system.page_cache import drop_page_cache
from raftkv.system.paths import sync_directory

_log = logging.getLogger(__name__)

SEGMENT_BYTES: Final = 64 << 20
"""Full size of a segment, as in etcd. A new WAL starts with smaller ones."""

MAX_STAGED_BYTES: Final = 64 << 20
"""Limit on bytes waiting to be synced. Beyond it the WAL is `backlogged`, and the server takes no further Ready until a
sync completes. `stage` never rejects anything, because Raft has already handed it out."""

MAX_INLINE_BYTES: Final = 1 << 20
"""Largest write that `begin_sync` does on the event loop. Copying it into the page cache takes less than a
millisecond."""

MAX_UNIT_BYTES: Final = 4 << 20
"""`stage` splits larger calls into several units, so that each fits into a prepared segment, even a small first one."""

RESERVE_BYTES: int = 1 << 20
"""Kept free by `available_bytes`. On a full disk, terms, votes and the entry that raises the NOSPACE alarm still need
space."""

_CUT_MARK: Final = b"cut here"
"""Shorter than TERMINATOR, which later overwrites it."""


class SyncResult(NamedTuple):
    bytes_written: int
    write_s: float
    sync_s: float
    """0.0 if no sync was needed or syncing is disabled."""


class _Unit(NamedTuple):
    """An encoded `stage` call, with the values that the header of the next segment needs."""

    payload: bytes
    last: LogPosition
    hard_state: HardState
    must_sync: bool


class Wal:
    """An open WAL. `create` and `open` return one. The module docstring says which thread may call which method."""

    __slots__ = (
        "_broken",
        "_chain",
        "_claim",
        "_descriptor",
        "_directory",
        "_hard_state",
        "_in_flight",
        "_last",
        "_mark",
        "_metadata",
        "_no_sync",
        "_offset",
        "_pending",
        "_pool",
        "_release_index",
        "_salt",
        "_sealed",
        "_secret",
        "_segments",
        "_size_bytes",
        "_staged_bytes",
        "_staged_hard_state",
        "_staged_last",
        "_synced",
        "_unsynced",
        "_written_bytes",
    )

    def __init__(
        self, directory: Path, header: SegmentHeader, last: LogPosition, segment_bytes: int, no_sync: bool
    ) -> None:
        """Private: use `create` or `open`."""
        assert segment_bytes <= records.MAX_SEGMENT_BYTES
        # Fields of the event loop.
        self._staged_last = last
        self._staged_hard_state = header.hard_state
        self._staged_bytes = 0
        """Total bytes of payload staged so far."""
        self._release_index = 0
        """Entries before this index are no longer needed. Never decreases."""

        # Shared by both threads.
        self._pending: list[_Unit] = []

        # Fields of the WAL thread.
        self._directory = directory = guarded(directory)
        self._claim = Claim(directory)
        """On the segment that is written to, once there is one."""
        self._metadata = header.metadata
        self._secret = header.secret
        self._no_sync = no_sync
        self._pool = SegmentPool(directory, segment_bytes)
        self._segments: list[SegmentName] = []
        """Oldest first. The last one is written to."""
        self._last = last
        """Position of the last entry written, not staged: a segment header describes only what comes before it."""
        self._hard_state = header.hard_state
        self._written_bytes = 0
        self._descriptor = -1
        self._mark = -1
        """Descriptor of the file that records `_synced`: see `synced_mark`."""
        self._size_bytes = 0
        self._offset = 0
        """Offset of the next frame in the segment. The file holds zeros there."""
        self._synced = 0
        """The segment is on disk up to this offset. Written to each frame."""
        self._chain = 0
        self._salt = 0
        self._sealed = False
        """The last frame is a SEAL, so `close` need not write another one."""
        self._unsynced = False
        """Something was written since the last fdatasync."""
        self._in_flight: SyncResult | None = None
        """Set between `begin_sync` and `end_sync`."""
        self._broken = False
        """A write or sync has failed or is in progress. After a failure, only reading the WAL shows what is on disk."""

    # -- create and open -------------------------------------------------------------------------------------

    @classmethod
    def create(
        cls,
        directory: Path,
        metadata: bytes,
        *,
        base: LogPosition = ORIGIN,
        hard_state: HardState | None = None,
        segment_bytes: int = SEGMENT_BYTES,
        unsafe_no_fsync: bool = False,
    ) -> Wal:
        """Create a WAL on disk. Its first entry will have the index base.index + 1.

        `metadata`: any bytes; the server uses the member id and cluster id. Each segment repeats them. `base`: the
        position of the snapshot that the member starts from, if any. Raises WalExistsError and WalIoError.
        """
        try:
            directory.mkdir(mode=0o700, parents=True, exist_ok=True)
            if list_segments(directory):
                raise WalExistsError(f"there is already a write-ahead log in {directory}")
            remove_leftovers(directory)
            secret = int.from_bytes(os.urandom(4), "big")
            header = SegmentHeader(0, base.index + 1, base.term, 0, secret, hard_state or HardState(0, 0, 0), metadata)
            wal = cls(directory, header, base, segment_bytes, unsafe_no_fsync)
            wal._start_segment(0)
            sync_directory(directory.parent)
        except OSError as error:
            raise from_os_error(error, f"creating the WAL in {directory}") from error
        wal._open_mark()
        return wal

    @classmethod
    def open(
        cls, directory: Path, *, segment_bytes: int = SEGMENT_BYTES, unsafe_no_fsync: bool = False
    ) -> tuple[Wal, WalContents]:
        """Read the WAL, remove a torn tail, and prepare to append.

        Raises WalMissingError, WalCorruptError and WalMetadataError, in which case nothing is changed, and WalIoError.
        """
        reader = LogReader(directory)
        for _ in reader.run():
            pass
        contents, tail = reader.contents, reader.tail
        header = tail.header._replace(hard_state=contents.hard_state)
        wal = cls(directory, header, contents.last, segment_bytes, unsafe_no_fsync)
        try:
            remove_leftovers(directory)
            if reader.unfinished is not None:
                reader.unfinished.unlink()
            sync_directory(directory)
            wal._segments = list_segments(directory)
            wal._resume(tail, contents.torn)
        except OSError as error:
            raise from_os_error(error, f"opening the WAL in {directory}") from error
        wal._open_mark()
        return wal, contents

    def _open_mark(self) -> None:
        self._mark = open_mark(self._directory)
        self._note_synced()

    def _resume(self, tail: Tail, torn: TornTail | None) -> None:
        """Continue after the last valid frame, once everything before it is on disk and zeros follow it.

        After a killed process, valid frames can be in the page cache but not on disk. If the kernel has failed to write
        them once, a sync alone does not write them again. They are part of the WAL from now on, so they must be on disk
        before a later frame marks them as synced.
        """
        path = tail.name.path(self._directory)
        descriptor = open_segment(path)
        try:
            failure = drop_page_cache(descriptor)
            if failure is not None:  # what follows writes that part again, and syncs it
                fields = {"file": str(path), "error": str(failure)}
                _log.warning("previous WAL write failed, rewriting the unsynced tail", extra={"kv": fields})
            if torn is not None:
                _cut_tail(descriptor, torn, tail.header.size_bytes)
            write_at(descriptor, [tail.unproven, TERMINATOR], tail.offset - len(tail.unproven))
            os.fsync(descriptor)
        except OSError:
            os.close(descriptor)
            raise
        self._descriptor = descriptor
        self._claim = Claim(path, descriptor)
        self._size_bytes = tail.header.size_bytes
        self._pool.follow(self._size_bytes)
        self._salt = records.segment_salt(self._secret, tail.name.sequence)
        self._offset = self._synced = tail.offset
        self._chain = tail.chain
        self._sealed = tail.sealed

    # -- methods for the event loop --------------------------------------------------------------------------

    def stage(
        self,
        hard_state: HardState | None,
        entries: Sequence[Entry],
        snapshot: LogPosition | None = None,
        *,
        whole: bool = False,
        must_sync: bool = False,
    ) -> None:
        """Encode data for the next sync. Never blocks.

        `entries` must have no gaps, and must start at the end of the WAL or before it. They replace the entries that
        the WAL has from that index on. `snapshot`: restart the WAL after this position; earlier entries no longer
        count. The snapshot itself must be on disk before the sync. `whole`: write `entries` atomically, so that a crash
        leaves either all of them or the entries they replace; needed when rewriting existing entries. `must_sync`: also
        sync if only the commit index changed. Usually that is not necessary: after a crash, the member learns it from
        its peers.
        """
        last = snapshot or self._staged_last
        if entries:
            assert entries[0].index <= last.index + 1, "entries leave a gap"
            final = entries[-1]
            assert final.index - entries[0].index == len(entries) - 1, "entries are not consecutive"
            last = LogPosition(final.index, final.term)
        payload = records.encode_unit(hard_state, entries, snapshot)
        if not payload:
            return
        if len(payload) > (records.MAX_PAYLOAD_BYTES if whole else MAX_UNIT_BYTES) and len(entries) > 1:
            # The hard state goes with the second half, so it never commits an entry that is missing.
            middle = len(entries) // 2
            self.stage(None, entries[:middle], snapshot)
            self.stage(hard_state, entries[middle:], must_sync=must_sync)
            return
        known, state = self._staged_hard_state, hard_state or self._staged_hard_state
        is_new = bool(entries) or snapshot is not None or state.term != known.term or state.vote != known.vote
        self._staged_last = last
        self._staged_hard_state = state
        self._staged_bytes += len(payload)
        self._pending.append(_Unit(payload, last, state, must_sync or is_new))

    def release_before(self, index: int) -> None:
        """A checkpoint on disk covers the entries before `index`, so they are no longer needed.

        `maintain` later removes segments that have only such entries.
        """
        self._release_index = max(self._release_index, index)

    @property
    def staged_bytes(self) -> int:
        """Encoded and not yet on disk."""
        return self._staged_bytes - self._written_bytes

    @property
    def backlogged(self) -> bool:
        """MAX_STAGED_BYTES is reached."""
        return self.staged_bytes >= MAX_STAGED_BYTES

    @property
    def available_bytes(self) -> int:
        """How much can still be staged without new disk space. Negative if it would use the reserve."""
        ahead = self._pool.next_bytes if self._pool.has_next else 0
        return self._size_bytes - self._offset + ahead - self.staged_bytes - RESERVE_BYTES

    @property
    def preallocate_failed(self) -> bool:
        """The disk has no space for the next segment. `available_bytes` are left until writes fail."""
        return self._pool.failed

    def disk_has_space(self) -> bool:
        """The file system reports enough free space for the next segment."""
        return self._pool.disk_has_space()

    def retry_preallocation(self) -> None:
        """Space may have been freed: let the next `maintain` retry."""
        self._pool.retry()

    @property
    def segment_count(self) -> int:
        return len(self._segments)

    # -- methods for the WAL thread --------------------------------------------------------------------------

    def sync(self) -> SyncResult:
        """Persist everything staged so far, with one write and one fdatasync unless a new segment is needed.

        Raises WalIoError. The WAL cannot be used after that, and every later call raises it again.
        """
        units = self._take_pending()
        if not units:
            return SyncResult(0, 0.0, 0.0)
        with_sync = not self._no_sync and any(unit.must_sync for unit in units)
        started = perf_counter()
        self._begin_write()
        try:
            written = self._write(units)
            wrote = perf_counter()
            if with_sync:
                self._fdatasync()
            self.check_in_place()
        except OSError as error:
            raise self._failed(error) from error
        self._broken = False
        self._written_bytes += sum(len(unit.payload) for unit in units)
        return SyncResult(written, wrote - started, perf_counter() - wrote if with_sync else 0.0)

    def begin_sync(self) -> int | None:
        """Write everything staged. The caller must fdatasync the returned descriptor and then call `end_sync`.

        Returns None, and does nothing, if the write is large, needs a new segment or needs no sync. Then call `sync` in
        the WAL thread. Raises WalIoError; the WAL cannot be used after that.
        """
        count = len(self._pending)
        units = self._pending[:count]
        size_bytes = sum(len(unit.payload) for unit in units)
        with_sync = not self._no_sync and any(unit.must_sync for unit in units)
        if not with_sync or size_bytes > MAX_INLINE_BYTES or not self._fits(size_bytes):
            return None
        self._begin_write()
        del self._pending[:count]
        started = perf_counter()
        try:
            written = self._write(units)
        except OSError as error:
            raise self._failed(error) from error
        self._written_bytes += size_bytes
        self._in_flight = SyncResult(written, perf_counter() - started, 0.0)
        return self._descriptor

    def end_sync(self, sync_s: float, error: OSError | None) -> SyncResult:
        """The fdatasync after `begin_sync` has completed. Raises WalIoError if it failed with `error`."""
        assert self._in_flight is not None, "end_sync without begin_sync"
        begun, self._in_flight = self._in_flight, None
        if error is not None:
            raise self._failed(error) from error
        try:
            self.check_in_place()  # the segment is open, so the kernel has its inode and directories in memory
        except OSError as failure:
            raise self._failed(failure) from failure
        self._unsynced = False
        self._note_synced()
        self._broken = False
        return begun._replace(sync_s=sync_s)

    def check_in_place(self) -> None:
        """Raises Displaced if a restart would not find the current segment. Any thread may call it."""
        self._claim.check()

    def _failed(self, error: OSError) -> WalIoError:
        return from_os_error(error, f"writing to {self._segments[-1].path(self._directory)}")

    @property
    def maintenance_due(self) -> bool:
        """`maintain` has something to do. The event loop reads this while the WAL thread is idle.

        Space for the next segment is reserved immediately, so that a full disk is noticed early. Zeros are written to
        it only after a quarter of the current segment is used, since a sync may have to wait for each step.
        """
        released = len(self._segments) > 1 and self._segments[1].first_index <= self._release_index
        near = not self._pool.has_next or 4 * self._offset >= self._size_bytes
        return released or (near and self._pool.has_work)

    def maintain(self) -> bool:
        """Do one short step: remove segments that are no longer needed, or prepare the next one. True: call again.

        Call it after the result of `sync` has been reported, so that no client waits for it. The WAL works without it,
        but then old segments stay, and a sync must wait until a new segment is created. Raises WalIoError.
        """
        self._begin_write()
        try:
            self._release()
            self._pool.prepare_next()
        except OSError as error:
            raise from_os_error(error, f"preparing a segment in {self._directory}") from error
        self._broken = False
        return self._pool.has_work

    def close(self) -> None:
        """Sync what is staged, write a SEAL, and close the files. No sync may be in flight.

        Raises WalIoError if the rest could not be written. The files are closed in any case.
        """
        if self._descriptor < 0:
            return
        try:
            if not self._broken:
                self.sync()
                self._seal()
        except OSError as error:
            raise from_os_error(error, f"closing the WAL in {self._directory}") from error
        finally:
            os.close(self._descriptor)
            self._descriptor = -1
            self._pool.close()
            if self._mark >= 0:
                os.close(self._mark)

    def abandon(self) -> None:
        """Close the files without writing to them."""
        self._broken = True
        self.close()

    def _begin_write(self) -> None:
        """Raise WalIoError if the WAL is broken. Otherwise mark it as broken until the caller's work has succeeded."""
        if self._broken:
            raise WalIoError("the write-ahead log accepts no more writes after a failed write; restart this member")
        self._broken = True

    def _take_pending(self) -> list[_Unit]:
        # Do not replace the list itself: the event loop may be about to append to the old one, and that unit would be
        # lost.
        count = len(self._pending)
        units = self._pending[:count]
        del self._pending[:count]
        return units

    def _write(self, units: list[_Unit]) -> int:
        """Write the units as one frame, or as one per segment if they do not fit. Returns the bytes written."""
        written = 0
        for group in self._by_segment(units):
            written += self._write_frame(Kind.BATCH, b"".join([unit.payload for unit in group]))
            self._last = group[-1].last
            self._hard_state = group[-1].hard_state
        return written

    def _by_segment(self, units: list[_Unit]) -> Iterator[list[_Unit]]:
        """Group the units so that each group fits into a segment, and start a new segment between two groups."""
        group: list[_Unit] = []
        size = 0
        for unit in units:
            size += len(unit.payload)
            if not self._fits(size):
                if group:
                    yield group
                size = len(unit.payload)
                group = []
                if not self._fits(size):
                    self._cut(size)
            group.append(unit)
        yield group

    def _fits(self, length: int) -> bool:
        return self._offset + records.frame_size(length) + len(TERMINATOR) <= self._size_bytes

    def _write_frame(self, kind: Kind, payload: bytes) -> int:
        parts, crc = records.encode_frame(
            kind, self._chain, self._segments[-1].sequence, self._offset, self._synced, payload, self._salt
        )
        size = records.frame_size(len(payload))
        write_at(self._descriptor, parts, self._offset)
        self._chain = crc
        self._offset += size
        self._unsynced = True
        self._sealed = kind is Kind.SEAL
        return size

    def _fdatasync(self) -> None:
        if self._unsynced:
            os.fdatasync(self._descriptor)
            self._unsynced = False
        self._note_synced()

    def _note_synced(self) -> None:
        self._synced = self._offset
        # The loss of a SEAL is harmless, so the mark leaves it out.
        offset = self._offset - records.frame_size(0) if self._sealed else self._offset
        write_mark(self._mark, self._secret, self._segments[-1].sequence, offset)

    def _cut(self, length: int) -> None:
        """Start a new segment with space for a payload of `length` bytes."""
        # Also with `unsafe_no_fsync`: to the reader, a later segment proves that this one is completely on disk.
        self._fdatasync()
        self.check_in_place()  # the next segment is useless without this one
        self._release()  # so that an old segment can be recycled as the new one
        finished = self._descriptor
        self._start_segment(length)
        os.close(finished)

    def _start_segment(self, length: int) -> None:
        """Write to a new segment from now on."""
        sequence = self._segments[-1].sequence + 1 if self._segments else 0
        name = SegmentName(sequence, self._last.index + 1)
        head_bytes = records.frame_size(records.SEGMENT_HEADER_BYTES + len(self._metadata))
        size_bytes = self._pool.size_for(head_bytes + records.frame_size(length) + len(TERMINATOR))
        payload = records.encode_segment_header(
            SegmentHeader(
                *name,
                self._last.term,
                size_bytes,
                self._secret,
                self._hard_state,
                self._metadata,
            )
        )
        parts, crc = records.encode_frame(Kind.HEADER, self._chain, sequence, 0, 0, payload, salt=0)
        self._descriptor = self._pool.take(name, parts, size_bytes)
        finished, self._claim = self._claim, Claim(name.path(self._directory), self._descriptor)
        finished.release()
        self._size_bytes = size_bytes
        self._segments.append(name)
        self._salt = records.segment_salt(self._secret, sequence)
        self._offset = self._synced = records.frame_size(len(payload))
        self._sealed = False
        self._chain = crc

    def _release(self) -> None:
        # A segment's first_index was the end of the WAL when the segment was created. So the entries that still count
        # in earlier segments have smaller indexes.
        while len(self._segments) > 1 and self._segments[1].first_index <= self._release_index:
            self._pool.recycle(self._segments[0].path(self._directory))
            del self._segments[0]

    def _seal(self) -> None:
        if self._sealed or not self._fits(0):
            return
        self._fdatasync()
        self._write_frame(Kind.SEAL, b"")
        self._fdatasync()


def _cut_tail(descriptor: int, torn: TornTail, size_bytes: int) -> None:
    """Overwrite the torn tail with zeros, except for a mark at its start, and restore the size of the file.

    May be interrupted and repeated. If the zeros do not reach the disk, the page cache can still show them, and after a
    power failure a valid old record could reappear. The mark makes the next start remove the tail again. The caller
    overwrites the mark once the zeros are on disk.
    """
    _log.warning(
        "removed torn write from the end of the WAL",
        extra={"kv": {"file": str(torn.file), "offset": torn.offset, "size_bytes": torn.size_bytes}},
    )
    os.ftruncate(descriptor, size_bytes)
    write_at(descriptor, [_CUT_MARK], torn.offset)
    # Up to the end of the file, since an earlier attempt may have stopped anywhere. This also gives the file its blocks
    # if it lacks any. Reserving them would fail on a full XFS, even for blocks that the file has.
    for start in range(torn.offset + len(_CUT_MARK), size_bytes, 1 << 20):
        write_at(descriptor, [bytes(min(1 << 20, size_bytes - start))], start)
    os.fsync(descriptor)
