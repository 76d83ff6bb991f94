"""Keeps HashKV of the last compacted revisions, computed before the compaction deleted anything.

A compaction removes data from which HashKV of its revision is computed. A tool that queries one member before it and
another one after it would see a difference where there is none. So each member hashes that revision first, and keeps
the hashes of the last KEPT compactions until a restart, as etcd does.
"""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from raftkv.state.mvcc.hashkv import HashResult
    from raftkv.state.mvcc.store import Store
    from raftkv.steps import Steps
    from raftkv.storage.backend.backend import Backend
    from raftkv.storage.backend.handles import ReadTxn

KEPT: Final = 10
MAX_SUPERSEDED: Final = 3
"""If compactions come faster than the store can be hashed, later ones skip the hash, so that data is deleted at all."""


class _Superseded(Exception):
    """A newer compaction, or an installed snapshot, has made the hash obsolete."""


class CompactionHashes:
    def __init__(self, backend: Backend, store: Store) -> None:
        self._backend = backend
        self._store = store
        self._results: dict[int, HashResult] = {}
        """Compacted revision -> its hash, the newest at the end."""

    def find(self, revision: int) -> HashResult | None:
        """The kept hash of that revision, or None. 0 means the current revision, which has none."""
        return self._results.get(revision) if revision > 0 else None

    @property
    def newest(self) -> HashResult | None:
        return self._results[max(self._results)] if self._results else None

    def awaits(self, revision: int) -> bool:
        """Whether `find` will know it when the compaction has finished."""
        unhashed = self._store.compaction.unhashed
        return unhashed is not None and unhashed[1] == revision

    def steps(self) -> Steps[None]:
        """When these finish, the hash is known or was skipped, and old revisions may be deleted."""
        for _ in range(MAX_SUPERSEDED + 1):
            unhashed = self._store.compaction.unhashed
            if unhashed is None:
                return
            compacted, revision = unhashed
            with suppress(_Superseded):
                hashing = self._store.hash_kv(partial(self._read, unhashed), revision, compacted=compacted)
                self._results[revision] = yield from hashing
                if len(self._results) > KEPT:
                    del self._results[min(self._results)]
                break
        self._store.compaction.unhashed = None

    def _read(self, unhashed: tuple[int, int]) -> ReadTxn:
        """Each step may read the newest state: only a compaction removes old revisions, and it waits for the hash."""
        if self._store.compaction.unhashed != unhashed:
            raise _Superseded
        return self._backend.read()
