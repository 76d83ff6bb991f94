"""The tables with checksums. Every read verifies what it returns, and that nothing is missing: see checksums.py."""

from __future__ import annotations

import struct
from collections.abc import Iterator, Sequence
from typing import Final

from raftkv.storage.backend.checksums import (
    END,
    EVENT_TRAILER_BYTES,
    TRAILER,
    TRAILER_BYTES,
    UNKNOWN_PREVIOUS,
    changed,
    crc,
    is_intact_event,
    link,
    missing,
    outdated,
    seal_event,
    trailer_of,
    value_of,
)
from raftkv.storage.backend.handles import Cursor, ReadTxn, WriteTxn
from raftkv.storage.backend.table import CORRUPTION, HIDDEN_PAGES, Events, Record, Table

_SMALL_RECORD_BYTES: Final = 1024
"""A larger value may have pages of its own, which the writer of its neighbor has not reserved."""
_pack_trailer: Final = TRAILER.pack
_unpack_revision: Final = struct.Struct(">QI").unpack


def _key_before(cursor: Cursor) -> bytes:
    """The key before the cursor, which stays where it is. Empty at the first record."""
    if not cursor.prev():
        cursor.first()
        return b""
    before = cursor.key()
    cursor.next()
    return before


class CheckedTable(Table):
    """Records with a checksum, each linked to the key before it."""

    def create(self, txn: WriteTxn) -> None:
        """Makes an empty LMDB table a valid one."""
        self._append(txn, (), b"")
        self.digest = crc(self.salt, END)

    def get(self, txn: ReadTxn, key: bytes) -> bytes | None:
        try:
            raw = txn.get(key, None, self.db)
            if raw is None:
                return Editor(self, txn.cursor(self.db)).find(key)  # proves that there is none
            return value_of(self.salt, key, raw)
        except CORRUPTION as error:
            raise self.corrupt(error) from error

    def items(self, txn: ReadTxn, start: bytes = b"") -> Iterator[Record]:
        try:
            return Editor(self, txn.cursor(self.db)).items(start)
        except CORRUPTION as error:
            raise self.corrupt(error) from error

    def all_items(self, txn: ReadTxn) -> Iterator[Record]:
        total = crc(self.salt, END)
        for key, value in self.items(txn):
            total += crc(crc(self.salt, key), value)
            yield key, value
        if total != self.digest:
            raise self.corrupt(outdated())

    def last_before(self, txn: ReadTxn, key: bytes = END) -> Record | None:
        candidate = super().last_before(txn, key)
        records = self.items(txn, b"" if candidate is None else candidate[0][: len(END)])
        last = None if candidate is None else next(records, None)
        after = next(records, (END, b""))[0]
        if after < key or (last is not None and last[0] >= key):
            raise self.corrupt(missing(b"" if last is None else last[0], after))
        return last

    def count(self, txn: ReadTxn) -> int:
        return super().count(txn) - 1

    def put(self, txn: WriteTxn, key: bytes, value: bytes) -> None:
        editor = Editor(self, txn.cursor(self.db))
        editor.find(key)
        editor.store(key, value)

    def delete(self, txn: WriteTxn, key: bytes, duplicate: bytes = b"") -> bool:
        editor = Editor(self, txn.cursor(self.db))
        if editor.find(key) is None:
            return False
        self.hidden_pages += HIDDEN_PAGES
        editor.remove(key)
        return True

    def append(self, txn: WriteTxn, records: Sequence[Record]) -> bool:
        last = self.last_before(txn)
        txn.delete(END, b"", self.db)
        return self._append(txn, records, b"" if last is None else last[0])

    def _append(self, txn: WriteTxn, records: Sequence[Record], before: bytes) -> bool:
        """Appends END too."""
        sealed: list[Record] = []
        before_crc = crc(self.salt, before)
        for key, value in [*records, (END, b"")]:
            key_crc = crc(self.salt, key)
            checksum = crc(key_crc, value)
            sealed.append((key, value + _pack_trailer(checksum, link(before_crc, key_crc))))
            if key != END:
                self.account(key, checksum)
            before_crc = key_crc
        return super().append(txn, sealed)


