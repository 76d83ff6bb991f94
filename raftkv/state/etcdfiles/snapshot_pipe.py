"""The format in which the child process sends a snapshot, and its parser.

LMDB transaction id u64 | size of the file u64 | the file | its SHA-256
"""

from __future__ import annotations

import hashlib
from struct import Struct
from typing import Final

from raftkv.storage.backend.errors import BackendError

NUMBER: Final = Struct("<Q")
_DIGEST_BYTES: Final = hashlib.sha256().digest_size


class SnapshotPipeParser:
    """Parses the output of the child process incrementally."""

    __slots__ = ("_buffer", "_returned_bytes", "size_bytes", "txn_id")

    def __init__(self) -> None:
        self._buffer = bytearray()
        self._returned_bytes = 0
        self.txn_id = -1
        """LMDB transaction id of the snapshot; -1: not known yet."""
        self.size_bytes = -1
        """Size of the file; -1: not known yet."""

    def add(self, chunk: bytes) -> bytes:
        """Returns the bytes that `chunk` adds to the file, without the checksum."""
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
        """The SHA-256, after EOF. Raises BackendError if the output was truncated."""
        if self._returned_bytes != self.size_bytes or len(self._buffer) != _DIGEST_BYTES:
            raise BackendError(f"the snapshot ended after {self._returned_bytes:,} of {self.size_bytes:,} bytes")
        return bytes(self._buffer)
