"""Reads the trees of a data file with pread, and verifies everything in them that LMDB trusts.

LMDB follows page numbers, offsets and sizes with few checks, so a corrupt one can kill the process, and a corrupt free
list makes it overwrite live pages. lmdb_file.py has the layout. The library's own verifier reads only the newest
commit of a file at rest, and does not return the records.
"""

from __future__ import annotations

import os
import struct
from collections.abc import Iterator
from itertools import pairwise
from typing import Final, TypeAlias

from raftkv.storage.backend.caching import ReadAhead
from raftkv.storage.backend.checksums import Mismatch
from raftkv.storage.backend.lmdb_file import (
    BIG_DATA,
    BRANCH_PAGE,
    DUPLICATES,
    DUPSORT,
    FIXED_PAGE,
    LEAF_PAGE,
    NO_PAGE,
    NODE,
    OVERFLOW_PAGE,
    PAGE_HEADER,
    SUBTREE,
    TREE,
    MetaPage,
    Tree,
)
from raftkv.storage.backend.schema import REVISION_BYTES
from raftkv.storage.backend.table import Record

_EMBEDDED_FLAGS: Final = 0x50
"""LMDB marks a leaf within a node as a sub-page, and as dirty."""
_U64: Final = struct.Struct("<Q")
_MAX_DEPTH: Final = 32
_META_PAGES: Final = 2
_RUN_NODES: Final = 32
"""Nodes of a leaf that are read at a time. Each may have a large value, which takes a read of the disk."""
_RUN_FREE_PAGES: Final = 1024
START: Final[Record] = (b"", b"")

_Node: TypeAlias = tuple[bytes, int, int, bytes]
"""Key, flags, size of the value, and the bytes after the key."""


