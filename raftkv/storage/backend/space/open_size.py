"""Measures how many pages the open transaction can have changed, which LMDB does not tell.

Applying entries only appends to `events`. So it copies at most the pages of the other tables, the *index*, and each of
them once, however many keys it writes. Its new pages show in the sizes of the tables. Deletes can take further pages,
which each table counts (`Table.hidden_pages`). So can large records: they must be declared as values, which no
measurement lowers.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from raftkv.storage.backend.handles import ReadTxn
    from raftkv.storage.backend.schema import Tables


class OpenSize(NamedTuple):
    grown_bytes: int
    """By how much the tables have grown."""
    other_bytes: int
    """The most that it has changed besides."""


def index_pages(tables: Tables, txn: ReadTxn) -> int:
    return sum(table.pages(txn) for table in tables if table is not tables.events)


def measure_open(tables: Tables, committed: ReadTxn, txn: ReadTxn, in_use_bytes: int, page_size: int) -> OpenSize:
    """`txn`: the open transaction. `committed` and `in_use_bytes`: the commit before it."""
    grown_bytes = page_size * sum(max(0, table.pages(txn) - table.pages(committed)) for table in tables)
    index_bytes = in_use_bytes - tables.events.size_bytes(committed)
    return OpenSize(grown_bytes, index_bytes + page_size * sum(table.hidden_pages for table in tables))
