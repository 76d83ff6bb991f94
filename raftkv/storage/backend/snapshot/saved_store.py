"""Reads the store in a snapshot, or in a copy of a data file. Changes nothing, and takes no lock.

LMDB trusts its pages: a corrupt one can kill the process. So verify a file by its checksum first (snapshot_file.py).
For a file without one, `check_by_reading` lets a child process read it all.
"""

from __future__ import annotations

import signal
from pathlib import Path
from typing import Final, Self

import google_crc32c
import lmdb

from raftkv.storage.backend.environment import OpenTables, from_lmdb, open_file
from raftkv.storage.backend.errors import CorruptionError
from raftkv.storage.backend.handles import ReadTxn
from raftkv.storage.backend.schema import Tables
from raftkv.storage.backend.snapshot.child_process import KilledBySignal, run_in_child
from raftkv.storage.backend.snapshot.snapshot_file import TAKE_ANOTHER, open_snapshot

_SIGNALS_OF_CORRUPTION: Final = frozenset({signal.SIGSEGV, signal.SIGBUS, signal.SIGABRT, signal.SIGFPE})
"""Signals that kill a process when a corrupt page number points outside the file."""


class SavedStore:
    """An open file; `txn` reads it. Close it, or use it in a `with`."""

    __slots__ = ("_env", "_path", "tables", "txn")

    txn: ReadTxn
    tables: Tables

    def __init__(self, path: Path) -> None:
        """Raises CorruptionError unless it is a complete store that this raftkv supports, OSError."""
        self._path = path
        self._env = open_file(path, open_snapshot(path).size_bytes)
        try:
            self.tables = OpenTables(self._env, path).tables
            self.txn = self._env.begin()
        except lmdb.Error as error:
            self._env.close()
            raise from_lmdb(error, path) from error
        except BaseException:
            self._env.close()
            raise

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_exception: object) -> None:
        self.close()

    def close(self) -> None:
        self.txn.abort()
        self._env.close()

    def crc(self) -> int:
        """CRC-32 Castagnoli over all tables in the order of their names: name, then keys and values. Reads everything.

        etcd's tools hash their own format in the same way. The same file always gives the same number.
        Snapshots of two members in the same state differ, because a store holds its member's id. Raises
        CorruptionError.
        """
        crc = 0
        extend = google_crc32c.extend
        try:
            for table in sorted(filter(None, self.tables), key=lambda each: each.name):
                crc = extend(crc, table.name.encode("ascii"))
                for key, value in table.items(self.txn):
                    crc = extend(extend(crc, key), value)
        except lmdb.Error as error:
            raise from_lmdb(error, self._path) from error
        return int(crc)


def read_through(path: str) -> None:
    """Runs in the child. Reads every page in use; a corrupt one may kill the process."""
    with SavedStore(Path(path)) as store:
        store.crc()


def check_by_reading(path: Path) -> None:
    """For a file without a checksum: raises CorruptionError if it cannot be read to its end, OSError.

    A child process does it, because a corrupt page can kill the process that reads it. No error means that the store
    can be read, not that the values are right: without a checksum that cannot be known.
    """
    try:
        run_in_child(f"reading {path}", read_through, str(path))
    except KilledBySignal as end:
        if end.signal_number not in _SIGNALS_OF_CORRUPTION:
            raise  # an operator killed it, or there was too little memory
        raise CorruptionError(
            path, f"corrupt: reading it crashed with signal {end.signal_number}", TAKE_ANOTHER
        ) from end
    except CorruptionError as error:
        raise CorruptionError(path, f"corrupt: reading it failed ({error.found})", TAKE_ANOTHER) from error
