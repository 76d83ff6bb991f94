"""Errors of the write-ahead log.

    WalError
    ├── WalMissingError      the directory has no log
    ├── WalExistsError       the directory already has a log
    ├── WalCorruptError      bytes that were on disk have changed or are missing
    ├── WalMetadataError     the log belongs to another member or cluster
    └── WalIoError           a read, write or sync failed
        └── WalFullError     the disk, the quota or the file size limit is full

After a WalIoError from `sync`, the log accepts no more writes in this process. When fdatasync fails, the kernel may
drop the unwritten pages and report success the next time, so trying again proves nothing. The member must stop. Its
next start writes everything again that no successful sync has covered.
"""

from __future__ import annotations

import errno
from pathlib import Path
from typing import Final

_NO_SPACE: Final = frozenset({errno.ENOSPC, errno.EDQUOT, errno.EFBIG})


class WalError(Exception):
    """Base of all errors of this package."""


class WalMissingError(WalError):
    """The directory has no log segment."""


class WalExistsError(WalError):
    """`Wal.create` found a log segment. A new log would be mixed with the old one."""


class WalMetadataError(WalError):
    """The log has other metadata (member id and cluster id) than the caller expects."""


class WalCorruptError(WalError):
    """Bytes that were on disk are damaged or missing. The log is refused as a whole, not repaired by guessing.

    `file` and `offset` say where the damage begins.
    """

    def __init__(self, file: Path, offset: int, reason: str) -> None:
        super().__init__(f"write-ahead log is corrupt: {file} at offset {offset}: {reason}")
        self.file = file
        self.offset = offset
        self.reason = reason


class WalIoError(WalError):
    """A read, write or sync failed."""


class WalFullError(WalIoError):
    """There is no space: ENOSPC, EDQUOT or EFBIG."""


def is_no_space(error: OSError) -> bool:
    return error.errno in _NO_SPACE


def from_os_error(error: OSError, action: str) -> WalIoError:
    """`action`: what failed, such as "opening the log in DIRECTORY"."""
    kind = WalFullError if is_no_space(error) else WalIoError
    return kind(f"write-ahead log: {action}: {error}")
