"""Reserves disk blocks for the data file before a transaction writes to it.

With a writable map writing a page that has no block on a full disk kills the process (SIGBUS), and so does a page past
the end of the file. So blocks are reserved first, and a write is rejected if that fails. On a copy-on-write file system
rewriting a page needs a new block, so reserved blocks prove little (see copy_on_write.py). There, writes are rejected
while the volume still has space for everything that is rewritten until the next checkpoint.

All sizes are upper bounds that callers declare or measure (open_size.py). This module does not inspect transactions.
"""

from __future__ import annotations

import logging
import os
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from raftkv.storage.backend.errors import NoSpaceError
from raftkv.storage.backend.space.open_size import OpenSize
from raftkv.system.remedies import FULL_ERRNOS
from raftkv.system.sparse import has_all_blocks, has_fallocate, reserve_by_length

_log = logging.getLogger(__name__)

RESERVE_STEP_BYTES: Final = 64 << 20
"""How far a large store reserves ahead. A smaller one doubles, so that a new member needs little disk space."""
MIN_STEP_BYTES: Final = 4 << 20
SPARE_BYTES: Final = 4 << 20
"""The file is longer than its reserved part, by this and a sixteenth of that part, without blocks. So a transaction
that outgrows its reservation is safe as long as the disk has space."""

MAX_OPEN_PAGES: Final = 100_000
"""LMDB fails (MDB_TXN_FULL) at 131,071 dirty pages in one transaction."""
MAX_OPEN_BYTES: Final = 32 << 20
"""Of values, unless the transaction has changed more bytes of pages: the next one would copy those again."""
MEASURE_PAGES: Final = 4096
"""A transaction is measured each time this many more pages were declared, about a thousand puts."""
ENTRY_BYTES: Final = 64
"""Overhead of an entry beyond its key and value, if its table needs a new page. One page is declared for each entry."""
SPLITS_BYTES: Final = 1 << 20
"""For new pages in a small file."""
INDEX_FACTOR: Final = 3
"""Changing a full page of the index may take this many: its copy, and either the other half of a split, or a tree for
each of two keys whose revisions have outgrown it."""
COMMON_PAGES: Final = 40
"""Pages that even the smallest transaction changes: the upper levels of some trees, the main root, and the free
list."""
PAGES_PER_COMMON_PAGE: Final = 16
"""A large transaction changes more of these, at most one per this many other pages."""

REWRITTEN_BYTES: Final = 512 << 20
"""Maximum bytes of pages that one transaction changes. By then the pages of the one before are being written to
disk."""


class Reservation:
    """The reserved blocks of one data file, and its length.

    `reserved_bytes`: all blocks up to this offset exist. Only `lend` lowers it.
    """

    __slots__ = ("_end_bytes", "_fd", "_is_sparse", "_limit_bytes", "_step_bytes", "is_lent", "reserved_bytes")

    def __init__(
        self, fd: int, step_bytes: int, limit_bytes: int, kept_bytes: int, size_bytes: int, *, is_sparse: bool = True
    ) -> None:
        """`limit_bytes`: the map size, which LMDB cannot exceed. For a writable map LMDB has just made the file that
        long. This truncates it again, past its content (`size_bytes`) and the blocks that it had before
        (`kept_bytes`). `is_sparse`: the result of `can_be_sparse`."""
        self._fd = fd
        self._is_sparse = is_sparse
        # Without fallocate libc writes to every block, on the event loop. So each batch pays only for its own blocks.
        self._step_bytes = step_bytes if not is_sparse or has_fallocate(fd) else 0
        self._limit_bytes = limit_bytes
        # Not reserved again, because a full XFS fails fallocate even for blocks that the file already has.
        self.reserved_bytes = min(kept_bytes, limit_bytes)
        self._end_bytes = 0
        self.is_lent = False
        """Set by `lend`. Nothing is reserved ahead until it is cleared."""
        if not is_sparse and has_all_blocks(fd):
            self.reserved_bytes = min(os.fstat(fd).st_size, limit_bytes)
        else:
            self._grow_file_past(max(kept_bytes, size_bytes))

    def _grow_file_past(self, size_bytes: int) -> None:
        end_bytes = size_bytes + size_bytes // 16 + SPARE_BYTES
        end_bytes = min(end_bytes - end_bytes % SPARE_BYTES + SPARE_BYTES, self._limit_bytes)  # whole pages
        if end_bytes > self._end_bytes:
            try:
                os.ftruncate(self._fd, end_bytes)
            except OSError as error:
                # The length is limited. The map is not writable then, and needs no spare.
                if error.errno not in FULL_ERRNOS:
                    raise
            else:
                self._end_bytes = end_bytes

    def extend(self, needed_bytes: int) -> None:
        """Reserves up to `needed_bytes` and one step more, or only `needed_bytes` if disk space is low.

        Raises NoSpaceError; what was reserved before stays reserved."""
        if needed_bytes > self._limit_bytes:
            raise NoSpaceError(f"the store needs {needed_bytes} bytes, but its memory map has only {self._limit_bytes}")
        step_bytes = 0 if self.is_lent else min(self._step_bytes, max(needed_bytes, MIN_STEP_BYTES))
        length_bytes = os.fstat(self._fd).st_size
        for target in (min(needed_bytes + step_bytes, self._limit_bytes), needed_bytes):
            try:
                self._allocate(target)
            except OSError as error:
                if error.errno not in FULL_ERRNOS:
                    raise
                with suppress(OSError):  # ext4 keeps the blocks that it has got, which are all that were free
                    os.ftruncate(self._fd, length_bytes)
                continue
            self.reserved_bytes = target
            return
        missing = needed_bytes - self.reserved_bytes
        raise NoSpaceError(f"not enough disk space to grow the data file by {missing} bytes")

    def lend(self, size_bytes: int) -> None:
        """Returns all blocks after the store's `size_bytes` to the file system. No transaction may be open."""
        os.ftruncate(self._fd, size_bytes)
        self.is_lent, self.reserved_bytes, self._end_bytes = True, size_bytes, 0
        if self._is_sparse:
            self._grow_file_past(size_bytes)

    def _allocate(self, end_bytes: int) -> None:
        if not self._is_sparse and reserve_by_length(self._fd, end_bytes):
            return
        # From the old end, not from 0. So only new blocks cost time. And where the file system has no fallocate, libc
        # writes a byte into each block, which is safe only where no open transaction has written.
        os.posix_fallocate(self._fd, self.reserved_bytes, end_bytes - self.reserved_bytes)
        self._grow_file_past(end_bytes)


