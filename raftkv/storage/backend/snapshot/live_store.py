"""Reads the store of a running member from another process, while the member keeps writing.

The member must have pinned a snapshot first (`Backend.begin_snapshot`), and must keep the pin. LMDB then keeps all
pages of that snapshot and of every later one. Without the pin, this process would read pages that are overwritten.
"""

from __future__ import annotations

import os
from pathlib import Path
from typing import TYPE_CHECKING

from raftkv.steps import run_to_end
from raftkv.storage.backend.caching import fits_in_memory, prefetch
from raftkv.storage.backend.environment import OpenTables, lmdb_errors, open_file
from raftkv.storage.backend.errors import BackendError

if TYPE_CHECKING:
    from raftkv.storage.backend.handles import ReadTxn, ViewTxn

_TRIES = 1000
"""A commit can interleave with the steps of opening, but not this many times in a row."""
_GROWTH_BYTES = 1 << 30
"""How much the file may grow while it is opened. This is only address space."""


class LiveStore:
    """The newest snapshot. Close it, or exit the process."""

    __slots__ = ("_env", "tables", "txn", "txn_id", "views")

    def __init__(self, fd: int) -> None:
        """`fd`: a descriptor of the data file, which may have been replaced since. Raises CorruptionError, OSError,
        BackendError."""
        path = Path(f"/proc/self/fd/{fd}")
        size_bytes = os.fstat(fd).st_size
        # Readahead would leave large folios to the member. It is only for a store that cannot stay cached anyway.
        self._env = open_file(path, size_bytes + _GROWTH_BYTES, readahead=not fits_in_memory(size_bytes))
        run_to_end(prefetch(fd, size_bytes))
        with lmdb_errors(path):
            opened = OpenTables(self._env, path)
            self.tables = opened.tables
            self.txn, self.views = self._begin()
            """Both read the same snapshot. Values of `txn` are bytes. Those of `views` are memoryviews: getting their
            length reads nothing."""
            self.txn_id = self.txn.id()
            opened.load_digests(self.txn)  # the member may have committed since the tables were opened

    def _begin(self) -> tuple[ReadTxn, ViewTxn]:
        for _ in range(_TRIES):
            txn, views = self._env.begin(), self._env.begin(buffers=True)
            # A meta page is overwritten by the second commit after its own. If there has been no commit since, the
            # transactions have read an intact one.
            if txn.id() == views.id() == self._env.info()["last_txnid"]:
                return txn, views
            txn.abort()
            views.abort()
        raise BackendError("the store changes too fast to be read")

    def close(self) -> None:
        self.txn.abort()
        self.views.abort()
        self._env.close()
