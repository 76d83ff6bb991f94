"""Errors of the write-ahead log.

    WalError
    ├── WalMissingError      the directory has no WAL
    ├── WalExistsError       the directory already has a WAL
    ├── WalCorruptError      bytes that were on disk have changed or are missing
    │   └── WalFormatError   the bytes are intact, but a newer release wrote them
    ├── WalMetadataError     a segment belongs to another member or cluster
    └── WalIoError           a read, write or sync failed
        └── WalFullError     the disk is full, or a quota or the file size limit is reached

After a WalIoError from `sync`, the WAL accepts no more writes in this process. When fdatasync fails, the kernel may
drop the unwritten pages and report success the next time, so a retry proves nothing. The member must stop. On restart
it rewrites everything that no successful sync has covered.
"""

from __future__ import annotations

from pathlib import Path

from raftkv.system.remedies import FULL_ERRNOS


class WalError(Exception):
    """Base of all errors of this package."""


class WalMissingError(WalError):
    """The directory has no WAL segment."""


class WalExistsError(WalError):
    """`Wal.create` found a WAL segment. A new WAL would be mixed with the old one."""


class WalMetadataError(WalError):
    """A segment has other metadata (member id and cluster id) than those before it."""


class WalCorruptError(WalError):
    """Bytes that were on disk are corrupt or missing. The WAL is rejected as a whole, not repaired by guessing.

    `file` and `offset` locate the corruption.
    """

    def __init__(self, file: Path, offset: int, reason: str) -> None:
        super().__init__(f"write-ahead log is corrupt: {file} at offset {offset}: {reason}")
        self.file = file
        self.offset = offset
        self.reason = reason


class WalFormatError(WalCorruptError):
    """A frame has a valid checksum, but a version or a record type that this release does not know."""


class WalIoError(WalError):
    """A read, write or sync failed."""


class WalFullError(WalIoError):
    """There is no space: ENOSPC, EDQUOT or EFBIG."""


def is_no_space(error: OSError) -> bool:
    return error.errno in FULL_ERRNOS


def from_os_error(error: OSError, action: str) -> WalIoError:
    """`action`: the operation that failed, such as "opening the WAL in DIRECTORY"."""
    kind = WalFullError if is_no_space(error) else WalIoError
    return kind(f"write-ahead log: {action}: {error}")
