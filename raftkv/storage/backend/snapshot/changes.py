"""The changes between two snapshots of one data file, read from its pages without LMDB.

LMDB never modifies a committed page; it writes a copy, and does not reuse the original while a snapshot that has it is
pinned. So a page number that occurs in both snapshots stands for the same subtree, which is skipped. The work is
proportional to the pages that changed, whoever changed them, and memory to the depth of the trees.

The older snapshot must have been pinned since before the newer one was committed, and both must stay pinned.
"""

from __future__ import annotations

import os
import struct
from bisect import bisect_right
from collections.abc import Callable, Iterator
from functools import partial
from itertools import pairwise
from pathlib import Path
from typing import TypeAlias

from raftkv.storage.backend.errors import REBUILD, CorruptionError
from raftkv.storage.backend.lmdb_file import (
    BIG_DATA,
    BRANCH_PAGE,
    DUPLICATES,
    DUPSORT,
    EMPTY,
    FIXED_PAGE,
    LEAF_PAGE,
    NO_PAGE,
    NODE,
    PAGE_HEADER,
    SUBTREE,
    TREE,
    Tree,
)

Change: TypeAlias = tuple[bytes, bytes, bool]
"""Key, value, and whether the entry was put or deleted. A deleted entry has a value only in a DUPSORT table."""
_Difference: TypeAlias = tuple[bytes, bytes | None, bytes | None]
"""A key, its old node and its new node."""


class _Side:
    """One of the two trees that are compared.

    `unread`: (lower bound of its keys, height, number) of each page still to be visited; the next one is last.
    `unmatched`: nodes that were read, and not found in the other tree so far.
    """

    __slots__ = ("unmatched", "unread")

    def __init__(self, tree: Tree, nodes: set[bytes] | None = None) -> None:
        self.unread = [] if tree.root == NO_PAGE else [(b"", tree.depth, tree.root)]
        self.unmatched = nodes or set()

    def take_below(self, limit: bytes | None, key_of: Callable[[bytes], bytes]) -> dict[bytes, bytes]:
        nodes = zip(map(key_of, self.unmatched), self.unmatched, strict=True)
        taken = {key: node for key, node in nodes if limit is None or key < limit}
        self.unmatched.difference_update(taken.values())
        return taken


class Pages:
    """A data file. Its methods raise CorruptionError and OSError."""

    __slots__ = ("_fd", "_page_size", "_path")

    def __init__(self, fd: int, page_size: int, path: Path) -> None:
        self._fd = fd
        self._page_size = page_size
        self._path = path

    def tables(self, main: Tree) -> dict[bytes, Tree]:
        entries = filter(None, self.changes(EMPTY, main))
        try:
            return {name: Tree(*TREE.unpack(tree)) for name, tree, _ in entries}
        except struct.error:
            raise self._corrupt() from None

    def changes(self, old: Tree, new: Tree) -> Iterator[Change | None]:
        """What turns the table `old` into `new`, in key order. Yields None for each page that it reads, so that the
        caller can pause even where nothing differs."""
        try:
            for difference in self._compare(_Side(old), _Side(new), _nodes, _key):
                if difference is None:
                    yield None
                    continue
                key, before, after = difference
                if new.flags & DUPSORT:
                    for each in self._compare(_duplicates(before), _duplicates(after), _keys, bytes):
                        yield None if each is None else (key, each[0], each[2] is not None)
                else:
                    yield (key, b"", False) if after is None else (key, self._value(after), True)
        except (struct.error, TypeError, OverflowError):
            raise self._corrupt() from None

    def count(self, tree: Tree, first: bytes, last: bytes) -> int:
        """The branch and leaf pages that hold the keys from `first` to `last`, or would hold them. Reads no leaf."""
        try:
            return self._count(tree.root, tree.depth, first, last)
        except (struct.error, TypeError, OverflowError):
            raise self._corrupt() from None

    def _count(self, number: int, height: int, first: bytes, last: bytes) -> int:
        if height <= 1:
            return 1
        page = self._read(number * self._page_size, self._page_size)
        if not PAGE_HEADER.unpack_from(page)[2] & BRANCH_PAGE:
            raise self._corrupt()
        offsets, key_at = _offsets(page), partial(_key, page)
        below = offsets[bisect_right(offsets, first, 1, key=key_at) - 1 : bisect_right(offsets, last, 1, key=key_at)]
        if height == 2:
            return 1 + len(below)
        return 1 + sum(self._count(_child(page, offset), height - 1, first, last) for offset in below)

    def _compare(
        self, old: _Side, new: _Side, read_leaf: Callable[[bytes], set[bytes]], key_of: Callable[[bytes], bytes]
    ) -> Iterator[_Difference | None]:
        """Visits both trees in key order. Equal nodes have equal values, also if they only refer to other pages."""
        while old.unread or new.unread:
            if old.unread and new.unread and old.unread[-1][2] == new.unread[-1][2]:
                del old.unread[-1], new.unread[-1]
                continue
            side, other = (old, new) if _is_next(old, new) else (new, old)
            low, height, number = side.unread.pop()
            page = self._read(number * self._page_size, self._page_size)
            yield None
            flags = PAGE_HEADER.unpack_from(page)[2]
            if height < 1 or not flags & (BRANCH_PAGE if height > 1 else LEAF_PAGE):
                raise self._corrupt()
            if height > 1:
                side.unread += reversed(_children(page, low, height - 1))
                continue
            nodes = read_leaf(page)
            side.unmatched |= nodes - other.unmatched
            other.unmatched -= nodes
            # No unread page has a key below this limit, so both versions of such a key are known.
            limit = min((each.unread[-1][0] for each in (old, new) if each.unread), default=low)
            if limit > low:
                yield from _differences(old, new, limit, key_of)
        yield from _differences(old, new, None, key_of)

    def _value(self, node: bytes) -> bytes:
        size, flags, key_size = NODE.unpack_from(node)
        start = NODE.size + key_size
        if flags & BIG_DATA:
            (number,) = struct.unpack_from("<Q", node, start)
            return self._read(number * self._page_size + PAGE_HEADER.size, size)
        if start + size > len(node):
            raise self._corrupt()
        return node[start : start + size]

    def _read(self, offset: int, size: int) -> bytes:
        data = os.pread(self._fd, size, offset)
        if len(data) < size:
            raise self._corrupt()
        return data

    def _corrupt(self) -> CorruptionError:
        return CorruptionError(self._path, "a page of a table is corrupt", REBUILD)


