"""Verifies all records of the open store in short steps, between which it may be written.

A pin would keep LMDB from reusing pages for as long as a slow pass takes. So each step reads the newest state, and
writes behind the scrub's position update its sum (`Table.account`). At the end of a table that sum must be the digest.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import lmdb

from raftkv.storage.backend.checksums import Mismatch, describe, sum_records
from raftkv.storage.backend.table import CORRUPTION, History, Record, Table

if TYPE_CHECKING:
    from collections.abc import Sequence

    from raftkv.storage.backend.backend import Backend
    from raftkv.storage.backend.handles import Cursor, ReadTxn

RECORD_BYTES: Final = 512
"""Verifying a record takes about as long as reading this many bytes."""


class Scrub:
    """One pass over a store with checksums. There may be only one at a time; `close` it if it is not done."""

    def __init__(self, backend: Backend, names: Sequence[str] | None = None) -> None:
        """`names`: the tables to verify; by default all."""
        self._backend = backend
        self._names = list(backend.tables._fields if names is None else names)
        self.records = 0

    @property
    def is_done(self) -> bool:
        return not self._names

    def step(self, max_bytes: int) -> int:
        """Verifies the next records, and returns their cost in bytes. Raises CorruptionError.

        Not while `Backend.is_held`. If the store was replaced, the current table starts over."""
        assert not self._backend.is_held, "the digests include writes that readers do not see"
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
                raise Mismatch("its records do not match its digest: some are missing or outdated")
            del self._names[0]
        return cost


def _seek(cursor: Cursor, key: bytes, duplicate: bytes) -> bool:
    """Moves to the first record that is not before this one. False if there is none."""
    if not duplicate:
        return cursor.set_range(key)
    if cursor.set_range_dup(key, duplicate):
        return True
    return cursor.set_range(key) and (cursor.key() != key or cursor.next_nodup())
