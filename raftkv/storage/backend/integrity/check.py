"""Verifies one snapshot of a data file completely: its pages, and in format 3 every record and digest.

Reads plain bytes and changes nothing, so it is safe for any file. The snapshot must be at rest, or pinned.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Collection
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple, TypeAlias

from raftkv.storage.backend.caching import ReadAhead
from raftkv.storage.backend.checksums import END, TRAILER_BYTES, Mismatch, outdated, sum_records
from raftkv.storage.backend.durability.datadir import NEXT_NAME, load_checkpoint, received_files
from raftkv.storage.backend.errors import REBUILD, CorruptionError
from raftkv.storage.backend.header import DIGESTS_KEY, HEADER_TABLE, VERSION_KEY, disk_name, parse_header
from raftkv.storage.backend.integrity.pages import PageWalk
from raftkv.storage.backend.lmdb_file import (
    DATA_NAME,
    DUPFIXED,
    DUPSORT,
    MetaPages,
    Tree,
    read_metas,
)
from raftkv.storage.backend.schema import DUP_TABLES, LATER_TABLES, UNCHECKED_VERSIONS, Tables
from raftkv.system.paths import exists

Progress: TypeAlias = Callable[[int, int], None]
"""progress(bytes done, total bytes)"""


class Checked(NamedTuple):
    """A store in which nothing is wrong, as far as its format can show: before format 3, a value may be."""

    version: int
    records: int
    size_bytes: int


def check_store(
    fd: int, metas: MetaPages, path: Path, progress: Progress | None = None, only: Collection[str] = Tables._fields
) -> Checked:
    """Verifies the snapshot of `metas`. `path`: for the message. `only`: read just these tables, and not the free
    list. Raises CorruptionError and OSError."""
    size_bytes = metas.size_bytes
    if (found_bytes := os.fstat(fd).st_size) < size_bytes:
        raise CorruptionError(path, f"truncated to {found_bytes} bytes; {size_bytes} are in use", REBUILD)
    is_whole = only is Tables._fields
    walk, part = PageWalk(fd, metas.newest, ReadAhead(fd, size_bytes) if is_whole else None), "the list of tables"
    try:
        trees = walk.tables(metas.main_tree)
        part = "table meta"
        header = {key: value for run in walk.records(table_tree(trees, HEADER_TABLE)) for key, value in run}
        version, digests = parse_header(header.get(VERSION_KEY), header.get(DIGESTS_KEY), path)
        is_checked, records = version not in UNCHECKED_VERSIONS, 0
        for name, expected in zip(Tables._fields, digests, strict=True):
            part, stored_as = f"table {name}", disk_name(name, version)
            if name not in only or stored_as == HEADER_TABLE:
                continue
            if name in LATER_TABLES and stored_as not in trees and not is_checked:
                continue
            digest, before = 0, b""
            for run in filter(None, walk.records(table_tree(trees, stored_as))):
                digest += sum_records(name, run, before) if is_checked else 0
                records, before = records + len(run), run[-1][0]
                if progress is not None:
                    progress(walk.seen_bytes, size_bytes)
            if digest != expected:
                raise outdated()
        part = "the free list"
        if is_whole:
            walk.check_free_list(metas.free_tree)
    except Mismatch as mismatch:
        raise CorruptionError(path, f"{part}: {mismatch}", REBUILD) from None
    if progress is not None:
        progress(size_bytes, size_bytes)
    return Checked(version, records, size_bytes)


def check_file(
    path: Path, progress: Progress | None = None, metas: MetaPages | None = None, only: Collection[str] = Tables._fields
) -> Checked:
    """Verifies a file that is not in use, by default its newest commit. Raises CorruptionError and OSError."""
    with path.open("rb") as file:
        return check_store(file.fileno(), metas or read_metas(file.fileno(), path), path, progress, only)


def check_directory(
    directory: Path, progress: Progress | None = None, only: Collection[str] = Tables._fields
) -> Checked | None:
    """Verifies what the next `Backend.open` would use: after a crash, the last checkpoint. None if there is no store.
    Raises CorruptionError and OSError."""
    for path in received_files(directory) if exists(directory) else ():  # it may be about to replace the store
        check_file(path, only=only)
    store = next_store(directory)
    return None if store is None else check_file(store[0], progress, store[1], only)


def next_store(directory: Path) -> tuple[Path, MetaPages] | None:
    """The file and the commit that the next `Backend.open` would use, if any. Raises CorruptionError and OSError."""
    if exists(staged := directory / NEXT_NAME):
        with staged.open("rb") as file:
            return staged, read_metas(file.fileno(), staged)
    record = load_checkpoint(directory)
    return None if record is None else (directory / DATA_NAME, record.metas)


def salvage_table(directory: Path, name: str) -> dict[bytes, bytes]:
    """A small table as of the last checkpoint, whatever is wrong with the others. Empty unless it is intact."""
    path = directory / DATA_NAME
    with suppress(Mismatch, CorruptionError, OSError), path.open("rb") as file:
        if (record := load_checkpoint(directory)) is None:
            return {}
        walk = PageWalk(file.fileno(), record.metas.newest)
        trees = walk.tables(record.metas.main_tree)
        header = {key: value for run in walk.records(table_tree(trees, HEADER_TABLE)) for key, value in run}
        version, _ = parse_header(header.get(VERSION_KEY), header.get(DIGESTS_KEY), path)
        stored_as = disk_name(name, version)
        if stored_as == HEADER_TABLE:
            return header
        records = [each for run in walk.records(table_tree(trees, stored_as)) for each in run]
        if version in UNCHECKED_VERSIONS:
            return dict(records)
        sum_records(name, records, b"")
        return {key: raw[:-TRAILER_BYTES] for key, raw in records if key != END}
    return {}


def table_tree(trees: dict[bytes, Tree], name: bytes) -> Tree:
    tree = trees.get(name)
    if tree is None:
        raise Mismatch("it is missing")
    if tree.flags != (DUPSORT | DUPFIXED if name.decode() in DUP_TABLES else 0):
        raise Mismatch(f"it has the flags {tree.flags:#x}")
    return tree
