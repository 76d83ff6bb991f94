"""The file of a snapshot: the database, followed by its SHA-256."""

from __future__ import annotations

import hashlib
import os
from pathlib import Path
from typing import Final, Self

from raftkv.client._errors import EtcdError
from raftkv.rpc.codes import Code
from raftkv.system.part_file import open_part

HASH_BYTES: Final = 32


class SnapshotFile:
    """Written under another name beside `path`, and renamed when it is complete."""

    def __init__(self, path: str | os.PathLike[str]) -> None:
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
        if not self._is_complete:  # else the name may belong to the next snapshot by now
            self._part.unlink(missing_ok=True)
        self._file.close()  # last: on a full disk it raises OSError

    def write(self, piece: bytes) -> None:
        self._file.write(piece)
        held = self._tail + piece
        self._hash.update(held[:-HASH_BYTES])
        self._tail = held[-HASH_BYTES:]

    def finish(self) -> int:
        """The size in bytes. Raises EtcdError if the content does not fit its hash."""
        if self._hash.digest() != self._tail:
            raise EtcdError("the snapshot arrived incomplete or damaged: its hash does not fit", Code.DATA_LOSS)
        self._file.flush()
        os.fsync(self._file.fileno())
        size = self._file.tell()
        self._part.replace(self._path)
        self._is_complete = True
        return size