def _is_next(side: _Side, other: _Side) -> bool:
    """Lower keys come first. Then the higher page does, because the other one may be among its children."""
    if not (side.unread and other.unread):
        return bool(side.unread)
    (low, height, _), (other_low, other_height, _) = side.unread[-1], other.unread[-1]
    return (low, -height) <= (other_low, -other_height)


def _differences(old: _Side, new: _Side, limit: bytes | None, key_of: Callable[[bytes], bytes]) -> list[_Difference]:
    before, after = old.take_below(limit, key_of), new.take_below(limit, key_of)
    return [(key, before.get(key), after.get(key)) for key in sorted(before | after)]


def _offsets(page: bytes) -> list[int]:
    return memoryview(page)[PAGE_HEADER.size : PAGE_HEADER.unpack_from(page)[3]].cast("H").tolist()


def _children(page: bytes, low: bytes, height: int) -> list[tuple[bytes, int, int]]:
    """The first key of a branch is not used."""
    return [(_key(page, each) if at else low, height, _child(page, each)) for at, each in enumerate(_offsets(page))]


def _child(branch: bytes, offset: int) -> int:
    number, high_bits, _ = NODE.unpack_from(branch, offset)
    return int(number | high_bits << 32)


def _nodes(leaf: bytes) -> set[bytes]:
    """Nodes are contiguous, so they need not be parsed. Different padding only makes an entry be written again."""
    return {leaf[start:end] for start, end in pairwise([*sorted(_offsets(leaf)), len(leaf)])}


def _key(data: bytes, offset: int = 0) -> bytes:
    """Of the node at this offset."""
    start = offset + NODE.size
    return data[start : start + NODE.unpack_from(data, offset)[2]]


def _keys(leaf: bytes) -> set[bytes]:
    """The values of a key in a DUPSORT table are the keys of a nested tree."""
    _, size, flags, lower, _ = PAGE_HEADER.unpack_from(leaf)
    if not flags & FIXED_PAGE:
        return {_key(node) for node in _nodes(leaf)}
    starts = (PAGE_HEADER.size + index * size for index in range((lower - PAGE_HEADER.size) // 2))
    return {leaf[start : start + size] for start in starts}


def _duplicates(node: bytes | None) -> _Side:
    if node is None:
        return _Side(EMPTY)
    size, flags, key_size = NODE.unpack_from(node)
    value = node[NODE.size + key_size : NODE.size + key_size + size]
    if flags & SUBTREE:
        return _Side(Tree(*TREE.unpack(value)))
    return _Side(EMPTY, _keys(value) if flags & DUPLICATES else {value})
