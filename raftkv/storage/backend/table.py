"""A table of the store. Its methods take the transaction, and are the only way to a record.

These classes take values as they are in the file. checked_table.py has the subclasses that add and verify checksums.
All raise CorruptionError, after reporting it, so no caller can hide corruption.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Final, TypeAlias

import lmdb

from raftkv.storage.backend.checksums import END, UNKNOWN_PREVIOUS, Mismatch, crc, salt_of
from raftkv.storage.backend.errors import CorruptionError
from raftkv.storage.backend.handles import Cursor, Db, ReadTxn, WriteTxn

Record: TypeAlias = tuple[bytes, bytes]
"""Key and value."""
Report: TypeAlias = Callable[[str], CorruptionError]
"""Takes note of what is corrupt, and returns the error to raise."""

CORRUPTION: Final = (
    Mismatch,
    lmdb.BadDbiError,
    lmdb.BadTxnError,  # after LMDB has reported a corrupt page as a missing record
    lmdb.CorruptedError,
    lmdb.PageNotFoundError,
    lmdb.CursorFullError,
    lmdb.PageFullError,
    lmdb.IncompatibleError,
    OverflowError,
)
"""Errors that only corrupt pages cause."""

HIDDEN_PAGES: Final = 3
"""A write in the middle of a table may copy a leaf and its neighbor, and free a root."""


class Table:
    """Stays valid when the store is replaced (`Backend.finish_defragment`, `Backend.install`); `db` changes then."""

    def __init__(self, name: str, db: Db, report: Report) -> None:
        self.name: Final = name
        self.db = db
        self.salt: Final = salt_of(name)
        self._report: Final = report
        self.reserve: Callable[[int], None] | None = None
        """Called with the size of a large record before it is rewritten because its neighbor changes."""
        self.digest = 0
        """As of the newest write, committed or not."""
        self.scrubbed_to: Record | None = None
        """While a scrub walks this table: the records before this one have been verified."""
        self.scrubbed_digest = 0
        """Their share of the digest."""
        self.hidden_pages = 0
        """Pages that the open transaction may have taken beyond what open_size.py can see: copies of old events, and
        freed roots, which LMDB does not reuse before the commit."""

    def corrupt(self, found: object) -> CorruptionError:
        return self._report(f"table {self.name}: {found}")

    def account(self, key: bytes, change: int, duplicate: bytes = b"") -> None:
        """Updates the digest after a write, and the scrub's sum if it has passed the record."""
        self.digest += change
        scrubbed_to = self.scrubbed_to
        if scrubbed_to is not None and (key, duplicate) < scrubbed_to:
            self.scrubbed_digest += change

    def get(self, txn: ReadTxn, key: bytes) -> bytes | None:
        try:
            return txn.get(key, None, self.db)
        except CORRUPTION as error:
            raise self.corrupt(error) from error

    def items(self, txn: ReadTxn, start: bytes = b"") -> Iterator[Record]:
        """The records from `start` on. Meanwhile they may be overwritten, but none may be added or deleted."""
        try:
            cursor = txn.cursor(self.db)
            if cursor.set_range(start):
                yield from cursor.iternext()
        except CORRUPTION as error:
            raise self.corrupt(error) from error

    def all_items(self, txn: ReadTxn) -> Iterator[Record]:
        """All records. With checksums, the digest is verified after the last one, so it must be that of `txn`."""
        return self.items(txn)

    def last_before(self, txn: ReadTxn, key: bytes = END) -> Record | None:
        try:
            cursor = txn.cursor(self.db)
            return cursor.item() if (cursor.prev() if cursor.set_range(key) else cursor.last()) else None
        except CORRUPTION as error:
            raise self.corrupt(error) from error

    def count(self, txn: ReadTxn) -> int:
        return txn.stat(self.db)["entries"]

    def size_bytes(self, txn: ReadTxn) -> int:
        """The size of the pages that hold the records."""
        stat = txn.stat(self.db)
        return stat["psize"] * (stat["leaf_pages"] + stat["overflow_pages"])

    def pages(self, txn: ReadTxn) -> int:
        """Including the branch pages."""
        stat = txn.stat(self.db)
        return stat["branch_pages"] + stat["leaf_pages"] + stat["overflow_pages"]

    def put(self, txn: WriteTxn, key: bytes, value: bytes) -> None:
        try:
            txn.put(key, value, True, True, False, self.db)
        except CORRUPTION as error:
            raise self.corrupt(error) from error

    def delete(self, txn: WriteTxn, key: bytes, duplicate: bytes = b"") -> bool:
        """Whether there was such a record. `duplicate`: its value, in a table with several for one key."""
        self.hidden_pages += HIDDEN_PAGES
        try:
            return txn.delete(key, duplicate, self.db)
        except CORRUPTION as error:
            raise self.corrupt(error) from error

    def append(self, txn: WriteTxn, records: Sequence[Record]) -> bool:
        """Adds records after the last one, and fills their pages completely. False if they are not in key order; the
        transaction must be aborted then."""
        return txn.cursor(self.db).putmulti(records, append=True)[1] == len(records)


