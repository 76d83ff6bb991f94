"""Reads one snapshot of the store as the bytes of a data file, while commits continue."""

from __future__ import annotations

import os
from collections.abc import Callable
from pathlib import Path
from typing import Final

from raftkv.storage.backend.errors import BackendError
from raftkv.storage.backend.files import close_in_thread
from raftkv.storage.backend.integrity.check import Progress
from raftkv.storage.backend.lmdb_file import MetaPages
from raftkv.storage.backend.pins import ReadPin
from raftkv.storage.backend.snapshot.verification import Verification

CHUNK_BYTES: Final = 1 << 20


class SnapshotReader:
    """A snapshot to be read once, from start to end. `Backend.begin_snapshot` creates it on the event loop; close it
    there.

    `size_bytes` is known before the first byte and is a multiple of the page size, hence of 512.
    Free pages are copied with whatever they hold when they are read. A second pass may find other bytes there, so send
    and hash in the same pass. When the store is replaced (`install`, `finish_defragment`), the reader can still finish,
    because nothing writes to the old file after that.
    """

    __slots__ = ("_fd", "_metas", "_path", "_pin", "consistent_index", "size_bytes", "term")

    def __init__(self, pin: ReadPin, fd: int, path: Path, metas: MetaPages, consistent: tuple[int, int]) -> None:
        """`fd`: a descriptor of the data file. The reader closes it."""
        self._pin = pin
        self._fd = fd
        self._path = path
        self._metas = metas
        self.size_bytes: int = metas.size_bytes
        self.consistent_index, self.term = consistent

    def read(self, offset: int, size: int) -> bytes:
        """Up to `size` bytes from `offset`; b"" at the end. Call it in a worker thread if the disk may be slow."""
        head = self._metas.raw
        if offset < len(head):
            # The meta pages in the file belong to later commits by now; the saved ones belong to this snapshot.
            return head[offset : offset + size]
        data = os.pread(self._fd, max(0, min(size, self.size_bytes - offset)), offset)
        if not data and offset < self.size_bytes and size > 0:
            raise BackendError(f"the data file ends at {offset} bytes, but {self.size_bytes} are in use")
        return data

    def verification(self) -> Verification:
        """It must have ended, or be cancelled, before `close`. Raises OSError."""
        return Verification(self._fd, self._metas, self._path)

    def fileno(self) -> int:
        """The descriptor of the data file, for a child process that reads it concurrently (live_store.py)."""
        return self._fd

    def write_to(self, write: Callable[[bytes], object], progress: Progress | None = None) -> None:
        """Passes the whole snapshot to `write`, in chunks. Blocks. Raises OSError."""
        offset = 0
        while chunk := self.read(offset, CHUNK_BYTES):
            write(chunk)
            offset += len(chunk)
            if progress is not None:
                progress(offset, self.size_bytes)

    def close(self) -> None:
        """Releases the pin. Call it on the event loop, after the last read has returned."""
        if self._fd >= 0:
            fd, self._fd = self._fd, -1
            if _has_name(fd):
                os.close(fd)
            else:
                close_in_thread(fd)  # the store was replaced meanwhile, so this may be the last descriptor
            self._pin.close()


def _has_name(fd: int) -> bool:
    try:
        return os.fstat(fd).st_nlink > 0
    except FileNotFoundError:  # how a Windows folder reports a deleted file
        return False
