"""Verifies all records and pages of the open store in short steps, between which it may be written.

A pin would keep LMDB from reusing pages for as long as a slow pass takes. So each step reads the newest state, and
writes behind the scrub's position update its sum (`Table.account`). At the end of a table that sum must be the digest.

Records can be intact in pages that are not: a wrong flag or free list entry does harm only at a later write. So the
pages are walked too, in the last checkpoint, which is pinned anyway. After a new checkpoint the walk continues there.
"""

from __future__ import annotations

import errno
from typing import TYPE_CHECKING, Final

import lmdb

from raftkv.storage.backend.checksums import Mismatch, describe, outdated, sum_records
from raftkv.storage.backend.errors import REBUILD, CorruptionError
from raftkv.storage.backend.header import HEADER_TABLE, disk_name
from raftkv.storage.backend.integrity.check import table_tree
from raftkv.storage.backend.integrity.pages import START, PageWalk
from raftkv.storage.backend.lmdb_file import DATA_NAME, DUPSORT, MetaPages, Tree
from raftkv.storage.backend.table import CORRUPTION, History, Record, Table

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from raftkv.storage.backend.backend import Backend
    from raftkv.storage.backend.handles import Cursor, ReadTxn

RECORD_BYTES: Final = 512
"""Verifying a record takes about as long as reading this many bytes."""
NODE_BYTES: Final = 128
"""The same for its place in a page, and for a page of the free list."""


class Scrub:
    """One pass over the store. There may be only one at a time; `close` it if it is not done."""

    def __init__(self, backend: Backend, names: Sequence[str] | None = None) -> None:
        """`names`: verify only the records of these tables."""
        self._backend = backend
        self._names = list(backend.tables._fields if names is None else names)
        self._pages = PageScrub(backend) if names is None else None
        self.records = 0

    @property
    def is_done(self) -> bool:
        return not self._names and (self._pages is None or self._pages.is_done)

    def step(self, max_bytes: int) -> int:
        """Verifies the next records or pages, and returns their cost in bytes. Raises CorruptionError, OSError.

        Not while `Backend.is_held`. If the store was replaced, the current table starts over."""
        assert not self._backend.is_held, "the digests include writes that readers do not see"
        if self._pages is not None and not self._names:
            return self._pages.step(max_bytes)
        table: Table = getattr(self._backend.tables, self._names[0])
        if table.scrubbed_to is None:
            if table.name == "meta":
                self._backend.verify_header()
            table.scrubbed_to, table.scrubbed_digest = (b"", b""), 0
        try:
            return self._verify(table, self._backend.read(), table.scrubbed_to, max_bytes)
        except (*CORRUPTION, lmdb.BadValsizeError) as error:  # the keys that it looks up come from the file
            raise table.corrupt(error) from error

    def close(self) -> None:
        for table in self._backend.tables:
            table.scrubbed_to = None

    def _verify(self, table: Table, txn: ReadTxn, start: Record, max_bytes: int) -> int:
        cursor, lookup = txn.cursor(table.db), txn.cursor(table.db)
        has_duplicates = isinstance(table, History)
        before = b""
        records: list[Record] = []
        resume, cost = None, 0
        if _seek(cursor, *start):
            if lookup.set_range(cursor.key()) and lookup.prev():
                before = lookup.key()
            for key, raw in cursor.iternext():
                if cost >= max_bytes:
                    resume = (key, raw if has_duplicates else b"")
                    break
                # A cursor does not use the keys in branch pages, but every lookup does.
                if not (lookup.set_key_dup(key, raw) if has_duplicates else lookup.set_key(key)):
                    raise Mismatch(f"the record {describe(key)} cannot be found by its key")
                records.append((key, raw))
                cost += RECORD_BYTES + len(raw)
        if resume is not None and resume <= start:
            raise Mismatch(f"the records after {describe(start[0])} are out of order")
        table.scrubbed_digest += sum_records(table.name, records, before)
        table.scrubbed_to = resume
        self.records += len(records)
        if resume is None:
            if table.scrubbed_digest != table.digest:
                raise outdated()
            del self._names[0]
        return cost


class PageScrub:
    """Finds what `check_store` finds in the pages. A wrong count, or a page that is referred to twice, is found only if
    no checkpoint comes between the steps that see its parts."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._metas: MetaPages | None = None
        self._costs: Iterator[int] = iter(())
        self._names = [HEADER_TABLE, *(disk_name(name) for name in backend.tables._fields)]
        self._position = START
        """In the first of these tables, or after the last one in the free list."""
        self.is_done = False

    def step(self, max_bytes: int) -> int:
        fd, metas = self._backend.checkpoint_pages()
        if metas is not self._metas:
            self._metas, self._costs = metas, self._walk(PageWalk(fd, metas.newest), metas)
        total = 0
        for cost in self._costs:
            if (total := total + cost) >= max_bytes:
                return total
        self.is_done = True
        return total

    def _walk(self, walk: PageWalk, metas: MetaPages) -> Iterator[int]:
        part = "the list of tables"
        try:
            trees = walk.tables(metas.main_tree)
            while self._names:
                part = f"table {self._names[0].decode()}"
                yield from self._advance(walk, _table_runs(walk, table_tree(trees, self._names[0]), self._position))
                del self._names[0]
                self._position = START
            part = "the free list"
            yield from self._advance(walk, walk.free_runs(metas.free_tree, self._position))
        except (Mismatch, OSError) as found:
            self._metas = None  # this walk has ended, but the pass has not
            if isinstance(found, OSError) and found.errno != errno.EIO:
                raise
            error = CorruptionError(self._backend.directory / DATA_NAME, f"{part}: {found}", REBUILD)
            self._backend.report_corruption(error)
            raise error from found

    def _advance(self, walk: PageWalk, runs: Iterator[tuple[Record, int]]) -> Iterator[int]:
        """Moves the position past each run, and yields its cost. After a checkpoint the walk repeats the run at the
        position. That run is not charged again, or a step could end without progress."""
        before_bytes = walk.read_bytes
        for position, count in runs:
            read_bytes, before_bytes = walk.read_bytes - before_bytes, walk.read_bytes
            if position > self._position:
                self._position = position
                yield read_bytes + count * NODE_BYTES


def _table_runs(walk: PageWalk, tree: Tree, start: Record) -> Iterator[tuple[Record, int]]:
    """The last position and the number of records of each run."""
    for run in filter(None, walk.records(tree, start, reads_large=False)):
        key, value = run[-1]
        yield (key, value if tree.flags & DUPSORT else b""), len(run)


def _seek(cursor: Cursor, key: bytes, duplicate: bytes) -> bool:
    """Moves to the first record that is not before this one. False if there is none."""
    if not duplicate:
        return cursor.set_range(key)
    if cursor.set_range_dup(key, duplicate):
        return True
    return cursor.set_range(key) and (cursor.key() != key or cursor.next_nodup())
