"""The store's in-memory state: its tables, its revisions, and the counters of its keys.

Scans, writers, hashes and compaction all work on one StoreState; everything else is in the tables. `Store` (store.py)
is a StoreState with the operations that the rest of raftkv calls.
"""

from __future__ import annotations

from typing import Final

from raftkv.state.mvcc.blocks import TARGET_ENTRIES, Blocks
from raftkv.state.mvcc.errors import CompactedError, FutureRevisionError
from raftkv.state.mvcc.list_counts import ListCounts
from raftkv.state.mvcc.prefix_quotas import PrefixQuota, PrefixQuotas
from raftkv.state.mvcc.range_cache import RangeCache
from raftkv.storage.backend.schema import Tables

FIRST_REVISION: Final = 1
"""The revision of an empty store."""
NEVER: Final = -1
"""The compact revision of a store that was never compacted."""


class StoreState:
    """The store as of the newest write, committed or not."""

    __slots__ = (
        "blocks",
        "compacted_revision",
        "compress",
        "current_revision",
        "deletes",
        "deletions",
        "follows_36",
        "is_history_expendable",
        "jump_due_after",
        "list_counts",
        "lost_before",
        "puts",
        "quotas",
        "range_cache",
        "ranges",
        "tables",
        "transactions",
    )

    def __init__(
        self, tables: Tables, *, block_entries: int = TARGET_ENTRIES, compress: bool = True, cache_bytes: int = 0
    ) -> None:
        """`cache_bytes`: memory for the range cache."""
        self.tables = tables
        self.current_revision = FIRST_REVISION
        """Main revision of the newest change. Never decreases, and survives restart and compaction."""
        self.compacted_revision = NEVER
        """The oldest revision that can be read. Never decreases. Compaction deletes older ones later."""
        self.lost_before = 0
        """See `Meta.LOST_BEFORE`."""
        self.jump_due_after: int | None = None
        """The store must not be served before an entry after this one has made its revision jump (jump.py)."""
        self.is_history_expendable = False
        """See `Meta.EXPENDABLE_HISTORY`."""
        self.blocks = Blocks(tables, block_entries)
        self.range_cache = RangeCache(cache_bytes)
        self.list_counts = ListCounts()
        self.compress = compress
        """Whether large values that are written from now on are compressed. Both forms can be read."""
        self.follows_36 = False
        """Behave like etcd 3.6 where 3.7 differs. Members compare the results of entries, so all of them change at the
        same entry: the one that raises the cluster's version."""
        self.quotas: PrefixQuotas | None = None
        """None unless a prefix has a quota."""
        # Counters since the start, for metrics.
        self.puts = 0
        self.deletes = 0
        """Deleted keys."""
        self.deletions = 0
        """Delete operations, whether or not they found a key."""
        self.ranges = 0
        self.transactions = 0
        """Transactions with more than one operation. Counted by the code that runs them."""

    @property
    def live_keys(self) -> int:
        """Keys that are not tombstones."""
        return self.blocks.total()

    @property
    def all_quotas(self) -> list[PrefixQuota]:
        """Sorted by prefix."""
        return [] if self.quotas is None else self.quotas.all

    def check_readable(self, revision: int) -> None:
        """Raises CompactedError or FutureRevisionError; 0 and below mean the current revision."""
        if revision > self.current_revision:
            raise FutureRevisionError(revision, self.current_revision)
        if 0 < revision < self.compacted_revision:
            raise CompactedError(revision, self.compacted_revision)
