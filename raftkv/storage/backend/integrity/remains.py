"""The records of a corrupt data file that still match their checksums, and whether a table has all of its own.

Reads plain bytes and changes nothing. A record is verified whenever it is read, and no file stays open in between.
"""

from __future__ import annotations

import os
from bisect import bisect_right
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from functools import cached_property
from pathlib import Path
from typing import Final, NamedTuple

from raftkv.storage.backend.checksums import (
    END,
    EVENT_TRAILER_BYTES,
    TRAILER_BYTES,
    Mismatch,
    crc,
    is_intact_event,
    salt_of,
    sum_records,
    trailer_of,
)
from raftkv.storage.backend.durability.checkpoint_file import CHECKPOINT_NAME, read_checkpoint
from raftkv.storage.backend.durability.datadir import NEXT_NAME, received_files
from raftkv.storage.backend.errors import CorruptionError, NewerFormatError
from raftkv.storage.backend.header import DIGESTS_KEY, HEADER_TABLE, VERSION_KEY, disk_name, parse_header, read_digests
from raftkv.storage.backend.integrity.leaves import Leaves
from raftkv.storage.backend.integrity.pages import PageWalk
from raftkv.storage.backend.lmdb_file import DATA_NAME, EMPTY, MAX_PAGE_BYTES, MetaPages, Tree, parse_meta, parse_metas
from raftkv.storage.backend.schema import DUP_TABLES, SCHEMA_VERSION, Tables
from raftkv.storage.backend.table import Record
from raftkv.system.paths import exists

_MASK: Final = (1 << 64) - 1
_PAGE_SIZES: Final = (0, 4096, 8192, 16384, 32768, MAX_PAGE_BYTES)
"""Where the meta pages may be, if the first one cannot tell. With 64 KiB pages in the kernel, LMDB uses 32 KiB."""
_WITH_CHECKSUMS: Final = tuple(name for name in Tables._fields if name not in DUP_TABLES)


class Found(NamedTuple):
    """The leaves of one table."""

    leaves: list[tuple[bytes, int]]
    """(first key, page number), ascending."""
    records: int
    digest: int


def share_of(table: str, key: bytes, value: bytes = b"") -> int:
    """What a record adds to the digest of its table."""
    key_crc = crc(salt_of(table), key)
    return key_crc if table == "events" else crc(key_crc, value)


def event_in(large_value: bytes, size_bytes: int, revision: bytes) -> bytes | None:
    """Its first bytes, if they are the intact event of this revision."""
    is_intact = _is("events", revision, large_value[: size_bytes + EVENT_TRAILER_BYTES])
    return large_value[:size_bytes] if is_intact else None


