"""The open store: one LMDB environment, its transactions, and its checkpoints.

Only the event loop thread calls this module. Slow work is in objects of `durability` and `snapshot`, whose blocking
methods run in worker threads. Of the tables' content, Backend knows only the consistent index, which is the last Raft
entry that a snapshot contains.

LMDB runs with a writable map where the volume allows it, and does not sync commits. A commit takes microseconds, and
becomes durable with the next checkpoint. A store that was not closed rolls back to its last checkpoint at the next
open, and WAL replay restores the rest. One write transaction stays open over many batches.

The map is large. The file is only as long as its content and the space reserved after it, and touching a page past the
end of the file kills the process. So `reserve` must cover a transaction before it starts.
"""

from __future__ import annotations

import logging
import os
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from pathlib import Path
from time import perf_counter
from typing import Final

import lmdb

from raftkv.observability.histogram import Histogram
from raftkv.storage.backend import caching, environment
from raftkv.storage.backend.durability import datadir
from raftkv.storage.backend.durability.checkpoint_file import CheckpointRecord, read_boot_id, write_checkpoint
from raftkv.storage.backend.durability.recovery import Recovered, recover
from raftkv.storage.backend.durability.store_checkpoint import Checkpoint, Durability
from raftkv.storage.backend.errors import (
    REBUILD,
    BackendError,
    CorruptionError,
    NoSpaceError,
    PinsOpenError,
    TooManyPinsError,
)
from raftkv.storage.backend.files import close_in_thread, open_without_atime
from raftkv.storage.backend.handles import ReadTxn, WriteTxn
from raftkv.storage.backend.lmdb_file import DATA_NAME, MetaPages, count_free_pages, read_metas
from raftkv.storage.backend.pins import MAX_PINS, Pins, ReadPin
from raftkv.storage.backend.schema import Tables
from raftkv.storage.backend.snapshot.changes import Pages
from raftkv.storage.backend.snapshot.defragmentation import Defragmentation
from raftkv.storage.backend.snapshot.intervals import IntervalPages, Intervals
from raftkv.storage.backend.snapshot.reader import SnapshotReader
from raftkv.storage.backend.snapshot.received import ReceivedSnapshot
from raftkv.storage.backend.space import reader_table
from raftkv.storage.backend.space.copy_on_write import CopyOnWrite
from raftkv.storage.backend.space.extents import blocks_end
from raftkv.storage.backend.space.map_size import choose_map_size
from raftkv.storage.backend.space.open_size import index_pages, measure_open
from raftkv.storage.backend.space.reservation import COMMON_PAGES, RESERVE_STEP_BYTES, Reservation, SpaceTracker
from raftkv.storage.backend.table import Table
from raftkv.system.claims import Claim, guarded
from raftkv.system.sparse import allocated_bytes, can_be_sparse

_log = logging.getLogger(__name__)

_OWN_READERS: Final = 24
"""Reader slots besides the pins: the shared one, two checkpoints, two for a defragmentation, LMDB's spare."""


