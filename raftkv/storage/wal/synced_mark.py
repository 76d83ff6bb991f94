"""A file that records how far the WAL is known to be on disk.

The segments alone cannot show that their last write was synced: if it is corrupt, zeroed or lost with its file, it
looks like a write that a power failure interrupted. So after each fdatasync, and before anything is acknowledged, the
position is written here:

    secret u32 (of the WAL), segment sequence u64, offset u32, CRC-32C of these u32                       (big endian)

The mark is never synced, so it costs one write to the page cache. A crash may leave an older mark or none, which only
proves less. It cannot leave one that is ahead of the WAL.
"""

from __future__ import annotations

import os
from contextlib import suppress
from struct import Struct
from typing import TYPE_CHECKING, Final

import google_crc32c

if TYPE_CHECKING:
    from pathlib import Path

MARK_NAME: Final = "synced"

_POSITION: Final = Struct(">IQI")
_CRC: Final = Struct(">I")


def open_mark(directory: Path) -> int:
    """The descriptor for `write_mark`, or -1: the WAL works without the file."""
    try:
        return os.open(directory / MARK_NAME, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o600)
    except OSError:
        return -1


def write_mark(descriptor: int, secret: int, sequence: int, offset: int) -> None:
    """Only the first write needs disk space. If one fails, the older mark is still true."""
    position = _POSITION.pack(secret, sequence, offset)
    try:
        os.pwrite(descriptor, position + _CRC.pack(google_crc32c.value(position)), 0)
    except OSError:
        pass


def read_mark(directory: Path, secret: int) -> tuple[int, int] | None:
    """(segment sequence, offset). None if the mark is missing or corrupt, or belongs to another WAL."""
    raw = b""
    with suppress(OSError):
        raw = (directory / MARK_NAME).read_bytes()
    position = raw[: _POSITION.size]
    if len(position) < _POSITION.size or not raw.startswith(_CRC.pack(google_crc32c.value(position)), _POSITION.size):
        return None
    owner, sequence, offset = _POSITION.unpack(position)
    return (sequence, offset) if owner == secret else None
