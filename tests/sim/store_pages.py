"""Reads a member's data file without LMDB, to aim a corruption and to tell what it has done."""

from __future__ import annotations

import os
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from raftkv.storage.backend.checksums import END, Mismatch, crc, is_intact_event, salt_of, value_of
from raftkv.storage.backend.header import HEADER_TABLE, disk_name
from raftkv.storage.backend.integrity import pages
from raftkv.storage.backend.integrity.check import table_tree
from raftkv.storage.backend.lmdb_file import MetaPages
from raftkv.storage.backend.schema import SCHEMA_VERSION, Tables
from raftkv.storage.backend.table import Record
from tests.sim.replacement import replaced


class StoredTable(NamedTuple):
    records: list[Record]
    """As they are in the file."""
    pages: list[int]


class Layout(NamedTuple):
    """One commit of a data file."""

    tables: dict[str, StoredTable]
    pages: list[int]
    """All pages in use, including the meta pages and those of the free list."""


def read_layout(path: Path, metas: MetaPages) -> Layout | None:
    """None if LMDB may crash on this commit. Keys out of order only make it miss records."""
    fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    walk, read = pages.PageWalk(fd, metas.newest), []
    read_bytes = walk._read

    def note_pages(number: int, offset: int, size: int) -> bytes:
        read.extend(range(number, number + (offset + size - 1) // metas.newest.page_size + 1))
        return read_bytes(number, offset, size)

    walk._read = note_pages
    tables = {}
    try:
        with replaced([(pages, "_check_order", lambda *_: None)]):
            trees = walk.tables(metas.main_tree)
            names = {"header": HEADER_TABLE} | {name: disk_name(name, SCHEMA_VERSION) for name in Tables._fields}
            for name, stored_as in names.items():
                first = len(read)
                records = [each for run in walk.records(table_tree(trees, stored_as)) for each in run]
                tables[name] = StoredTable(records, read[first:])
            walk.check_free_list(metas.free_tree)
    except Mismatch:
        return None
    finally:
        os.close(fd)
    return Layout(tables, sorted({0, 1, *read}))


def has_outdated_records(before: Layout, after: Layout) -> bool:
    """Whether the corruption has brought back a record of an earlier commit, which has a valid checksum."""
    return any(
        not set(_valid(name, after.tables[name].records)) <= set(_valid(name, before.tables[name].records))
        for name in Tables._fields
    )


def _valid(table: str, records: list[Record]) -> Iterator[Record]:
    salt = salt_of(table)
    for key, raw in records:
        try:
            if table != "events":
                yield key, value_of(salt, key, raw)
            elif is_intact_event(crc(salt, key), raw):
                yield key, raw
        except Mismatch:
            continue


def records_in(table: StoredTable) -> list[Record]:
    """Without the record that ends the table."""
    return [each for each in table.records if each[0] != END]