class Events(Table):
    """Revision -> event. A record never changes."""

    def previous(self, txn: ReadTxn, revision: bytes) -> tuple[bytes, bytes]:
        """The `previous` of an event that must exist, and its value if that is known."""
        return UNKNOWN_PREVIOUS, b""

    def since(self, txn: ReadTxn, start: bytes, compacted: int, newest: int) -> Iterator[Record]:
        """As `items`, for a reader that must not miss an event. The others are the main revisions of `txn`."""
        return self.items(txn, start)


class History(Table):
    """Key -> revisions, ascending."""

    def add(self, cursor: Cursor, key: bytes, revision: bytes) -> None:
        try:
            is_new = cursor.put(key, revision, False)
        except CORRUPTION as error:
            raise self.corrupt(error) from error
        if is_new:
            self.account(key, self._checksum(key, revision), revision)

    def add_all(self, cursor: Cursor, records: list[Record]) -> None:
        """As `add` for each (key, revision), none of which may exist."""
        try:
            added = cursor.putmulti(records, False)[1]
        except CORRUPTION as error:
            raise self.corrupt(error) from error
        if added != len(records):
            raise self.corrupt("it has a revision that is not superseded")
        for key, revision in records:
            self.account(key, self._checksum(key, revision), revision)

    def put(self, txn: WriteTxn, key: bytes, value: bytes) -> None:
        self.add(txn.cursor(self.db), key, value)

    def delete(self, txn: WriteTxn, key: bytes, duplicate: bytes = b"") -> bool:
        assert duplicate, "revisions are deleted one at a time"
        existed = super().delete(txn, key, duplicate)
        if existed:
            self.account(key, -self._checksum(key, duplicate), duplicate)
        return existed

    def append(self, txn: WriteTxn, records: Sequence[Record]) -> bool:
        for key, revision in records:
            self.account(key, self._checksum(key, revision), revision)
        return super().append(txn, records)

    def get(self, txn: ReadTxn, key: bytes) -> bytes | None:
        """The oldest revision."""
        return self._revision(super().get(txn, key))

    def around(self, txn: ReadTxn, key: bytes, revision: bytes) -> tuple[bytes | None, bytes | None]:
        """The last revision of `key` before `revision`, and the first one that is not."""
        try:
            cursor = txn.cursor(self.db)
            after = cursor.value() if cursor.set_range_dup(key, revision) else None
            has_before = cursor.set_key(key) and cursor.last_dup() if after is None else cursor.prev_dup()
            before = cursor.value() if has_before else None
        except CORRUPTION as error:
            raise self.corrupt(error) from error
        return self._revision(before), self._revision(after)

    def _revision(self, value: bytes | None) -> bytes | None:
        if value is not None and len(value) != len(UNKNOWN_PREVIOUS):
            raise self.corrupt(f"a revision has {len(value)} bytes")
        return value

    def _checksum(self, key: bytes, revision: bytes) -> int:
        return crc(self.salt, key + revision)
