"""The segment files of the WAL: their names, and how they are created, preallocated, recycled and removed.

A new file is renamed to its segment name only once its header is on disk, and the directory is synced after each rename
or removal. So after any crash the segment names on disk have no gap, and every file with such a name has a valid
header. All other files end in `.tmp` and can be deleted after a crash.

The next segment is reserved and filled with zeros in advance, and old segments are reused. When such blocks are
written, the file system need not update its metadata, so a sync of 20 kB is 1.5 to 2 times as fast
(docs/internals/design.md).
"""

from __future__ import annotations

import logging
import os
import re
from collections.abc import Callable
from pathlib import Path
from typing import Final, NamedTuple, TypeVar

from raftkv.storage.wal.deleter import Deleter
from raftkv.storage.wal.errors import WalCorruptError, is_no_space
from raftkv.storage.wal.records import MAX_SEGMENT_BYTES
from raftkv.storage.wal.synced_mark import MARK_NAME
from raftkv.system.paths import contents, files_with_suffix, sync_directory
from raftkv.system.sparse import can_be_sparse, has_fallocate, reserve_by_length

_log = logging.getLogger(__name__)

T = TypeVar("T")

_NAME: Final = re.compile(r"([0-9a-f]{16})-([0-9a-f]{16})\.wal")
_NEXT: Final = "next.tmp"
_SPARE: Final = "spare.tmp"

FIRST_SEGMENT_BYTES: int = 4 << 20
"""A new WAL starts small. Each segment is twice as large as the one before, up to the full segment size."""

ZERO_STEP_BYTES: int = 256 * 1024
"""Zeros written and synced per step. This takes about a millisecond, so a sync never waits long for it."""
_ZEROS: Final = bytes(ZERO_STEP_BYTES)


class SegmentName(NamedTuple):
    """`SEQUENCE-INDEX.wal`, each 16 hexadecimal digits. INDEX: the next log entry when the segment was created."""

    sequence: int
    first_index: int

    def path(self, directory: Path) -> Path:
        return directory / f"{self.sequence:016x}-{self.first_index:016x}.wal"


def list_segments(directory: Path) -> list[SegmentName]:
    """The segments in order. Ignores other files. Raises WalCorruptError for a gap or an invalid name."""
    names: list[SegmentName] = []
    for path in files_with_suffix(directory, ".wal"):
        match = _NAME.fullmatch(path.name)
        if match is None:
            raise WalCorruptError(path, 0, "the file name does not have the form SEQUENCE-INDEX.wal")
        name = SegmentName(int(match[1], 16), int(match[2], 16))
        if names and name.sequence != names[-1].sequence + 1:
            raise WalCorruptError(path, 0, f"segment {names[-1].sequence + 1:016x} is missing, or exists twice")
        names.append(name)
    return names


def wal_files(directory: Path) -> list[Path]:
    """The files that make up the WAL, whether they are intact or not. Raises OSError."""
    return [path for path in contents(directory) if path.suffix == ".wal" or path.name == MARK_NAME]


def open_segment(path: Path, *, create: bool = False) -> int:
    return os.open(path, os.O_RDWR | os.O_CLOEXEC | (os.O_CREAT | os.O_EXCL if create else 0), 0o600)


def write_at(descriptor: int, parts: list[bytes], offset: int) -> None:
    """Write all parts, one after the other, at `offset`."""
    size = sum(map(len, parts))
    written = os.pwritev(descriptor, parts, offset)
    while written < size:
        # The kernel wrote only a part: after a signal, or on a disk that is almost full. The next call either continues
        # or raises the reason.
        written += os.pwrite(descriptor, b"".join(parts)[written:], offset + written)


def remove_leftovers(directory: Path) -> None:
    """Delete files that a crash left unfinished. They never belonged to the WAL."""
    for path in files_with_suffix(directory, ".tmp"):
        path.unlink()


