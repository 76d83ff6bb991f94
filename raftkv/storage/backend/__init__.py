"""The store on disk: LMDB, its tables, and durability by checkpoints. It opens only the current format.

Read in this order:

    schema.py         every table, and the layout of its keys and values
    table.py          access to records; checked_table.py verifies the checksums of checksums.py and header.py
    backend.py        the open store: transactions, checkpoints, snapshots
    pins.py           read transactions that outlive the next commit
    durability/       checkpoints and crash recovery
    integrity/        verifies and reads a store at rest, of any format; scrub.py verifies the open one
    space/            disk space, reserved before it is needed
    snapshot/         snapshots (sending, receiving, files) and defragmentation
    environment.py    LMDB's settings; lmdb_file.py is its file format, handles.py the names of its types
"""

from __future__ import annotations

from raftkv.storage.backend.backend import Backend
from raftkv.storage.backend.durability.datadir import install
from raftkv.storage.backend.durability.store_checkpoint import Checkpoint
from raftkv.storage.backend.errors import (
    BackendError,
    CorruptionError,
    LimitError,
    LockedError,
    NoSpaceError,
    PinsOpenError,
    SchemaError,
    TooManyPinsError,
)
from raftkv.storage.backend.handles import ReadTxn, WriteTxn
from raftkv.storage.backend.integrity.last_commit import forget_commits, last_applied
from raftkv.storage.backend.pins import ReadPin
from raftkv.storage.backend.schema import SCHEMA_VERSION, Meta, Tables
from raftkv.storage.backend.snapshot.defragmentation import Defragmentation
from raftkv.storage.backend.snapshot.reader import SnapshotReader
from raftkv.storage.backend.snapshot.received import Expected, ReceivedSnapshot, resolve_received
from raftkv.storage.backend.table import Table

__all__ = [
    "SCHEMA_VERSION",
    "Backend",
    "BackendError",
    "Checkpoint",
    "CorruptionError",
    "Defragmentation",
    "Expected",
    "LimitError",
    "LockedError",
    "Meta",
    "NoSpaceError",
    "PinsOpenError",
    "ReadPin",
    "ReadTxn",
    "ReceivedSnapshot",
    "SchemaError",
    "SnapshotReader",
    "Table",
    "Tables",
    "TooManyPinsError",
    "WriteTxn",
    "forget_commits",
    "install",
    "last_applied",
    "resolve_received",
]