class Backend:
    """An open store.

    `tables`: may be kept elsewhere. After `finish_defragment` and `install` it is a new tuple of the same tables.
    `size_bytes`: up to the end of the last used page, as of the last commit.
    """

    __slots__ = (
        "_claim",
        "_copy_on_write",
        "_defragmentation",
        "_directory",
        "_durability",
        "_env",
        "_fd",
        "_free",
        "_held",
        "_intervals",
        "_lock",
        "_map_size_bytes",
        "_open",
        "_partial_txn_id",
        "_path",
        "_pins",
        "_poisoned",
        "_quota_bytes",
        "_read",
        "_readahead",
        "_reservation",
        "_space",
        "_step_bytes",
        "_txn_id",
        "_write",
        "before_commit",
        "commit_durations",
        "corrupted",
        "failed",
        "is_partially_applied",
        "page_size",
        "recovered",
        "reject_pins",
        "replaced_bytes",
        "rewritten_bytes",
        "size_bytes",
        "tables",
        "waiting_snapshots",
    )

    _env: lmdb.Environment
    _fd: int
    """A second descriptor of the data file, in addition to LMDB's, for meta pages, free list, fallocate and fdatasync.
    -1: closed."""
    _open: environment.OpenTables
    page_size: int
    _read: ReadTxn | None
    """The shared read transaction on the newest commit; None until the first read after the commit."""
    _txn_id: int
    """Transaction id of the newest commit."""
    _durability: Durability
    _free: tuple[int, int]
    """(transaction id, free pages) when they were last counted."""
    _intervals: Intervals | None
    """Of the newest commit; None until it is needed."""
    _copy_on_write: CopyOnWrite
    _reservation: Reservation
    _space: SpaceTracker
    tables: Tables
    size_bytes: int
    recovered: Recovered

    def __init__(
        self,
        directory: Path,
        lock: datadir.DirectoryLock,
        quota_bytes: int | None,
        map_size_bytes: int | None,
        step_bytes: int,
        commit_durations: Histogram,
        readahead: bool,
    ) -> None:
        """Use `Backend.open`."""
        self._directory = directory
        self._path = directory / DATA_NAME
        self._lock = lock
        self._quota_bytes = quota_bytes
        self._map_size_bytes = map_size_bytes
        self._step_bytes = step_bytes
        self._readahead = readahead
        self._pins = Pins()
        self.reject_pins = False
        """Set while open pins are being drained: `pin` and `begin_snapshot` raise TooManyPinsError."""
        self.rewritten_bytes = 0
        """Of the pages that may have been copied since the last checkpoint began. Those that they replace can be reused
        only after further checkpoints."""
        self.replaced_bytes = 0
        """Of the pages of its predecessor that the last checkpoint has replaced, if they were more than a few."""
        self._defragmentation: Defragmentation | None = None
        self.before_commit: Callable[[WriteTxn], None] | None = None
        """Called with each write transaction before its commit, to write what only a commit needs."""
        self.commit_durations: Final = commit_durations
        """For metrics, in seconds."""
        self.failed: Final[Future[Exception]] = Future()
        """Resolved when a write has failed and writes are disabled. Its callbacks run inside `poison`."""
        self.corrupted: Final[Future[CorruptionError]] = Future()
        """Resolved when corruption is found. Its callbacks run inside that read or write, before it raises."""
        self._poisoned: BaseException | None = None
        self._write: WriteTxn | None = None
        """The open write transaction, with everything since the last commit."""
        self._held: WriteTxn | None = None
        """The write transaction while its changes are hidden from readers: see `hold`."""
        self.is_partially_applied = False
        """See `hold`. If the held transaction is aborted, this stays True."""
        self.waiting_snapshots = 0
        """While there are any, writers must `hold` before an entry, and not in its middle."""
        self._partial_txn_id = 0
        """Id of the last transaction committed while an entry was partially applied. 0: none."""

    # --- open and close -------------------------------------------------------------------------------------

    @classmethod
    def open(
        cls,
        directory: Path,
        *,
        quota_bytes: int | None = 0,
        map_size_bytes: int | None = None,
        reserve_step_bytes: int = RESERVE_STEP_BYTES,
        boot_id: str | None = None,
        commit_durations: Histogram | None = None,
        readahead: bool = True,
    ) -> Backend:
        """Opens the store in `directory`, or creates an empty one there.

        A store that was not closed rolls back to its last checkpoint; `recovered` reports that. `quota_bytes`: the size
        that the store must be able to reach; None means the whole disk. `map_size_bytes` and `boot_id` are detected
        unless given. `readahead` suits a tool that scans the store, but not a member: see caching.py.

        Raises LockedError, LimitError, OldFormatError, CorruptionError, OSError.
        """
        datadir.make_directory(directory)
        directory = guarded(directory)
        lock = datadir.DirectoryLock(directory)
        try:
            self = cls(
                directory,
                lock,
                quota_bytes,
                map_size_bytes,
                reserve_step_bytes,
                commit_durations or Histogram(()),
                readahead,
            )
            record, self.recovered = recover(directory, boot_id or read_boot_id())
            if not readahead:  # a restore, a copy or an earlier release leaves large folios
                with (directory / DATA_NAME).open("rb") as file:
                    caching.drop_large_folios(file.fileno(), record.metas.size_bytes)
            self._attach(record)
        except lmdb.Error as error:
            lock.release()
            raise environment.from_lmdb(error, directory / DATA_NAME) from error
        except BaseException:
            lock.release()
            raise
        # The checkpoint of a store that was just swapped in has no index yet.
        record = self._durability.record
        self.recovered = self.recovered._replace(consistent_index=record.consistent_index, term=record.term)
        self.recovered.report(directory)
        self._copy_on_write.report(directory)
        return self

    def _attach(self, record: CheckpointRecord, earlier: Tables | None = None) -> None:
        """Opens the environment. data.mdb is at the snapshot of `record`."""
        self._partial_txn_id = 0  # another file may have lower numbers
        self._fd = open_without_atime(self._path)
        try:
            if not self._readahead:
                caching.disable_readahead(self._fd)
                read_metas(self._fd, self._path)  # before LMDB does, with readahead
            self._claim = Claim(self._path, self._fd)
            map_size_bytes = self._map_size_bytes or choose_map_size(
                self._directory, self._quota_bytes, record.metas.size_bytes
            )
            kept_bytes = blocks_end(self._fd)
            is_sparse = can_be_sparse(self._fd)
            readers = MAX_PINS + _OWN_READERS
            with reader_table.placed(self._directory, readers) as (place, possible):
                self._pins.limit = possible - _OWN_READERS
                self._env = environment.open_environment(
                    place, self._path, map_size_bytes, readers, readahead=self._readahead, is_sparse=is_sparse
                )
        except BaseException:
            os.close(self._fd)
            self._fd = -1
            raise
        try:
            self.page_size = record.metas.newest.page_size
            self._read = None
            self._free = (-1, 0)
            reservation = self._reservation = Reservation(
                self._fd,
                self._step_bytes,
                self._env.info()["map_size"],
                kept_bytes,
                record.metas.size_bytes,
                is_sparse=is_sparse,
            )
            self._copy_on_write = CopyOnWrite(self._fd, self._directory)
            self._space = SpaceTracker(reservation, self.page_size, lambda: self.disk_free_bytes, self._copy_on_write)
            self._note_commit()
            self._space.reserve_if_possible()
            self._open = environment.OpenTables(self._env, self._path, self.report_corruption, earlier)
            self.tables = self._open.tables
            for table in self.tables:
                table.reserve = self._reserve_copy
            # Before the first commit, which may reuse pages, the snapshot must be pinned, and saved as the rollback
            # target. Its pages are already synced, either when `record` was written or before the store was put in
            # place.
            pin = self._open.begin()
            index, term = environment.consistent_index(pin, self.tables.meta)
            if record.consistent_index not in {0, index}:
                found = f"is at entry {index}, but its checkpoint is at entry {record.consistent_index}"
                raise CorruptionError(self._path, found, REBUILD)
            if record.clean:
                record = record._replace(consistent_index=index, term=term, clean=False)
                write_checkpoint(self._directory, record)
            else:  # the replay changes about as much
                self.replaced_bytes = self._freed_bytes(self._txn_id - 1)
            self._durability = Durability(self._directory, self._fd, self._claim, record, pin)
            self._note_index(self._committed())
        except BaseException:
            self._detach()
            raise

    @property
    def directory(self) -> Path:
        """Guarded: see `claims.guarded`."""
        return self._directory

    def check_in_place(self) -> None:
        """Raises Displaced if a restart would not find the data file. Any thread may call it."""
        self._claim.check()

    def _reserve_copy(self, size_bytes: int) -> None:
        self.reserve_more(size_bytes // self.page_size + 1)

    def duplicate_descriptor(self) -> int:
        """For a thread that reads the data file, which may be replaced meanwhile. Raises OSError."""
        return os.dup(self._fd)

    def checkpoint_pages(self) -> tuple[int, MetaPages]:
        """The descriptor of the data file, and the last checkpoint. Its pages are pinned while this returns the same
        `MetaPages` object, and only for so long may either be used."""
        assert self._fd >= 0, "the store is closed"
        return self._fd, self._durability.record.metas

    def rewrite(self, offset: int, page: bytes) -> None:
        """Makes the kernel write this page to the device again, if it still has this content. That changes nothing,
        because only the calling thread writes to the file. Raises OSError."""
        if os.pread(self._fd, len(page), offset) == page:
            os.pwrite(self._fd, page, offset)

    def verify_header(self) -> None:
        """Raises CorruptionError."""
        self._open.verify_header()

    def report_corruption(self, error: CorruptionError) -> None:
        """For corruption of this store that was not found through its tables."""
        if not self.corrupted.done():
            self.corrupted.set_result(error)

    def _detach(self) -> None:
        """Closes the environment, which aborts all its transactions. Idempotent."""
        self._abort_write()
        self._read = None
        self._env.close()
        if self._fd >= 0:
            os.close(self._fd)
            self._fd = -1

    def close(self) -> None:
        """Writes a final checkpoint marked clean, and closes everything, including pins and snapshot readers.

        Blocks. Raises OSError if the checkpoint failed. The store is still closed in that case, and the next start
        replays the WAL.
        """
        assert self._durability.in_flight is None, "a checkpoint is in flight"
        if self._defragmentation is not None:
            self.abandon_defragment(self._defragmentation)
        if self.is_held:
            self.abort()
        try:
            is_broken = self._durability.distrusted or self._poisoned or self.corrupted.done()
            if not (is_broken or self.is_partially_applied):
                self.commit()
                self._finish_checkpoint(self._new_checkpoint(clean=True))
        finally:
            self._pins.clear()
            self._detach()
            self._lock.release()

    # --- transactions ---------------------------------------------------------------------------------------

    def begin_write(self) -> WriteTxn:
        """The write transaction: the open one, or a new one. It stays open over any number of batches until `commit`.

        LMDB copies a page only at its first write in a transaction. So the longer the transaction stays open, the fewer
        pages are copied. `read` sees its changes; a crash loses them.
        """
        txn = self._write
        if txn is None:
            self._reject_if_poisoned()
            assert self._held is None, "a held transaction must be released first"
            txn = self._write = self._open.begin(write=True)
        return txn

    def hold(self, *, partially_applied: bool = False) -> WriteTxn:
        """For a change that takes more than one loop iteration: commits, and starts a transaction whose changes stay
        hidden until `release`.

        Until then `read`, pins, snapshots and checkpoints see the state at the time of this call, `commit` has nothing
        to do, and all other writers must wait while `is_held`.

        `partially_applied`: that state contains only part of the entry after its consistent index. It may be read, but
        must not survive this process or reach another member. So there are no checkpoints or snapshots until `release`.
        """
        self.commit()
        self._held, self._write = self.begin_write(), None
        self.is_partially_applied = partially_applied
        if partially_applied:
            self._partial_txn_id = self._txn_id
        return self._held

    def release(self) -> None:
        """Everything written since `hold` becomes visible. The transaction stays open, as after any batch."""
        assert self._held is not None, "nothing is held"
        self._write, self._held = self._held, None
        self.is_partially_applied = False

    @property
    def is_held(self) -> bool:
        return self._held is not None

    def commit(self) -> None:
        """Commits the open transaction, if there is one. Invalidates the transaction returned by `read`."""
        self._reject_if_poisoned()
        txn = self._write
        if txn is None:
            return
        started_s = perf_counter()
        try:
            if self.before_commit is not None:
                self.before_commit(txn)
            self._note_index(txn)
            self._write = None
            self._open.commit(txn)
        except Exception as failure:
            # The caller (a long read, perhaps) may report this to its client and continue. All further writes must
            # fail.
            self.poison(failure)
            raise BackendError(f"{self._path}: a commit failed: {failure}; restart this member") from failure
        if self._read is not None:
            self._read.abort()
            self._read = None
        self._note_commit()
        self.commit_durations.observe(perf_counter() - started_s)

    def poison(self, failure: Exception) -> None:
        """After a failed write or commit: drops the open transaction, and rejects all further writes.

        The state in memory is now ahead of the disk. A later commit would store its consistent index without its data,
        and the WAL would not replay that data. Resolves `failed`. The next start replays from the last checkpoint.
        """
        self._poisoned = self._poisoned or failure
        self.abort()
        if not self.failed.done():
            self.failed.set_result(failure)

    def _reject_if_poisoned(self) -> None:
        if self._poisoned is not None:
            raise BackendError(
                f"{self._path}: writes are disabled after a failure; restart this member"
            ) from self._poisoned

    def abort(self) -> None:
        """Undoes everything since the last commit, perhaps several batches. State in memory must be loaded again."""
        self._abort_write()
        if self._poisoned is None:
            self._open.load_digests()
        self._space.note_end(self.size_bytes)

    def _abort_write(self) -> None:
        txn, self._write, self._held = self._write or self._held, None, None
        if txn is not None:
            txn.abort()

    @property
    def commit_due(self) -> bool:
        """The open transaction is large enough. LMDB limits how many pages one may change."""
        return self._space.commit_due

    def _note_commit(self) -> None:
        info = self._env.info()
        self._txn_id = info["last_txnid"]
        self.size_bytes = (info["last_pgno"] + 1) * self.page_size
        self._space.note_end(self.size_bytes)
        self._intervals = None

    def _note_index(self, txn: ReadTxn) -> None:
        self._space.index_bytes = index_pages(self.tables, txn) * self.page_size

    def read(self) -> ReadTxn:
        """Reads the newest state, uncommitted changes included. Valid until the next commit; do not close it."""
        if self._write is not None:
            return self._write
        return self._committed()

    def _committed(self) -> ReadTxn:
        read = self._read
        if read is None:
            read = self._read = self._open.begin()
        return read

    def pin(self, *, blocks_swap: bool = True) -> ReadPin:
        """Commits, and pins the newest state as a snapshot, for work done in steps.

        Raises TooManyPinsError at MAX_PINS, and while `reject_pins`.
        """
        if self.reject_pins:
            raise TooManyPinsError("the store is about to be replaced; retry later")
        self._pins.check_space()
        self.commit()
        return self._pins.add(self._open.begin(), blocks_swap=blocks_swap)

    @property
    def pin_count(self) -> int:
        """Open pins, including those of snapshot readers."""
        return len(self._pins)

    @property
    def blocking_pin_count(self) -> int:
        """Pins that `install` and `finish_defragment` must wait for."""
        return self._pins.blocking_count

    # --- space ----------------------------------------------------------------------------------------------

    def reserve(self, extra_bytes: int) -> None:
        """Reserves space for this many more bytes of new pages. Raises NoSpaceError."""
        self._space.reserve(extra_bytes)

    def ensure_headroom(self, headroom_bytes: int) -> None:
        """Ensures that the store can grow by this much later. Raises NoSpaceError."""
        self._space.ensure_headroom(headroom_bytes)

    def reserve_batch(self, value_bytes: int, pages: int, *, deletes_events: bool = False) -> None:
        """Directly before every batch: reserves space for its values, and for copies of the pages that it changes.

        A transaction copies each page at most once, and unless it `deletes_events`, only those of the other tables.
        Raises NoSpaceError. On a full disk, a transaction that outgrows its reservation kills the process.
        """
        if self._write is not None and self._space.is_measurement_due:
            size = measure_open(self.tables, self._committed(), self._write, self.in_use_bytes, self.page_size)
            self._space.note_measured(size)
        if deletes_events:
            self._check(self._space.check_for_events, value_bytes, pages)
        else:
            self.check_batch(value_bytes, pages)
        self._note(value_bytes, pages)

    def check_batch(self, value_bytes: int, pages: int, *, may_hold: bool = False) -> None:
        """Raises NoSpaceError if `reserve_batch` would. `may_hold`: `hold` may commit in the middle of the batch."""
        self._check(self._space.check_across_commit if may_hold else self._space.check, value_bytes, pages)

    def _check(self, check: Callable[[int, int], None], value_bytes: int, pages: int) -> None:
        try:
            check(value_bytes, pages)
        except NoSpaceError:
            if self._write is None:
                raise
            self.commit()  # the open transaction may have used less than was reserved
            check(value_bytes, pages)

    def interval_pages(self, first: bytes, last: bytes | None) -> IntervalPages:
        """The pages of the last commit that hold these user keys: see `Intervals.pages`."""
        try:
            if self._intervals is None:
                pages = Pages(self._fd, self.page_size, self._path)
                self._intervals = Intervals(pages, self._metas(), self.tables, self._committed())
            return self._intervals.pages(first, last)
        except CorruptionError as error:
            self.report_corruption(error)
            raise

    def added_pages(self, table: Table) -> int:
        """By how many pages the open transaction has grown this table."""
        return max(table.pages(self.read()) - table.pages(self._committed()), 0)

    def reserve_more(self, pages: int, value_bytes: int = 0) -> None:
        """In the middle of a batch: reserves space for copies of more pages, and for more values. Raises
        NoSpaceError."""
        self._space.check(value_bytes, pages)
        self._note(value_bytes, pages)

    def unreserve(self, value_bytes: int, pages: int) -> None:
        """Directly after a batch: takes back the part of its `reserve_batch` for which nothing was written."""
        self._note(-value_bytes, -pages)

    def _note(self, value_bytes: int, pages: int) -> None:
        self._space.note(value_bytes, pages)
        self.rewritten_bytes += pages * self.page_size

    @property
    def disk_free_bytes(self) -> int:
        """Free space according to the file system. Other limits, such as a disk quota, may be lower."""
        counts = os.fstatvfs(self._fd)
        return counts.f_bavail * counts.f_frsize

    @property
    def is_writing(self) -> bool:
        """A write transaction is open: `size_bytes` and `in_use_bytes` are as of the commit before it."""
        return self._write is not None

    @property
    def open_bytes(self) -> int:
        """About what the open transaction adds, which `size_bytes` does not include yet."""
        return self._space.open_bytes

    @property
    def in_use_bytes(self) -> int:
        """`size_bytes` without the free pages. Counted on demand, at most once per commit."""
        if self._free[0] != self._txn_id:
            self._free = (self._txn_id, count_free_pages(self._fd, self._metas().newest, self._path))
        return self.size_bytes - self._free[1] * self.page_size

    def _metas(self) -> MetaPages:
        metas = read_metas(self._fd, self._path)
        if metas.newest.txn_id != self._txn_id:
            found = f"its meta page has transaction {metas.newest.txn_id} instead of {self._txn_id}"
            raise CorruptionError(self._path, found, REBUILD)
        return metas

    # --- checkpoints ----------------------------------------------------------------------------------------

    @property
    def durable_index(self) -> int:
        """Consistent index of the last durable checkpoint. The WAL must keep all entries above it."""
        return self._durability.record.consistent_index

    @property
    def is_last_commit_durable(self) -> bool:
        return self._txn_id == self._durability.record.metas.newest.txn_id

    def begin_checkpoint(self) -> Checkpoint | None:
        """Pins the newest snapshot for `Checkpoint.sync`; None if it is already durable, or if `is_partially_applied`.
        One at a time.

        Raises BackendError if the kernel failed to write pages earlier. The member must restart then.
        """
        if self._durability.distrusted:
            raise BackendError(f"{self._directory}: the kernel failed to write pages to disk; restart this member")
        self.commit()
        is_needed = not (self.is_partially_applied or self.is_last_commit_durable)
        if is_needed:
            self.replaced_bytes = self._freed_bytes(self._durability.record.metas.newest.txn_id + 1)
            if self.replaced_bytes and not self.is_held:
                self._commit_again()
        self.rewritten_bytes = 0
        return self._new_checkpoint(clean=False) if is_needed else None

    def _freed_bytes(self, since_txn_id: int) -> int:
        """Of the pages that this commit and the later ones have freed. 0: no more than any commit does."""
        pages = count_free_pages(self._fd, self._metas().newest, self._path, since_txn_id)
        return pages * self.page_size if pages > COMMON_PAGES else 0

    def _commit_again(self) -> None:
        """LMDB reuses only pages that were freed before the commit of the oldest pin. So the commit that a checkpoint
        pins should free next to none: this one has only what `before_commit` writes."""
        with suppress(NoSpaceError):
            self.reserve_batch(0, 1)
            self.begin_write()
        self.commit()

    def _new_checkpoint(self, *, clean: bool) -> Checkpoint:
        txn = self._open.begin()
        consistent = environment.consistent_index(txn, self.tables.meta)
        return self._durability.begin(txn, self._metas(), consistent, clean=clean)

    def make_durable(self) -> None:
        """Commits, and blocks until that is durable. For writes during startup."""
        checkpoint = self.begin_checkpoint()
        if checkpoint is not None:
            self._finish_checkpoint(checkpoint)

    def _finish_checkpoint(self, checkpoint: Checkpoint) -> None:
        try:
            checkpoint.sync()
        finally:
            self._durability.end(checkpoint)

    def end_checkpoint(self, checkpoint: Checkpoint) -> None:
        """Call after `sync` has returned or raised."""
        self._durability.end(checkpoint)

    # --- snapshots ------------------------------------------------------------------------------------------

    def begin_snapshot(self) -> SnapshotReader:
        """Opens the newest snapshot as a byte stream, while commits continue. The caller must close it. Raises
        TooManyPinsError, also while `is_partially_applied`: wait for that first."""
        if self.is_partially_applied:
            raise TooManyPinsError("a large write is being applied; retry later")
        pin = self.pin(blocks_swap=False)
        try:
            metas = self._metas()
            consistent = environment.consistent_index(pin.txn, self.tables.meta)
            return SnapshotReader(pin, os.dup(self._fd), self._path, metas, consistent)
        except BaseException:
            pin.close()
            raise

    def is_consistent(self, txn_id: int) -> bool:
        """Whether a snapshot that another process has just opened may leave this member: see `hold`. Also False if that
        is unknown, because a large write has started since."""
        return txn_id > self._partial_txn_id

    def begin_defragment(self) -> Defragmentation:
        """Commits, and pins the newest snapshot for the first round of the copy. Reads and writes continue."""
        assert self._defragmentation is None, "a defragmentation is in progress"
        self.commit()
        metas, in_use_bytes = self._metas(), self.in_use_bytes
        self._lend_blocks(in_use_bytes)
        self._defragmentation = Defragmentation(self._directory, self._open.begin(), metas, in_use_bytes)
        return self._defragmentation

    def _lend_blocks(self, copy_bytes: int) -> None:
        """A store that has filled its disk may have all the space that is left, after its own end. Deletes need that,
        so it is given up only for a copy that fits then."""
        free_bytes, spare_bytes = self.disk_free_bytes, allocated_bytes(self._fd) - self.size_bytes
        if free_bytes - RESERVE_STEP_BYTES < copy_bytes < free_bytes + spare_bytes and not self.is_held:
            self._reservation.lend(self.size_bytes)

    def advance_defragment(self, job: Defragmentation) -> bool:
        """Commits, and gives the copy another round to run. False if it is up to date."""
        assert job is self._defragmentation, "not the defragmentation in progress"
        self.commit()
        if job.txn.id() == self._txn_id:
            return False
        metas = self._metas()
        job.advance(self._open.begin(), metas)
        return True

    def finish_defragment(self, job: Defragmentation) -> None:
        """Replaces the store with the defragmented copy, and opens it. The transaction of `read` is closed. Blocks.

        Nothing may have been written since the last round began. Raises PinsOpenError while snapshots are pinned: wait
        and call again, or abandon. Raises BackendError after an earlier failure. An OSError leaves the backend closed;
        the next open finishes the swap.
        """
        assert job is self._defragmentation, "not the defragmentation in progress"
        assert job.done, "the copy is not complete"
        if self.is_held or self.is_partially_applied:
            raise BackendError(f"{self._path}: a large write was only partially applied; restart this member")
        assert job.txn.id() == self._txn_id, "a commit after the copy would be lost"
        assert self._write is None, "a write after the copy would be lost"
        self._check_replaceable()
        before_bytes = self.size_bytes
        consistent = environment.consistent_index(job.txn, self.tables.meta)
        self._defragmentation = None
        self._replace(job.path, consistent)
        fields = {"before_bytes": before_bytes, "after_bytes": self.size_bytes}
        _log.info("store defragmented", extra={"kv": fields})

    def abandon_defragment(self, job: Defragmentation) -> None:
        """Deletes the copy, while no round is running."""
        assert job is self._defragmentation, "not the defragmentation in progress"
        self._defragmentation = None
        job.discard()
        self._reservation.is_lent = False

    # --- installing a received snapshot -----------------------------------------------------------------------

    def install(self, received: ReceivedSnapshot) -> None:
        """Replaces this store with a received snapshot. Blocks briefly.

        Only after the WAL has a durable record of it: see `resolve_received`. The open transaction is dropped, the
        transaction of `read` is closed, and all state in memory must be loaded again. Raises PinsOpenError while
        snapshots are pinned: wait (`blocking_pin_count`, `reject_pins`) and call again. Raises BackendError after an
        earlier failure, and OSError if the swap fails, which leaves the backend closed. Exit the process in both cases;
        the next start finishes the swap.
        """
        assert received.done, "the received snapshot is incomplete"
        assert received.path.parent == self._directory, "received for another directory"
        assert self._defragmentation is None, "a defragmentation is in progress"
        self._check_replaceable()
        before_index = self.durable_index
        self._replace(received.path, (received.consistent_index, received.term))
        fields = {"index": self.durable_index, "before_index": before_index, "size_bytes": self.size_bytes}
        _log.info("replaced database with received snapshot", extra={"kv": fields})

    def _check_replaceable(self) -> None:
        assert self._durability.in_flight is None, "a checkpoint is in flight"
        if self._durability.distrusted or self._poisoned:
            # A received snapshot would repair the disk, because it has none of the lost pages. But the state in memory
            # may still contain what was dropped, and the member was told to stop. Rejecting loses nothing: the WAL has
            # recorded the snapshot, so the next start installs it. A defragmented copy may contain lost pages of this
            # file.
            raise BackendError(f"{self._path}: cannot be replaced after a failure; restart this member")
        if self._pins.blocking_count:
            raise PinsOpenError(f"{self._pins.blocking_count} snapshots are pinned")

    def _replace(self, whole: Path, consistent: tuple[int, int]) -> None:
        """Makes a synced data file the open store. Any failure leaves this backend permanently closed.

        After a crash or a failure the next open finds the old store until `whole` is staged, and then the new one.
        """
        old_fd = os.dup(self._fd)
        try:
            self.check_in_place()
            self._claim.release()
            datadir.stage_next(self._directory, whole)
            # Snapshot readers continue with their own descriptors. Nothing writes to the old file after the environment
            # is closed, so its pages need no pin.
            self._pins.close_for_swap()
            self._detach()
            datadir.finish_swap(self._directory, consistent)
            record = datadir.load_checkpoint(self._directory)
            assert record is not None
            self._attach(record._replace(boot_id=self._durability.record.boot_id), self.tables)
        except BaseException as failure:
            self._detach()
            # The directory may have either store now, so `close` must not write a checkpoint.
            self._poisoned = self._poisoned or failure
            raise
        finally:
            close_in_thread(old_fd)  # usually the last descriptor, so this frees all blocks of the old file
