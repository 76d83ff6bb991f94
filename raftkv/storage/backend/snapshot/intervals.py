"""Counts the pages that hold an interval of keys. Writing to all those keys copies no others.

The number of keys says little about that: a page may hold two or a hundred, and a key with many revisions has a tree of
its own in `history`.
"""

from __future__ import annotations

from functools import cached_property
from typing import TYPE_CHECKING, Final, NamedTuple

from raftkv.storage.backend.checksums import END
from raftkv.storage.backend.lmdb_file import NODE, TREE
from raftkv.storage.backend.schema import SHORT_KEY_PREFIX_BYTES

if TYPE_CHECKING:
    from raftkv.storage.backend.handles import ReadTxn
    from raftkv.storage.backend.lmdb_file import MetaPages
    from raftkv.storage.backend.schema import Tables
    from raftkv.storage.backend.snapshot.changes import Pages

_NESTED_TREE_BYTES: Final = NODE.size + TREE.size
"""The least that a key with a tree of its own takes in a leaf."""


class IntervalPages(NamedTuple):
    current: int
    history: int
    """A nested tree counts as at least one."""
    others: int
    """All pages of the tables in which the same keys are not adjacent, and of the block counters."""


class Intervals:
    """The newest commit. Valid until the next one. Raises CorruptionError and OSError."""

    def __init__(self, pages: Pages, metas: MetaPages, tables: Tables, txn: ReadTxn) -> None:
        self._pages = pages
        trees = pages.tables(metas.main_tree)
        self._current, self._history = trees[b"current"], trees[b"history"]
        self._max_nested_per_leaf = metas.newest.page_size // _NESTED_TREE_BYTES
        self._history_pages = tables.history.pages(txn)
        self._other_pages = sum(each.pages(txn) for each in (tables.current_ext, tables.lease_keys, tables.blocks))

    def pages(self, first: bytes, last: bytes | None) -> IntervalPages:
        """Of the user keys from `first` to `last`. None: to the end."""
        first = first[:SHORT_KEY_PREFIX_BYTES]  # the tables order long keys only by their start
        if last is None or len(last) > SHORT_KEY_PREFIX_BYTES:
            last = (last or b"")[:SHORT_KEY_PREFIX_BYTES] + END
        history = self._pages.count(self._history, first, last)
        history += min(self._nested_pages, history * self._max_nested_per_leaf)
        return IntervalPages(self._pages.count(self._current, first, last), history, self._other_pages)

    @cached_property
    def _nested_pages(self) -> int:
        return max(self._history_pages - self._pages.count(self._history, b"", END), 0)
