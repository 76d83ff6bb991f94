"""raftkv.storage.wal: the write-ahead log on disk.

`wal` writes it, `reader` reads it back and distinguishes torn writes from corruption, `records` has the format, and
`files` creates and removes the segment files.
"""

from raftkv.storage.wal.errors import (
    WalCorruptError,
    WalError,
    WalExistsError,
    WalFormatError,
    WalFullError,
    WalIoError,
    WalMetadataError,
    WalMissingError,
)
from raftkv.storage.wal.files import wal_files
from raftkv.storage.wal.kernel_sync import UNSUPPORTED, KernelSync
from raftkv.storage.wal.reader import SegmentReport, TornTail, WalContents, salvage_metadata, verify
from raftkv.storage.wal.records import ORIGIN, LogPosition
from raftkv.storage.wal.wal import SEGMENT_BYTES, SyncResult, Wal

__all__ = [
    "ORIGIN",
    "SEGMENT_BYTES",
    "UNSUPPORTED",
    "KernelSync",
    "LogPosition",
    "SegmentReport",
    "SyncResult",
    "TornTail",
    "Wal",
    "WalContents",
    "WalCorruptError",
    "WalError",
    "WalExistsError",
    "WalFormatError",
    "WalFullError",
    "WalIoError",
    "WalMetadataError",
    "WalMissingError",
    "salvage_metadata",
    "verify",
    "wal_files",
]
