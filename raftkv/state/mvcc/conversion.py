"""Converts a store of format 1 to the current format while it is in use.

Format 1 kept the value of every live key in `current` too, and compressed nothing. Both formats are valid side by side,
so the conversion can stop anywhere and continue after a restart. Each step rewrites a few records and stores the
position. Revisions and responses do not change, and a converted store has the same hash.
"""

from __future__ import annotations

from typing import Final

from raftkv.state.mvcc.codec import KV_TAG, parse_event, put_head_bytes
from raftkv.state.mvcc.compression import MIN_COMPRESSED_BYTES, compress_event
from raftkv.state.mvcc.state import StoreState
from raftkv.storage.backend.handles import Db, ReadTxn, WriteTxn
from raftkv.storage.backend.schema import CURRENT_HEADER_BYTES, LIVE, NODE_ID_BYTES, Meta

RECORDS_PER_STEP: Final = 500
"""Records per step: one or two milliseconds."""
BYTES_PER_STEP: Final = 1 << 20
"""Bytes read per step. The last record may exceed it."""

_LIVE_BYTES: Final = CURRENT_HEADER_BYTES + len(LIVE)


class Conversion:
    """Call `convert_batch` while `pending`."""

    __slots__ = ("_position", "_state")

    def __init__(self, state: StoreState) -> None:
        self._state = state
        self._position: bytes | None = None
        """Number of the table (see `_table`), then the key to continue from. None: nothing is left."""

    @property
    def pending(self) -> bool:
        return self._position is not None

    def load(self, txn: ReadTxn) -> None:
        self._position = txn.get(Meta.CONVERSION_POSITION, None, self._state.tables.meta)

    def convert_batch(self, txn: WriteTxn) -> None:
        """Converts the next records in the open write transaction. No Writer may be open in `txn`."""
        position = self._position
        if position is None:
            return
        number, resume = position[0], position[1:]
        db = self._table(number)
        records_left, bytes_left = RECORDS_PER_STEP, BYTES_PER_STEP
        cursor = txn.cursor(db)
        found = cursor.set_range(resume) if resume else cursor.first()
        while found:
            key, stored = cursor.item()
            if records_left <= 0 or bytes_left <= 0:
                self._move(txn, bytes((number,)) + key)
                return
            records_left -= 1
            bytes_left -= len(stored)
            converted = self._event(stored) if db is self._state.tables.events else _record(stored)
            if converted is not stored:
                # Delete first. LMDB would otherwise write the shorter value into the same pages, and keep them all.
                txn.delete(key, b"", db)
                txn.put(key, converted, True, True, False, db)
            found = cursor.set_range(key + b"\x00")
        self._move(txn, bytes((number + 1,)) if number < 2 else None)

    def _table(self, number: int) -> Db:
        tables = self._state.tables
        return (tables.current, tables.current_ext, tables.events)[number]

    def _move(self, txn: WriteTxn, position: bytes | None) -> None:
        self._position = position
        if position is None:
            txn.delete(Meta.CONVERSION_POSITION, b"", self._state.tables.meta)
        else:
            txn.put(Meta.CONVERSION_POSITION, position, True, True, False, self._state.tables.meta)

    def _event(self, stored: bytes) -> bytes:
        if not self._state.compress or stored[0] != KV_TAG or len(stored) < MIN_COMPRESSED_BYTES:
            return stored
        state = parse_event(stored)
        return compress_event(stored, put_head_bytes(stored, state.value, state.lease))


def _record(stored: bytes) -> bytes:
    """The record without its value. Node ids of `current_ext` are shorter than any record, and stay."""
    assert NODE_ID_BYTES < CURRENT_HEADER_BYTES
    return stored if len(stored) <= _LIVE_BYTES else stored[:CURRENT_HEADER_BYTES] + LIVE