class PageWalk:
    """One walk over one snapshot. Its methods raise Mismatch and OSError."""

    def __init__(self, fd: int, meta: MetaPage, read_ahead: ReadAhead | None = None) -> None:
        self._fd = fd
        self._read_ahead = read_ahead
        self._meta = meta
        self._page_size = meta.page_size
        self._seen = bytearray(meta.last_page + 1)
        self.seen_bytes = 0
        self.read_bytes = 0

    def tables(self, main: Tree) -> dict[bytes, Tree]:
        named = [record for run in self.records(main, is_main=True) for record in run]
        if any(len(tree) != TREE.size for _, tree in named):
            raise Mismatch("an entry is not a table")
        return {name: Tree(*TREE.unpack(tree)) for name, tree in named}

    def records(
        self, tree: Tree, start: Record = START, *, is_main: bool = False, reads_large: bool = True
    ) -> Iterator[list[Record]]:
        """The records of a table in key order, a few at a time, from about `start` on. Without `reads_large`, values
        that have pages of their own are returned empty."""
        allowed = (SUBTREE,) if is_main else (0, BIG_DATA)
        count = 0
        try:
            for number, page, low, high in self._leaves(tree, LEAF_PAGE, start[0]):
                nodes = self._nodes(number, page)
                _check_order(number, [node[0] for node in nodes], low, high)
                if low < start[0]:
                    nodes = [node for node in nodes if node[0] >= start[0]]
                if tree.flags & DUPSORT:
                    runs = self._duplicates(number, nodes, start)
                else:
                    runs = self._values(number, nodes, allowed, reads_large)
                for run in runs:
                    count += len(run)
                    yield run
        except struct.error as error:
            raise Mismatch(f"a page cannot be parsed: {error}") from None
        if start == START and count != tree.entries:
            raise Mismatch(f"it has {count} records instead of {tree.entries}")

    def check_free_list(self, tree: Tree) -> None:
        """Call last: no free page may be in use, or be listed twice."""
        for _ in self.free_runs(tree):
            pass

    def free_runs(self, tree: Tree, start: Record = START) -> Iterator[tuple[Record, int]]:
        """Verifies the free list in runs. Yields the position and the number of pages of each run; a later walk can
        `start` at that position."""
        before = 0
        try:
            for number, page, low, high in self._leaves(tree, LEAF_PAGE, start[0], has_integer_keys=True):
                nodes = self._nodes(number, page)
                _check_order(number, [node[0][::-1] for node in nodes], low, high)
                for node in nodes:
                    (txn_id,) = _U64.unpack(node[0])
                    if not before < txn_id <= self._meta.txn_id:
                        raise _invalid(number, "has transactions out of order")
                    before, key = txn_id, node[0][::-1]
                    if key < start[0]:
                        continue
                    listed = self._value(number, node, (0, BIG_DATA))
                    (count,) = _U64.unpack_from(listed)
                    for first in range(int.from_bytes(start[1]) if key == start[0] else 0, count, _RUN_FREE_PAGES):
                        length = min(count - first, _RUN_FREE_PAGES)
                        for free in struct.unpack_from(f"<{length}Q", listed, _U64.size * (1 + first)):
                            self._claim(free, 1)
                        yield (key, first.to_bytes(_U64.size)), length
        except struct.error as error:
            raise Mismatch(f"a page cannot be parsed: {error}") from None

    def _leaves(
        self, tree: Tree, kind: int, start: bytes, *, has_integer_keys: bool = False
    ) -> Iterator[tuple[int, bytes, bytes, bytes | None]]:
        """Each leaf from that of `start` on, with its number, and the bounds that the branches set for its keys.
        Integer keys are compared as big endian."""
        if (tree.root == NO_PAGE) != (tree.depth == 0) or tree.depth > _MAX_DEPTH:
            raise Mismatch(f"a tree has root {tree.root} and depth {tree.depth}")
        unread: list[tuple[int, int, bytes, bytes | None]] = [(tree.root, tree.depth, b"", None)] if tree.depth else []
        while unread:
            number, height, low, high = unread.pop()
            if high is not None and high <= start:
                continue
            page = self._page(number, BRANCH_PAGE if height > 1 else kind)
            if height == 1:
                yield number, page, low, high
                continue
            nodes = self._nodes(number, page, is_branch=True)
            # The first key of a branch is not used.
            bounds = [node[0][::-1] if has_integer_keys else node[0] for node in nodes[1:]]
            _check_order(number, bounds, low, high)
            children = zip(
                (size | flags << 32 for _, flags, size, _ in nodes), [low, *bounds], [*bounds, high], strict=True
            )
            unread += reversed([(child, height - 1, first, end) for child, first, end in children])

    def _page(self, number: int, kind: int) -> bytes:
        self._claim(number, 1)
        page = self._read(number, 0, self._page_size)
        own_number, _, flags, _, _ = PAGE_HEADER.unpack_from(page)
        if (own_number, flags) != (number, kind):
            raise _invalid(number, f"has the header of page {own_number} with flags {flags:#x}")
        return page

    def _claim(self, number: int, count: int) -> None:
        if not _META_PAGES <= number <= len(self._seen) - count:
            raise _invalid(number, "is outside the file")
        if self._seen.find(1, number, number + count) >= 0:
            raise _invalid(number, "is referred to twice")
        self._seen[number : number + count] = b"\x01" * count
        self.seen_bytes += count * self._page_size

    def _read(self, number: int, offset: int, size: int) -> bytes:
        if self._read_ahead is not None:
            self._read_ahead.before(number * self._page_size)
        data = os.pread(self._fd, size, number * self._page_size + offset)
        if len(data) < size:
            raise _invalid(number, "is beyond the end of the file")
        self.read_bytes += size
        return data

    def _nodes(self, number: int, page: bytes, *, is_branch: bool = False) -> list[_Node]:
        _, _, _, lower, upper = PAGE_HEADER.unpack_from(page)
        if lower % 2 or not PAGE_HEADER.size < lower <= upper <= len(page):
            raise _invalid(number, "has invalid bounds")
        nodes, used, unpack = [], 0, NODE.unpack_from
        for offset in memoryview(page)[PAGE_HEADER.size : lower].cast("H"):
            size, flags, key_size = unpack(page, offset)
            start = offset + NODE.size + key_size
            end = start if is_branch else start + (_U64.size if flags & BIG_DATA else size)
            if offset < upper or offset % 2 or end > len(page):
                raise _invalid(number, "has a node outside its bounds")
            used += end + end % 2 - offset
            nodes.append((page[start - key_size : start], flags, size, page[start:end]))
        if used != len(page) - upper:
            raise _invalid(number, "has missing or overlapping nodes")
        return nodes

    def _values(
        self, leaf: int, nodes: list[_Node], allowed: tuple[int, ...], reads_large: bool
    ) -> Iterator[list[Record]]:
        for at in range(0, len(nodes), _RUN_NODES):
            yield [(node[0], self._value(leaf, node, allowed, reads_large)) for node in nodes[at : at + _RUN_NODES]]

    def _value(self, leaf: int, node: _Node, allowed: tuple[int, ...], reads_large: bool = True) -> bytes:
        _, flags, size, data = node
        if flags not in allowed:
            raise _invalid(leaf, f"has a node with flags {flags:#x}")
        if flags != BIG_DATA:
            return data
        (number,) = _U64.unpack(data)
        first = self._page(number, OVERFLOW_PAGE)
        _, _, _, low, high = PAGE_HEADER.unpack_from(first)
        count = low | high << 16
        if PAGE_HEADER.size + size > count * self._page_size:
            raise _invalid(number, f"starts too few pages for a value of {size} bytes")
        self._claim(number + 1, count - 1)
        if not reads_large:
            return b""
        return (
            first[PAGE_HEADER.size : PAGE_HEADER.size + size]
            if count == 1
            else self._read(number, PAGE_HEADER.size, size)
        )

    def _duplicates(self, leaf: int, nodes: list[_Node], start: Record) -> Iterator[list[Record]]:
        """The revisions of a key are one value, a leaf within its node, or a tree."""
        run: list[Record] = []
        for key, flags, size, data in nodes:
            if flags == DUPLICATES | SUBTREE:
                tree, count, first = Tree(*TREE.unpack(data)), 0, start[1] if key == start[0] else b""
                if tree.value_bytes != REVISION_BYTES:
                    raise _invalid(leaf, f"has a tree of values with {tree.value_bytes} bytes")
                for number, page, low, high in self._leaves(tree, LEAF_PAGE | FIXED_PAGE, first):
                    values = _fixed_values(number, page, low, high)
                    count += len(values)
                    yield run + [(key, value) for value in values]
                    run = []
                if not first and count != tree.entries:
                    raise _invalid(leaf, f"has a tree of {count} values instead of {tree.entries}")
            elif flags == DUPLICATES and PAGE_HEADER.unpack_from(data)[2] == LEAF_PAGE | FIXED_PAGE | _EMBEDDED_FLAGS:
                run += [(key, value) for value in _fixed_values(leaf, data, b"", None)]
            elif not flags and size == REVISION_BYTES:
                run.append((key, data))
            else:
                raise _invalid(leaf, f"has a node with flags {flags:#x} and {size} bytes")
        yield run


def _fixed_values(number: int, page: bytes, low: bytes, high: bytes | None) -> list[bytes]:
    _, size, _, lower, upper = PAGE_HEADER.unpack_from(page)
    end = PAGE_HEADER.size + (lower - PAGE_HEADER.size) // 2 * size
    if size != REVISION_BYTES or lower % 2 or not PAGE_HEADER.size < lower <= upper or upper - lower != len(page) - end:
        raise _invalid(number, "has invalid bounds")
    values = [page[start : start + size] for start in range(PAGE_HEADER.size, end, size)]
    _check_order(number, values, low, high)
    return values


def _check_order(number: int, keys: list[bytes], low: bytes, high: bytes | None) -> None:
    is_inside = not keys or (low <= keys[0] and (high is None or keys[-1] < high))
    if not is_inside or any(left >= right for left, right in pairwise(keys)):
        raise _invalid(number, "has keys out of order")


def _invalid(number: int, found: str) -> Mismatch:
    return Mismatch(f"page {number} {found}")