class Editor:
    """Reads a record of a CheckedTable and then replaces it, with one cursor for many of them.

    A checksum is copied or computed for a new value, never recomputed: that would make a corrupt value valid.
    """

    def __init__(self, table: Table, cursor: Cursor) -> None:
        self._table: Final = table
        self._cursor: Final = cursor
        self._key_crc = 0
        self._checksum = 0
        """The checksum of the record that was found; 0 if there is none."""
        self._link = 0
        """The link of the key that was looked up, whether or not it exists."""
        self._raw = b""
        """The record that was found, as it is in the file."""
        self._after: Record | None = None
        """If the key does not exist: the record after it, as it is in the file."""

    def find(self, key: bytes) -> bytes | None:
        cursor, salt = self._cursor, self._table.salt
        key_crc = self._key_crc = crc(salt, key)
        try:
            if not cursor.set_range(key):
                raise missing(key, END)
            found, raw = cursor.item()
            checksum, stored_link = trailer_of(found, raw)
            if found == key:
                value = raw[:-TRAILER_BYTES]
                if crc(key_crc, value) != checksum:
                    raise changed(key)
                self._checksum, self._link, self._raw, self._after = checksum, stored_link, raw, None
                return value
            before = cursor.key() if cursor.prev() else b""
            before_crc = crc(salt, before)
            if not before < key < found or stored_link != link(before_crc, crc(salt, found)):
                raise missing(before, found)
        except CORRUPTION as error:
            raise self._table.corrupt(error) from error
        self._checksum, self._link, self._after = 0, link(before_crc, key_crc), (found, raw)
        return None

    def items(self, start: bytes) -> Iterator[Record]:
        """The records from `start` on. Each counts as found, so `store` can replace it without reading it again."""
        cursor, salt = self._cursor, self._table.salt
        try:
            if not cursor.set_range(start):
                raise missing(start, END)
            before = _key_before(cursor)
            if (before and before >= start) or cursor.key() < start:
                raise missing(before, cursor.key())
            before_crc = crc(salt, before)
            self._after = None
            for key, raw in cursor.iternext():
                key_crc, value = crc(salt, key), raw[:-TRAILER_BYTES]
                checksum, stored_link = trailer_of(key, raw)
                if crc(key_crc, value) != checksum:
                    raise changed(key)
                if stored_link != link(before_crc, key_crc):
                    raise missing(before, key)
                if key == END:
                    return
                self._key_crc, self._checksum, self._link, self._raw = key_crc, checksum, stored_link, raw
                yield key, value
                before, before_crc = key, key_crc
            raise missing(before, END)
        except CORRUPTION as error:
            raise self._table.corrupt(error) from error

    def store(self, key: bytes, value: bytes) -> None:
        """Must follow `find` for the same key, with no other write to the table in between."""
        checksum, after = crc(self._key_crc, value), self._after
        try:
            raw = value + _pack_trailer(checksum, self._link)
            if after is None:
                self._overwrite(key, self._raw, raw)
            else:
                self._relink(after[0], after[1], self._key_crc)
                self._cursor.put(key, raw)
        except CORRUPTION as error:
            raise self._table.corrupt(error) from error
        self._table.account(key, checksum - self._checksum)

    def remove(self, key: bytes) -> None:
        """Must follow a successful `find` for the same key."""
        cursor, salt, key_crc = self._cursor, self._table.salt, self._key_crc
        try:
            if not cursor.next():
                raise missing(key, END)
            after, raw = cursor.item()
            if trailer_of(after, raw)[1] != link(key_crc, crc(salt, after)):
                raise missing(key, after)
            cursor.prev()
            cursor.delete()
            self._relink(after, raw, self._link - key_crc)
        except CORRUPTION as error:
            raise self._table.corrupt(error) from error
        self._table.account(key, -self._checksum)

    def _relink(self, key: bytes, raw: bytes, before_crc: int) -> None:
        if len(raw) > _SMALL_RECORD_BYTES and self._table.reserve is not None:
            self._table.reserve(len(raw))
        trailer = _pack_trailer(trailer_of(key, raw)[0], link(before_crc, crc(self._table.salt, key)))
        if self._cursor.get(key) != raw:
            raise missing(key, key)
        self._overwrite(key, raw, raw[:-TRAILER_BYTES] + trailer)

    def _overwrite(self, key: bytes, old: bytes, new: bytes) -> None:
        """The cursor is at the key. LMDB searches again, starting with the page's first and last keys. If one of those
        is corrupt it may add a second record or replace another one, and `old` would still pass its checksum."""
        if self._cursor.replace(key, new) != old:
            raise missing(key, key)