class Remains:
    """One commit of a data file. Its methods raise OSError, and NewerFormatError. If its `version` is an earlier one,
    its records must be read through `raftkv.storage.upgrade`."""

    def __init__(
        self, path: Path, metas: MetaPages, position: tuple[int, int] = (0, 0), *, may_be_outdated: bool = False
    ) -> None:
        self.path: Final = path
        self.position: Final = position
        """(index, term) of its last entry, according to the checkpoint file. (0, 0) if that does not say."""
        self.size_bytes: Final = min(metas.size_bytes, path.stat().st_size)
        self.may_be_outdated: Final = may_be_outdated
        """The other meta page is corrupt, and may have been the newer one."""
        self.on_page: Callable[[int], None] = lambda _size_bytes: None
        """Called for each leaf that is read, to show progress."""
        self.metas: Final = metas
        self._found: dict[str, Found] = {}
        with self._open() as leaves:
            self._trees = leaves.trees()
            header = self._read_header(leaves)
        self._is_header_intact, self.version = False, SCHEMA_VERSION
        try:
            self.version, _ = parse_header(header.get(VERSION_KEY), header.get(DIGESTS_KEY), path)
        except NewerFormatError:
            raise
        except CorruptionError:
            pass
        else:
            self._is_header_intact = True
        self._digests = dict(zip(Tables._fields, read_digests(header.get(DIGESTS_KEY, b"")), strict=False))

    def records(self, table: str) -> Iterator[Record]:
        """In key order, and without their trailers."""
        for key, raw in self._stored(table):
            yield key, self._value(table, raw)

    def events(self) -> Iterator[tuple[bytes, bytes, bytes]]:
        """(revision, event, the revision of the key's previous event)."""
        for key, raw in self._stored("events"):
            yield key, self._value("events", raw), raw[-EVENT_TRAILER_BYTES:-4]

    def find(self, table: str, keys: Iterable[bytes]) -> Iterator[Record]:
        """The records with these keys."""
        found = self._leaves_of(table).leaves
        with self._open() as leaves:
            for key in keys:
                at = bisect_right(found, key, key=lambda each: each[0])
                if at and (raw := self._verified(leaves, table, found[at - 1][1]).get(key)) is not None:
                    yield key, self._value(table, raw)

    def deficit(self, table: str) -> int | None:
        """The share of the digest that the missing records have: 0 if the table is whole, None if it is unknown."""
        return self._deficit(table, self._leaves_of(table))

    def history(self) -> Iterator[Record]:
        """The table `history`, which has no checksums of its own. Raises Mismatch at the end unless it was whole."""
        digest = 0
        with self.path.open("rb") as file:
            if self.metas.size_bytes > self.size_bytes:
                raise Mismatch("the file is truncated")
            for run in PageWalk(file.fileno(), self.metas.newest).records(self._trees.get(b"history", EMPTY)):
                digest += sum_records("history", run, b"")
                yield from run
        if digest & _MASK != self._digests.get("history"):
            raise Mismatch("its records do not match its digest")

    def earlier_records(self, table: str) -> Iterator[Record]:
        """Records in free pages. Only the digest can tell whether one of them is still the current one."""
        with self._open() as leaves:
            for number in leaves.of_scan(are_free=True):
                for key, raw in self._verified(leaves, table, number).items():
                    if key != END:
                        yield key, self._value(table, raw)

    def large_values(self) -> Iterator[bytes]:
        """Unverified, and of unknown length: their leaves have their keys and sizes. See `event_in`."""
        with self._open() as leaves:
            yield from leaves.large_values()

    # --- finding the leaves -------------------------------------------------------------------------------------------

    @contextmanager
    def _open(self) -> Iterator[Leaves]:
        with self.path.open("rb") as file:
            yield Leaves(file.fileno(), self.metas)

    def _read_header(self, leaves: Leaves) -> dict[bytes, bytes]:
        for numbers in (leaves.of_tree(self._trees.get(HEADER_TABLE, EMPTY)), leaves.of_scan()):
            for number in numbers:
                header = dict(leaves.candidates(number))
                if any(key in header and len(header[key]) % 8 == 0 for key in (VERSION_KEY, DIGESTS_KEY)):
                    return header
        return {}

    def _leaves_of(self, table: str) -> Found:
        if table not in self._found:
            with self._open() as leaves:
                self._found[table] = self._find_leaves(leaves, table)
        return self._found[table]

    def _find_leaves(self, leaves: Leaves, table: str) -> Found:
        assert self.version == SCHEMA_VERSION, "no record of an earlier format would verify"
        found = self._read_leaves(leaves, table, leaves.of_tree(self._tree(table)))
        if self._deficit(table, found) == 0:
            return found
        scanned = self._read_leaves(leaves, table, self._scan.get(table, ()))
        # A corrupt pointer may lead to a free page, so the scan wins a tie.
        return scanned if self._deficit(table, scanned) == 0 or scanned.records >= found.records else found

    def _tree(self, table: str) -> Tree:
        return self._trees.get(disk_name(table, self.version), EMPTY)

    @cached_property
    def _scan(self) -> dict[str, list[int]]:
        """The leaves in use, by the table whose checksum their first intact record has."""
        numbers: dict[str, list[int]] = {}
        with self._open() as leaves:
            for number in leaves.of_scan():
                tables = (name for each in leaves.candidates(number) for name in _WITH_CHECKSUMS if _is(name, *each))
                numbers.setdefault(next(tables, ""), []).append(number)
        return numbers

    def _read_leaves(self, leaves: Leaves, table: str, numbers: Iterable[int]) -> Found:
        found, count = [], 0
        digest = 0 if table == "events" else share_of(table, END)
        for number in numbers:
            records = self._verified(leaves, table, number)
            records.pop(END, None)
            if records:
                found.append((min(records), number))
                count += len(records)
                digest += sum(share_of(table, key, raw[:-TRAILER_BYTES]) for key, raw in records.items())
        return Found(sorted(found), count, digest)

    def _deficit(self, table: str, found: Found) -> int | None:
        expected = self._digests.get(table)
        tree = self._trees.get(disk_name(table))
        is_counted = tree is not None and tree.entries == found.records + (table != "events")
        if found.digest & _MASK == expected:
            # The digests may be those of an earlier commit. Not if they fit `meta`, which every commit changes.
            return 0 if is_counted or table == "meta" or self.deficit("meta") == 0 else None
        if self._is_header_intact:
            return None if expected is None else (expected - found.digest) & _MASK
        return 0 if is_counted else None

    # --- reading them -------------------------------------------------------------------------------------------------

    def _verified(self, leaves: Leaves, table: str, number: int) -> dict[bytes, bytes]:
        self.on_page(leaves.page_bytes)
        return {key: raw for key, raw in leaves.candidates(number) if _is(table, key, raw)}

    def _stored(self, table: str) -> Iterator[Record]:
        """A page with earlier content may overlap others. The greater value wins: in `current` that is the newer."""
        pending: dict[bytes, bytes] = {}
        with self._open() as leaves:
            for first, number in [*self._leaves_of(table).leaves, (END, 0)]:
                for key in sorted(key for key in pending if key < first):
                    yield key, pending.pop(key)
                for key, raw in self._verified(leaves, table, number).items() if number else ():
                    if key >= first:
                        pending[key] = max(raw, pending.get(key, raw))

    def _value(self, table: str, raw: bytes) -> bytes:
        return raw[: -(EVENT_TRAILER_BYTES if table == "events" else TRAILER_BYTES)]


