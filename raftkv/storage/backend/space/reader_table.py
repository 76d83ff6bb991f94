"""Chooses the place of LMDB's reader table, the file `lock.mdb`, and reserves its blocks.

The table holds LMDB's mutexes and the pins, and has no checksums. If a disk returned wrong bytes for it, the member
could deadlock, or overwrite a pinned snapshot. No other process needs it, so it is kept in memory where that is
possible.

LMDB creates it as a sparse file and maps it. A reader whose slot gets no block would kill the process.
"""

from __future__ import annotations

import logging
import os
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Final

from raftkv.storage.backend.errors import NoSpaceError
from raftkv.storage.backend.lmdb_file import DATA_NAME, READER_TABLE_NAME
from raftkv.storage.backend.space.extents import blocks_end
from raftkv.system.remedies import FULL_ERRNOS

_log = logging.getLogger(__name__)

MEMORY_DIRECTORY = "/dev/shm"

_SLOT_BYTES: Final = 64
_HEADER_SLOTS: Final = 2
"""The header before the slots is as long as two slots."""
_BLOCK_BYTES: Final = 4096


@contextmanager
def placed(directory: Path, slots: int) -> Iterator[tuple[Path, int]]:
    """The directory that LMDB must open within this block for the store in `directory`, and how many readers there can
    be. LMDB puts the table next to the data file, so that is a temporary directory with a link. Raises NoSpaceError."""
    with ExitStack() as stack:
        try:
            place = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="raftkv-", dir=MEMORY_DIRECTORY)))
            (place / DATA_NAME).symlink_to((directory / DATA_NAME).absolute())
            readers = _allocate(place / READER_TABLE_NAME, slots)
        except (OSError, NoSpaceError):
            place, readers = directory, _allocate(directory / READER_TABLE_NAME, slots)
        yield place, readers


def _allocate(path: Path, slots: int) -> int:
    """How many readers there can be: `slots`, or fewer on a full disk. Raises NoSpaceError if there is no space at all.

    Call it before LMDB opens the file. LMDB locks it, and that lock is released when this process closes any descriptor
    of it.
    """
    size_bytes = (slots + _HEADER_SLOTS) * _SLOT_BYTES
    fd = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        if _has_blocks(fd, size_bytes):
            return slots
        if not _has_blocks(fd, _BLOCK_BYTES):
            raise NoSpaceError(f"{path}: the disk is full; free up space")
    finally:
        os.close(fd)
    fewer = min(_BLOCK_BYTES // _SLOT_BYTES - _HEADER_SLOTS, slots)
    _log.warning(
        "disk full: reduced the limit of concurrent read transactions",
        extra={"kv": {"path": str(path), "readers": fewer}},
    )
    return fewer


def _has_blocks(fd: int, size_bytes: int) -> bool:
    if blocks_end(fd) >= size_bytes:
        return True  # on a full disk XFS fails fallocate even for existing blocks
    try:
        os.posix_fallocate(fd, 0, size_bytes)
    except OSError as error:
        if error.errno not in FULL_ERRNOS:
            raise
        return False
    return True