class SpaceTracker:
    """Compares what the open transaction may need with the reserved blocks.

    It adds up two upper bounds: the bytes of new values, and the pages that may have been changed. Writes declare their
    pages as if no other write had the same ones, so a measurement lowers that sum from time to time.
    """

    __slots__ = (
        "_free_bytes",
        "_grown_bytes",
        "_is_low",
        "_measured_at_pages",
        "_open_pages",
        "_overcounted_bytes",
        "_page_size",
        "_reservation",
        "_rewriting_takes_blocks",
        "_size_bytes",
        "_value_bytes",
        "index_bytes",
    )

    def __init__(
        self,
        reservation: Reservation,
        page_size: int,
        free_bytes: Callable[[], int],
        rewriting_takes_blocks: Callable[[], bool],
    ) -> None:
        """`free_bytes`: free space of the file system."""
        self._reservation = reservation
        self._free_bytes = free_bytes
        self._rewriting_takes_blocks = rewriting_takes_blocks
        self._is_low = False
        """`ensure_headroom` last found too little free space."""
        self._page_size = page_size
        self._size_bytes = 0
        """Size of the store as of the last commit."""
        self.index_bytes: int | None = None
        """Of all tables but `events`, as of the last commit. None if the open transaction may copy any page."""
        self._open_pages = 0
        """Pages that were declared for the open transaction."""
        self._value_bytes = 0
        """Bytes of values that the open transaction may have written."""
        self._measured_at_pages = 0
        """`_open_pages` at the last measurement."""
        self._overcounted_bytes = 0
        """By how much a measurement has shown the declared pages to exceed those that were changed."""
        self._grown_bytes = 0
        """The most that its tables had grown at any measurement. Pages that it frees again stay allocated."""

    def note_end(self, size_bytes: int) -> None:
        """Call after a commit or an abort: nothing is open, and the store has `size_bytes`."""
        self._size_bytes = size_bytes
        self._value_bytes = self._open_pages = 0
        self._measured_at_pages = self._overcounted_bytes = self._grown_bytes = 0

    def note(self, value_bytes: int, pages: int) -> None:
        """Accounts for a write in the open transaction."""
        self._value_bytes += value_bytes
        self._open_pages += pages

    @property
    def is_measurement_due(self) -> bool:
        return self._open_pages >= self._measured_at_pages + MEASURE_PAGES

    def note_measured(self, size: OpenSize) -> None:
        """Call between batches, when all that was declared has been written."""
        self._measured_at_pages = self._open_pages
        self._grown_bytes = max(self._grown_bytes, size.grown_bytes)
        changed_bytes = self._grown_bytes + size.other_bytes
        self._overcounted_bytes = max(self._overcounted_bytes, self._open_pages * self._page_size - changed_bytes)

    @property
    def open_bytes(self) -> int:
        """About what the open transaction adds to the bytes in use. Small keys add more than their values."""
        return max(self._value_bytes, self._grown_bytes)

    def check(self, value_bytes: int, pages: int) -> None:
        """Reserves blocks for such a write. Raises NoSpaceError."""
        self._require(self._growth(value_bytes, pages))

    def check_for_events(self, value_bytes: int, pages: int) -> None:
        """The same for a write to old pages of `events`. Until the commit, the index then limits nothing."""
        index_bytes, self.index_bytes = self.index_bytes, None
        try:
            self.check(value_bytes, pages)
        except NoSpaceError:
            self.index_bytes = index_bytes
            raise

    def check_across_commit(self, value_bytes: int, pages: int) -> None:
        """The same for a write with a commit in its middle, after which it copies the same pages again."""
        open_bytes = self._growth(0, 0) if self._open_pages else 0
        changed_bytes = min(pages * self._page_size, 2 * self._max_changed_bytes(pages, open_bytes))
        self._require(open_bytes + value_bytes + changed_bytes + 2 * self._common_bytes(changed_bytes // 2))

    def reserve(self, extra_bytes: int) -> None:
        """Reserves blocks for this many bytes of new pages, in addition to those of the open transaction. Raises
        NoSpaceError."""
        self._require((self._growth(0, 0) if self._open_pages else 0) + extra_bytes)

    def ensure_headroom(self, headroom_bytes: int) -> None:
        """Ensures that the store can grow by this much later. A small store reserves only a part, and checks that the
        disk has the rest. Raises NoSpaceError."""
        if self._reservation.is_lent:
            return
        blocks_bytes = min(headroom_bytes, max(self._size_bytes, MIN_STEP_BYTES))
        self.reserve(blocks_bytes)
        missing_bytes = headroom_bytes - blocks_bytes
        rewritten_bytes = min(self._size_bytes + self._grown_bytes, REWRITTEN_BYTES)
        free_bytes = self._free_bytes()
        if self._is_low:
            free_bytes -= free_bytes // 8  # hysteresis: other files come and go
        self._is_low = free_bytes < missing_bytes or (
            free_bytes < headroom_bytes + rewritten_bytes and self._rewriting_takes_blocks()
        )
        if self._is_low:
            raise NoSpaceError(f"the disk has only {free_bytes} bytes left")

    def reserve_if_possible(self) -> None:
        """Called at startup. Without free space the store can still be read; writes are rejected later."""
        try:
            self.reserve(SPLITS_BYTES)
        except NoSpaceError:
            try:
                self.reserve(0)
            except NoSpaceError as error:
                _log.warning("no free disk space for the store to grow", extra={"kv": {"error": str(error)}})

    @property
    def commit_due(self) -> bool:
        if self._value_bytes >= max(MAX_OPEN_BYTES, self._changed_bytes(0)):
            return True
        return self._growth(0, 0) >= MAX_OPEN_PAGES * self._page_size

    def _changed_bytes(self, pages: int) -> int:
        copies_bytes = (self._open_pages + pages) * self._page_size - self._overcounted_bytes
        assert copies_bytes >= 0, "a measurement only lowers what its own transaction has declared"
        return min(copies_bytes, self._max_changed_bytes(self._open_pages + pages, 0))

    def _max_changed_bytes(self, pages: int, added_bytes: int) -> int:
        """A transaction copies each page only once, however many were declared. `added_bytes`: by a commit before."""
        old_bytes = self._size_bytes + added_bytes
        if self.index_bytes is not None:
            old_bytes = min(old_bytes, INDEX_FACTOR * (self.index_bytes + added_bytes))
        return old_bytes + SPLITS_BYTES + pages * ENTRY_BYTES

    def _common_bytes(self, changed_bytes: int) -> int:
        return COMMON_PAGES * self._page_size + changed_bytes // PAGES_PER_COMMON_PAGE

    def _growth(self, value_bytes: int, pages: int) -> int:
        changed_bytes = self._changed_bytes(pages)
        return self._value_bytes + value_bytes + changed_bytes + self._common_bytes(changed_bytes)

    def _require(self, growth_bytes: int) -> None:
        # Twice, because the pages may be rewritten while those of the last checkpoint are still being written.
        if self._is_low and self._free_bytes() < 2 * growth_bytes and self._rewriting_takes_blocks():
            raise NoSpaceError(f"not enough disk space for rewritten pages ({2 * growth_bytes} bytes needed)")
        needed_bytes = self._size_bytes + growth_bytes
        if needed_bytes > self._reservation.reserved_bytes:
            self._reservation.extend(needed_bytes)