def _is(table: str, key: bytes, raw: bytes) -> bool:
    """Whether this is an intact record of that table."""
    if table == "events":
        return len(raw) > EVENT_TRAILER_BYTES and is_intact_event(share_of(table, key), raw)
    return len(raw) >= TRAILER_BYTES and share_of(table, key, raw[:-TRAILER_BYTES]) == trailer_of(key, raw)[0]


def remains_of_file(path: Path) -> Remains | None:
    """Its newest commit. None if neither meta page is intact."""
    with path.open("rb") as file:
        head = os.pread(file.fileno(), 2 * MAX_PAGE_BYTES, 0)
    if (metas := parse_metas(head)) is not None:
        return Remains(path, metas)
    for offset in _PAGE_SIZES:
        if (meta := parse_meta(head[offset:])) is not None and offset in (0, meta.page_size):
            page = head[offset : offset + meta.page_size]
            return Remains(path, MetaPages(page + page, meta), may_be_outdated=True)
    return None


def remains_of_directory(directory: Path) -> list[Remains]:
    """Every commit that a member's directory has, starting with the one that its next start would use."""
    if not exists(directory):
        return []
    data, record = directory / DATA_NAME, None
    with suppress(CorruptionError):
        record = read_checkpoint(directory / CHECKPOINT_NAME)
    found = [remains_of_file(path) for path in (directory / NEXT_NAME, *received_files(directory)) if exists(path)]
    if exists(data):
        newest = remains_of_file(data)
        if record is not None and not exists(directory / NEXT_NAME):  # else it may already describe that file
            found.append(Remains(data, record.metas, (record.consistent_index, record.term)))
        if record is None or (newest is not None and newest.metas.newest.txn_id > record.metas.newest.txn_id):
            found.append(newest)
    return [each for each in found if each is not None]
