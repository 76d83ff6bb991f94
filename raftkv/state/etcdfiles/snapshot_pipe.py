"""The format in which the child process sends a snapshot, and its parser.

number of LMDB's snapshot u64 | size of the file u64 | the file | its SHA-256
"""

from __future__ import annotations

import hashlib
from struct import Struct
from typing import Final

from raftkv.storage.backend.errors import BackendError

NUMBER: Final = Struct("<Q")
_DIGEST_BYTES: Final = hashlib.sha256().digest_size


class SnapshotPipeParser:
    """Takes apart what comes through the pipe."""

    __slots__ = ("_buffer", "_returned_bytes", "size_bytes", "txn_id")

    def __init__(self) -> None:
        self._buffer = bytearray()
        self._returned_bytes = 0
        self.txn_id = -1
        """Number of LMDB's snapshot; -1: not known yet."""
        self.size_bytes = -1
        """Of the file; -1: not known yet."""

    def add(self, chunk: bytes) -> bytes:
        """Returns what `chunk` adds to the file, without the checksum."""
        buffer = self._buffer
        buffer += chunk
        if self.size_bytes < 0:
            if len(buffer) >= NUMBER.size:
                (self.txn_id,) = NUMBER.unpack_from(buffer)
            if len(buffer) < 2 * NUMBER.size:
                return b""
            (self.size_bytes,) = NUMBER.unpack_from(buffer, NUMBER.size)
            del buffer[: 2 * NUMBER.size]
        ready = bytes(buffer[: self.size_bytes - self._returned_bytes])
        del buffer[: len(ready)]
        self._returned_bytes += len(ready)
        return ready

    def digest(self) -> bytes:
        """The SHA-256, after the end of the pipe. Raises BackendError if that came too early."""
        if self._returned_bytes != self.size_bytes or len(self._buffer) != _DIGEST_BYTES:
            raise BackendError(f"the snapshot ended after {self._returned_bytes:,} of {self.size_bytes:,} bytes")
        return bytes(self._buffer)
