"""A snapshot file: the database, followed by its SHA-256."""

from __future__ import annotations

import os
from typing import Final, Self

from raftkv.client._errors import EtcdError
from raftkv.rpc.codes import Code

HASH_BYTES: Final = 32


class SnapshotFile:
    """Written to `path`.part, and renamed when it is complete."""

    def __init__(self, path: str | os.PathLike[str]) -> None:
        # Imported here: they are slow to load, and most programs never save a snapshot.
        import hashlib
        from pathlib import Path

        from raftkv.system.part_file import open_part

        self._path: Final = Path(path)
        self._part: Final = self._path.with_name(f"{self._path.name}.part")
        self._file: Final = os.fdopen(open_part(self._part), "wb")
        self._is_complete = False
        self._hash: Final = hashlib.sha256()
        self._tail = b""
        """The last bytes, which may be the hash."""

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_exception: object) -> None:
        if not self._is_complete:  # otherwise the name may already belong to the next snapshot
            self._part.unlink(missing_ok=True)
        self._file.close()  # last: on a full disk it raises OSError

    def write(self, chunk: bytes) -> None:
        self._file.write(chunk)
        held = self._tail + chunk
        self._hash.update(held[:-HASH_BYTES])
        self._tail = held[-HASH_BYTES:]

    def finish(self) -> int:
        """The size in bytes. Raises EtcdError if the content does not match its hash."""
        if self._hash.digest() != self._tail:
            raise EtcdError("snapshot is truncated or corrupt: checksum mismatch", Code.DATA_LOSS)
        self._file.flush()
        os.fsync(self._file.fileno())
        size = self._file.tell()
        self._part.replace(self._path)
        self._is_complete = True
        return size
