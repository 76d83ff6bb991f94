"""Advice for operating system errors, such as a full disk or missing permissions.

Such an error does not mean that the data is corrupt. Check here first, and recommend a restore or a rebuild only if
there is no entry.
"""

from __future__ import annotations

import errno
from collections.abc import Mapping
from typing import Final

FULL_ERRNOS: Final = frozenset({errno.ENOSPC, errno.EDQUOT, errno.EFBIG})
"""Errors that the kernel returns when a file cannot get more blocks."""
CANNOT_MAP: Final = "the file system cannot map files into memory"
"""The `strerror` of an OSError from such a volume. Its errno, EINVAL or ENODEV, means other things elsewhere."""

_MEMORY: Final = "Raise `ulimit -v`, or the memory limit of the service or container. The data is not corrupt"
_FORBIDDEN: Final = (
    "Run raftkv as the owner of the data, or give this user read and write access. The data is not corrupt"
)
_FULL: Final = "Free space on the disk, or raise the disk quota or `ulimit -f`. The data is not corrupt"
_OTHER_VOLUME: Final = (
    "Use a local disk instead of a shared folder, or mount a 9p folder with `-o cache=mmap`. The data is not corrupt"
)

_REMEDIES: Final[Mapping[int, str]] = {
    errno.ENOMEM: _MEMORY,
    errno.EACCES: _FORBIDDEN,
    errno.EPERM: _FORBIDDEN,
    errno.EROFS: "The file system is mounted read-only, perhaps after disk errors: see `dmesg`",
    errno.EMFILE: "Raise `ulimit -n` for this process. The data is not corrupt",
    errno.ENFILE: "Too many files are open on this machine: raise fs.file-max with sysctl. The data is not corrupt",
    **dict.fromkeys(FULL_ERRNOS, _FULL),
    errno.EIO: "The disk reports I/O errors: see `dmesg`. Retry before you replace anything",
}


def remedy_for(failure: BaseException | None) -> str:
    """The advice for an OSError or MemoryError, also if it is the cause of `failure`; empty for other errors."""
    while failure is not None:
        if isinstance(failure, MemoryError):
            return _MEMORY
        if isinstance(failure, OSError) and failure.strerror == CANNOT_MAP:
            return _OTHER_VOLUME
        if isinstance(failure, OSError) and (remedy := _REMEDIES.get(failure.errno or 0)):
            return remedy
        failure = failure.__cause__
    return ""
