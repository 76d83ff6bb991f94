"""Errors of the backend. Each message names the file, what was found, and what to do.

On the hot path `lmdb.Error` is only wrapped if it means corruption. Any other is a bug in raftkv.
"""

from __future__ import annotations

from pathlib import Path
from typing import Final

REBUILD: Final = "rebuild this member from a peer with `raftkv rebuild`, or restore a snapshot if it is the only member"
"""The remedy for corrupt data: this member cannot reconstruct it, but its peers have it."""


class BackendError(Exception):
    """Base of all errors that the backend raises itself."""


class SchemaError(BackendError, ValueError):
    """A key or value does not have the layout of its table. If it was read from the file, that is corrupt."""


class PackError(SchemaError):
    """A caller passed a value that no table can hold. The file is intact, so a repair would not help."""


class NoSpaceError(BackendError):
    """The disk, or the map, has no space for the growth. Nothing was changed.

    Reads still work, and so do commits within what was reserved before.
    """


class LimitError(BackendError):
    """A limit of the system prevents the store from being opened. The data is intact.

    `remedy`: what an operator can do.
    """

    def __init__(self, reason: str, remedy: str) -> None:
        super().__init__(f"{reason}; {remedy}")
        self.reason = reason
        self.remedy = remedy


class TooManyPinsError(BackendError):
    """All reader slots are in use, or the store is about to be replaced. Retry later."""


class PinsOpenError(BackendError):
    """The store cannot be replaced while snapshots of it are pinned. Nothing was changed; retry when they are
    closed."""


class LockedError(BackendError):
    """Another process, or another Backend of this process, uses the data directory."""


class OldFormatError(BackendError):
    """The store is intact, but `raftkv.storage.upgrade` must convert it first."""


class CorruptionError(BackendError):
    """A file is corrupt. The backend does not repair it, because guessing could invent or lose data.

    `path`: the file. `found`: what is wrong. `remedy`: what an operator can do.
    """

    def __init__(self, path: Path, found: str, remedy: str) -> None:
        super().__init__(f"{path}: {found}; {remedy}")
        self.path = path
        self.found = found
        self.remedy = remedy


class NewerFormatError(CorruptionError):
    """The file is intact, but a newer release wrote it. So it must not be repaired."""

    def __init__(self, path: Path, found: str) -> None:
        super().__init__(path, found, "start the raftkv version that wrote it")