class CheckedEvents(Events):
    """Events with a checksum. `get` does not prove that there is no event: callers know which must exist."""

    def get(self, txn: ReadTxn, key: bytes) -> bytes | None:
        raw = super().get(txn, key)
        return None if raw is None else self._value(key, raw)

    def previous(self, txn: ReadTxn, revision: bytes) -> tuple[bytes, bytes]:
        raw = super().get(txn, revision)
        if raw is None:
            raise self.corrupt(f"revision {revision.hex()} is missing")
        return raw[-EVENT_TRAILER_BYTES:-4], self._value(revision, raw)

    def items(self, txn: ReadTxn, start: bytes = b"") -> Iterator[Record]:
        for revision, raw in super().items(txn, start):
            yield revision, self._value(revision, raw)

    def all_items(self, txn: ReadTxn) -> Iterator[Record]:
        total = 0
        for revision, raw in super().items(txn):
            revision_crc = crc(self.salt, revision)
            if not is_intact_event(revision_crc, raw):
                raise self.corrupt(changed(revision))
            total += revision_crc
            yield revision, raw[:-EVENT_TRAILER_BYTES]
        if total != self.digest:
            raise self.corrupt(outdated())

    def since(self, txn: ReadTxn, start: bytes, compacted: int, newest: int) -> Iterator[Record]:
        last = self.last_before(txn, start)
        before = b"" if last is None else last[0]
        if before >= start:
            raise self.corrupt(missing(start, before))
        main, sub = _unpack_revision(before) if before else (0, 0)
        complete_after = max(compacted, 1)  # revision 1 is the empty store
        for revision, raw in super().items(txn, start):
            value = self._value(revision, raw)
            next_main, next_sub = _unpack_revision(revision)
            follows = (next_main, next_sub - 1) == (main, sub) if next_sub else next_main == main + 1
            is_first = (next_main, next_sub) <= (complete_after + 1, 0)
            # Imported revisions are not known to be consecutive.
            is_gap = not (follows or is_first or raw[-EVENT_TRAILER_BYTES:-4] == UNKNOWN_PREVIOUS)
            if is_gap or revision <= before or revision < start:
                raise self.corrupt(missing(before, revision))
            yield revision, value
            before, main, sub = revision, next_main, next_sub
        if max(main, complete_after) < newest:
            raise self.corrupt(missing(before, END))

    def last_before(self, txn: ReadTxn, key: bytes = END) -> Record | None:
        last = super().last_before(txn, key)
        return None if last is None else (last[0], self._value(last[0], last[1]))

    def add(self, cursor: Cursor, revision: bytes, value: bytes, previous: bytes) -> None:
        """Appends the newest event. `previous`: the revision of the key's record until now, or NO_PREVIOUS."""
        revision_crc = crc(self.salt, revision)
        try:
            is_newest = cursor.put(revision, seal_event(revision_crc, value, previous), True, True, True)
        except CORRUPTION as error:
            raise self.corrupt(error) from error
        if not is_newest:
            raise self.corrupt(f"the last event is not before the new revision {revision.hex()}")
        self.account(revision, revision_crc)

    def add_all(self, cursor: Cursor, records: list[Record], previous: list[bytes]) -> None:
        """As `add` for each (revision, value), with one call of LMDB."""
        sealed = [self._seal(revision, value, previous[at]) for at, (revision, value) in enumerate(records)]
        try:
            added = cursor.putmulti(sealed, True, True, True)[1]
        except CORRUPTION as error:
            raise self.corrupt(error) from error
        if added != len(records):
            raise self.corrupt(f"the last event is not before the new revision {records[0][0].hex()}")

    def put(self, txn: WriteTxn, key: bytes, value: bytes) -> None:
        self.hidden_pages += HIDDEN_PAGES
        revision_crc = crc(self.salt, key)
        if txn.put(key, seal_event(revision_crc, value, UNKNOWN_PREVIOUS), True, False, False, self.db):
            self.account(key, revision_crc)

    def delete(self, txn: WriteTxn, key: bytes, duplicate: bytes = b"") -> bool:
        existed = super().delete(txn, key)
        if existed:
            self.account(key, -crc(self.salt, key))
        return existed

    def append(self, txn: WriteTxn, records: Sequence[Record]) -> bool:
        return super().append(txn, [self._seal(revision, value, UNKNOWN_PREVIOUS) for revision, value in records])

    def _seal(self, revision: bytes, value: bytes, previous: bytes) -> Record:
        """A new event as it will be in the file. Adds it to the digest."""
        revision_crc = crc(self.salt, revision)
        self.account(revision, revision_crc)
        return revision, seal_event(revision_crc, value, previous)

    def _value(self, revision: bytes, raw: bytes) -> bytes:
        if not is_intact_event(crc(self.salt, revision), raw):
            raise self.corrupt(changed(revision))
        return raw[:-EVENT_TRAILER_BYTES]
