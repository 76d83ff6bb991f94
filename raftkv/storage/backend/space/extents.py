"""Which disk blocks a file has, and whether other files share them. Uses the FIEMAP ioctl.

Not every file system supports it; tmpfs, for example, does not.
"""

from __future__ import annotations

import errno
import fcntl
import os
from collections.abc import Iterator
from struct import Struct
from typing import Final, NamedTuple

_FIEMAP: Final = 0xC020660B
_REQUEST: Final = Struct("=QQIIII")
"""From, length, flags, extents found, extents requested, reserved."""
_EXTENT: Final = Struct("=QQQ16xI12x")
"""Offset in the file, offset on the disk, length, flags."""
_EXTENTS_PER_CALL: Final = 1000
_LAST: Final = 0x1
_SHARED: Final = 0x2000
_UNSUPPORTED: Final = frozenset({errno.EOPNOTSUPP, errno.ENOTTY, errno.EINVAL})


class Extent(NamedTuple):
    begin: int
    end: int
    shared: bool


def extents(fd: int) -> Iterator[Extent]:
    """All extents from the start of the file, including those past its end. Empty if the file system lacks FIEMAP."""
    begin = 0
    while True:
        response = bytearray(_REQUEST.size + _EXTENTS_PER_CALL * _EXTENT.size)
        _REQUEST.pack_into(response, 0, begin, (1 << 63) - begin, 0, 0, _EXTENTS_PER_CALL, 0)
        try:
            fcntl.ioctl(fd, _FIEMAP, response)
        except OSError as error:
            if error.errno in _UNSUPPORTED:
                return
            raise
        found = _REQUEST.unpack_from(response)[3]
        flags = _LAST
        for at in range(found):
            offset, _, length, flags = _EXTENT.unpack_from(response, _REQUEST.size + at * _EXTENT.size)
            begin = offset + length
            yield Extent(offset, begin, bool(flags & _SHARED))
        if flags & _LAST:
            return


def has_shared_blocks(fd: int) -> bool:
    """Whether this file shares blocks with other files. False if the file system lacks FIEMAP."""
    return any(extent.shared for extent in extents(fd))


def blocks_end(fd: int) -> int:
    """The offset up to which the file has all its blocks. 0 if the file system lacks FIEMAP."""
    end = 0
    for extent in extents(fd):
        if extent.begin > end:
            break
        end = extent.end
    return min(end, os.fstat(fd).st_size)
