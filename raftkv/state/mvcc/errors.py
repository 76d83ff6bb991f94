"""Errors with which the store rejects a request.

    MvccError
    ├── CompactedError          the revision is below the compact revision
    ├── FutureRevisionError     the revision does not exist yet
    └── KeyNotFoundError        ignore_value or ignore_lease for a key that does not exist

All three are client errors, so every member raises the same one for the same log entry. A corrupt file is different: it
raises `raftkv.storage.backend.errors.SchemaError`.
"""

from __future__ import annotations


class MvccError(Exception):
    """Base of these rejections."""


class CompactedError(MvccError):
    """`revision` can no longer be read; `compacted` is the oldest that can."""

    def __init__(self, revision: int, compacted: int) -> None:
        super().__init__(f"revision {revision} is compacted, {compacted} is the oldest that can be read")


class FutureRevisionError(MvccError):
    """`revision` is above `current`, the newest revision."""

    def __init__(self, revision: int, current: int) -> None:
        super().__init__(f"revision {revision} is in the future, {current} is the newest")


class KeyNotFoundError(MvccError):
    """A put that keeps the value or the lease of a key needs that key."""