class SegmentPool:
    """Files for the next segments: at most two. `spare.tmp` is recycled; `next.tmp` is new or recycled.

    Only the WAL thread uses it, except for `failed`, which any thread may read.
    """

    __slots__ = (
        "_deleter",
        "_descriptor",
        "_directory",
        "_is_reserved",
        "_largest_bytes",
        "_paused",
        "_spare",
        "_zeroed",
        "failed",
        "next_bytes",
    )

    def __init__(self, directory: Path, largest_bytes: int) -> None:
        self._directory = directory
        self._largest_bytes = largest_bytes
        """Full segment size. A segment is larger only if a single unit needs it."""
        self.next_bytes = min(FIRST_SEGMENT_BYTES, largest_bytes)
        """Size of the next segment, and of the files prepared for it."""
        self._descriptor: int | None = None
        """The open file `next.tmp`, or None."""
        self._is_reserved = False
        """`next.tmp` has all its blocks."""
        self._deleter = Deleter()
        self._zeroed = 0
        """Bytes of `next.tmp` that were written before. The rest works too, but its syncs are slower."""
        self._spare = False
        """`spare.tmp` exists: a recycled segment of the right size."""
        self.failed = False
        """The disk had no space for the next segment at the last attempt. Reset when an attempt succeeds or a file is
        recycled."""
        self._paused = False
        """Do not retry until there may be space."""

    @property
    def has_next(self) -> bool:
        """The disk space for the next segment is reserved."""
        return self._spare or self._is_reserved

    @property
    def has_work(self) -> bool:
        """`prepare_next` would do something."""
        return not (self._spare or self._paused) and (self._descriptor is None or self._zeroed < self.next_bytes)

    def follow(self, size_bytes: int) -> None:
        """The current segment has this size; prepare a larger one."""
        self._prepare_for(min(2 * size_bytes, self._largest_bytes))

    def recycle(self, path: Path) -> None:
        """Remove a segment from the WAL. Keep it if its size fits and fewer than two files are ready; else delete it.

        Under load, checkpoints sometimes release two segments and sometimes none. With one spare, the WAL would delete
        a segment in the first case and write to new blocks in the second.
        """
        is_prepared = self._descriptor is not None and self._zeroed == self.next_bytes
        if (self._spare and is_prepared) or path.stat().st_size != self.next_bytes:
            self._deleter.delete(path)
        elif self._spare:
            self._discard_next()
            os.rename(path, self._directory / _NEXT)
            self._descriptor = open_segment(self._directory / _NEXT)
            self._zeroed = self.next_bytes
            self._is_reserved = True
        else:
            os.rename(path, self._directory / _SPARE)
            self._spare = True
            self.failed = False
        self._paused = False  # in both cases there will be more space than before
        # Sync before the next segment is removed, so that a crash leaves no gap in the sequence, and before the spare
        # is written to, so that no file has an old segment's name and a later segment's data.
        sync_directory(self._directory)

    def prepare_next(self) -> None:
        """Do one short step of preparing the next segment. Call it while `has_work`.

        Raises OSError, except when the disk is full: that only sets `failed`, since the current segment may still have
        plenty of space.
        """
        if self._spare or self._paused:
            return
        try:
            self._with_space(self._prepare_step)
        except OSError as error:
            if not is_no_space(error):
                raise
            if not self.failed:
                _log.warning(
                    "not enough disk space to preallocate the next WAL segment",
                    extra={"kv": {"dir": str(self._directory), "size_bytes": self.next_bytes}},
                )
            self.failed = self._paused = True

    def _prepare_step(self) -> None:
        if self._descriptor is None:
            descriptor = self._create_next()
            # Without fallocate libc would write to every block in one go, while syncs wait. The zeros reserve them too.
            if has_fallocate(descriptor):
                self._reserve()
        elif self._zeroed < self.next_bytes:
            count = min(ZERO_STEP_BYTES, self.next_bytes - self._zeroed)
            write_at(self._descriptor, [_ZEROS[:count]], self._zeroed)
            os.fdatasync(self._descriptor)
            self._zeroed += count
            if self._zeroed == self.next_bytes:
                self._is_reserved = True
                self.failed = False

    def _with_space(self, allocate: Callable[[], T]) -> T:
        """Call `allocate`. If the disk is full, call it again once the old segments are deleted. Raises OSError."""
        while True:
            try:
                return allocate()
            except OSError as error:
                has_freed = self._deleter.wait()
                # A partial reservation would keep space that the member needs now. And a copy-on-write file system may
                # have granted one that it cannot honour.
                self._discard_next()
                self._deleter.wait()
                if not (has_freed and is_no_space(error)):
                    raise

    def retry(self) -> None:
        """Let `prepare_next` retry after the disk was full. `failed` stays set until that attempt succeeds."""
        self._paused = False

    def disk_has_space(self) -> bool:
        """The file system reports enough free space for the next segment. Only allocating it gives certainty."""
        counts = os.statvfs(self._directory)
        return counts.f_bavail * counts.f_frsize >= self.next_bytes

    def take(self, name: SegmentName, header: list[bytes], size_bytes: int) -> int:
        """Create the next segment with `header` on disk, and return its file descriptor.

        Uses a prepared file if there is one. `size_bytes`: the result of `size_for`. Raises OSError.
        """
        descriptor, source = self._pick(size_bytes)
        try:
            write_at(descriptor, header, 0)
            os.fsync(descriptor)
            os.rename(source, name.path(self._directory))
            sync_directory(self._directory)
            self.follow(size_bytes)
        except OSError:
            os.close(descriptor)
            raise
        return descriptor

    def size_for(self, min_bytes: int) -> int:
        """The size of the next segment if it must hold at least `min_bytes`."""
        assert min_bytes <= MAX_SEGMENT_BYTES, "a unit is larger than the largest segment"
        size_bytes = self.next_bytes
        while size_bytes < min_bytes and size_bytes < self._largest_bytes:
            size_bytes = min(2 * size_bytes, self._largest_bytes)
        return max(size_bytes, min_bytes)

    def close(self) -> None:
        """Finish deleting, and close the file that is being prepared. That is deleted when the WAL is opened again."""
        self._deleter.wait()
        if self._descriptor is not None:
            os.close(self._take_next())

    def _pick(self, size_bytes: int) -> tuple[int, Path]:
        if size_bytes > self._largest_bytes:
            path = self._directory / "large.tmp"
            return self._with_space(lambda: _create_reserved(path, size_bytes)), path
        self._prepare_for(size_bytes)
        if self._spare:
            path = self._directory / _SPARE
            descriptor = open_segment(path)
            self._spare = False
            return descriptor, path
        if not self._is_reserved:
            self._with_space(self._reserve)
        return self._take_next(), self._directory / _NEXT

    def _prepare_for(self, size_bytes: int) -> None:
        """Set the size of the next segment, and delete prepared files of another size."""
        if size_bytes == self.next_bytes:
            return
        self.next_bytes = size_bytes
        if self._spare:
            self._deleter.delete(self._directory / _SPARE)
            self._spare = False
        self._discard_next()

    def _discard_next(self) -> None:
        if self._descriptor is not None:
            os.close(self._take_next())
            self._deleter.delete(self._directory / _NEXT)

    def _create_next(self) -> int:
        descriptor = open_segment(self._directory / _NEXT, create=True)
        self._descriptor = descriptor
        self._zeroed = 0
        return descriptor

    def _take_next(self) -> int:
        descriptor = self._descriptor
        assert descriptor is not None
        self._descriptor = None
        self._is_reserved = False
        return descriptor

    def _reserve(self) -> None:
        _allocate(self._create_next() if self._descriptor is None else self._descriptor, self.next_bytes)
        self._is_reserved = True
        self.failed = False


def _allocate(descriptor: int, size_bytes: int) -> None:
    """Reserve all disk space of a file, so that no later write to it fails on a full disk."""
    if can_be_sparse(descriptor) or not reserve_by_length(descriptor, size_bytes):
        os.posix_fallocate(descriptor, 0, size_bytes)
    os.fsync(descriptor)


def _create_reserved(path: Path, size_bytes: int) -> int:
    """Create a file with all its disk space reserved."""
    descriptor = open_segment(path, create=True)
    try:
        _allocate(descriptor, size_bytes)
    except OSError:
        # A partial reservation would keep space that the member needs now.
        os.close(descriptor)
        path.unlink()
        raise
    return descriptor
