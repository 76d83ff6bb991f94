"""Finds and parses the leaf pages of a data file, whatever is wrong with it.

Unlike pages.py, this trusts nothing and rejects nothing: it proposes candidates, and checksums decide which of them are
records (remains.py). Everything can be found in two independent ways, so that one corrupt pointer hides nothing: a leaf
through its tree or by a scan of the pages in use, and a node through its offset or from its neighbors.
"""

from __future__ import annotations

import errno
import os
from collections.abc import Iterator
from itertools import islice
from pathlib import Path
from typing import Final

from raftkv.storage.backend.errors import CorruptionError
from raftkv.storage.backend.lmdb_file import (
    BIG_DATA,
    BRANCH_PAGE,
    LEAF_PAGE,
    NODE,
    OVERFLOW_PAGE,
    PAGE_HEADER,
    TREE,
    MetaPages,
    Tree,
    free_pages,
)
from raftkv.storage.backend.table import Record

_META_PAGES: Final = 2
_MAX_VALUE_BYTES: Final = 1 << 30
_MAX_SEARCHED_LEAVES: Final = 100
"""A small tree has a handful, but a corrupt pointer may lead into a large one."""
_DIRTY_PAGE: Final = 0x10
"""The flag of a page that reached the disk before its commit."""


class Leaves:
    """One commit of an open data file."""

    def __init__(self, fd: int, metas: MetaPages) -> None:
        self._fd = fd
        self._metas = metas
        self.page_bytes: Final = metas.newest.page_size
        self._file_pages = os.fstat(fd).st_size // self.page_bytes

    def trees(self) -> dict[bytes, Tree]:
        """The tables, by their names in the file."""
        named = (each for number in self.of_tree(self._metas.main_tree) for each in self.candidates(number))
        return {name: Tree(*TREE.unpack(tree)) for name, tree in named if len(tree) == TREE.size}

    def find(self, tree: Tree, key: bytes) -> bytes:
        """Returns a small value of a small tree, or raises KeyError. Unlike `candidates`, it guesses no nodes."""
        for number in islice(self.of_tree(tree), _MAX_SEARCHED_LEAVES):
            page = self._read(number, 0, self.page_bytes)
            for offset in _offsets(page):
                size, flags, key_size = NODE.unpack_from(page, offset)
                start = offset + NODE.size + key_size
                if page[offset + NODE.size : start] == key and not flags & BIG_DATA:
                    return page[start : start + size]
        raise KeyError(key)

    def of_tree(self, tree: Tree) -> Iterator[int]:
        """The numbers of the pages that the tree leads to, other than its branches."""
        unread, seen = [tree.root], set()
        while unread:
            number = unread.pop()
            if number in seen or not _META_PAGES <= number < self._file_pages:
                continue
            seen.add(number)
            page = self._read(number, 0, self.page_bytes)
            if PAGE_HEADER.unpack_from(page)[2] & ~_DIRTY_PAGE != BRANCH_PAGE:
                yield number
                continue
            for offset in _offsets(page):
                low, high, _ = NODE.unpack_from(page, offset)
                unread.append(low | high << 32)

    def of_scan(self, *, are_free: bool = False) -> Iterator[int]:
        """The numbers of the leaves in use, of any table, or of the free ones. None if the free list is unreadable."""
        yield from (number for number, overflow_pages in self._scan(are_free) if not overflow_pages)

    def large_values(self) -> Iterator[bytes]:
        """The values in use that have pages of their own, with the rest of the last one. No leaf needs to be intact."""
        for number, overflow_pages in self._scan(are_free=False):
            if 0 < overflow_pages <= min(self._file_pages - number, _MAX_VALUE_BYTES // self.page_bytes):
                yield self._read(number, PAGE_HEADER.size, overflow_pages * self.page_bytes - PAGE_HEADER.size)

    def _scan(self, are_free: bool) -> Iterator[tuple[int, int]]:
        """(number, 0) for a leaf, and (first number, pages) for a large value."""
        try:
            free = set(free_pages(self._fd, self._metas.newest, Path()))
        except (CorruptionError, OSError):
            return
        number, end = _META_PAGES, min(self._file_pages, self._metas.newest.last_page + 1)
        while number < end:
            step = 1
            if (number in free) == are_free:
                own_number, _, flags, low, high = PAGE_HEADER.unpack(self._read(number, 0, PAGE_HEADER.size))
                if (own_number, flags) == (number, OVERFLOW_PAGE) and not are_free:
                    step = max(low | high << 16, 1)  # a value may look like a leaf
                    yield number, step
                elif own_number == number or flags == LEAF_PAGE:
                    yield number, 0
            number += step

    def candidates(self, number: int) -> Iterator[Record]:
        """What would be the records of this page if it were a leaf, in any order."""
        page = self._read(number, 0, self.page_bytes)
        listed, adjacent = set(_offsets(page)), set(_adjacent_nodes(page))
        own_number, _, kind, _, _ = PAGE_HEADER.unpack_from(page)
        if not (listed and listed == adjacent) and (own_number != number or kind == LEAF_PAGE):
            adjacent |= _nodes_before_end(page)
        for offset in sorted(listed | adjacent):
            size, flags, key_size = NODE.unpack_from(page, offset)
            start = offset + NODE.size + key_size
            key = page[offset + NODE.size : start]
            if not flags & BIG_DATA:
                yield key, page[start : start + size]
                continue
            first = int.from_bytes(page[start : start + 8], "little")
            if size <= _MAX_VALUE_BYTES and first + size // self.page_bytes < self._file_pages:
                yield key, self._read(first, PAGE_HEADER.size, size)

    def _read(self, number: int, offset: int, size: int) -> bytes:
        """What the disk cannot read counts as zeros."""
        try:
            data = os.pread(self._fd, size, number * self.page_bytes + offset)
        except OSError as error:
            if error.errno != errno.EIO:
                raise
            data = b""
        return data.ljust(size, b"\0")


def _offsets(page: bytes) -> Iterator[int]:
    lower = min(PAGE_HEADER.unpack_from(page)[3] & ~1, len(page))
    for offset in memoryview(page)[PAGE_HEADER.size : lower].cast("H"):
        if PAGE_HEADER.size < offset <= len(page) - NODE.size:
            yield offset


def _adjacent_nodes(page: bytes) -> Iterator[int]:
    offset = PAGE_HEADER.unpack_from(page)[4]
    while PAGE_HEADER.size < offset <= len(page) - NODE.size:
        yield offset
        offset = _end_of_node(page, offset)


def _nodes_before_end(page: bytes) -> set[int]:
    """The header and the offsets share a sector. Without it, nodes are known by filling the page up to its end."""
    starts = {len(page)}
    for offset in range(len(page) - NODE.size, PAGE_HEADER.size, -2):
        if NODE.unpack_from(page, offset)[2] and _end_of_node(page, offset) in starts:
            starts.add(offset)
    return starts - {len(page)}


def _end_of_node(page: bytes, offset: int) -> int:
    size, flags, key_size = NODE.unpack_from(page, offset)
    return offset + int((NODE.size + key_size + (8 if flags & BIG_DATA else size) + 1) & ~1)
