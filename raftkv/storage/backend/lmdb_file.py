"""The format of an LMDB 0.9 data file, as far as raftkv reads or writes it without LMDB.

Commits write the first two pages alternately. The one with the higher transaction id is the newest snapshot, and every
other page is reached from it. So a copy of these two *meta pages* is a copy of the snapshot, as long as its pages are
not reused. All numbers are little endian and 64 bits wide, as on the machines that raftkv runs on; the magic number
checks it.

    page header 16B: page number 8, pad 2, flags 2, lower 2, upper 2
    meta: magic 4, version 4, address 8, map size 8, free-list tree 48, main tree 48, last page 8,
        transaction id 8
    tree 48B: pad 4 (page size, in the free-list tree), flags 2, depth 2, branch 8, leaf 8, overflow 8,
        entries 8, root 8

    node: size of the value 4, flags 2, size of the key 2, key, value. In a branch the first 6B are a page number.

The header of a tree page is followed by the offsets of its nodes, 2 bytes each, up to `lower`. The nodes fill the page
from `upper` on.
"""

from __future__ import annotations

import os
import struct
from collections.abc import Iterator
from pathlib import Path
from struct import Struct
from typing import Final, NamedTuple

from raftkv.storage.backend.errors import REBUILD, CorruptionError

DATA_NAME: Final = "data.mdb"
READER_TABLE_NAME: Final = "lock.mdb"
"""LMDB chooses these two names itself."""

MAGIC: Final = 0xBEEFC0DE
DATA_VERSION: Final = 1
NO_PAGE: Final = (1 << 64) - 1
"""The root of an empty tree."""

PAGE_HEADER: Final = Struct("<QHHHH")
"""Page number, pad (the size of DUPFIXED values), flags, lower and upper. In an overflow page the last two are the
number of its pages."""

_META: Final = Struct(f"<{PAGE_HEADER.size}xIIQQ" + "IHHQQQQQ" + "48x" + "QQ")
_META_FLAG: Final = 0x08
_FLAGS_AT: Final = 10
MIN_PAGE_BYTES: Final = 512
MAX_PAGE_BYTES: Final = 1 << 16

BRANCH_PAGE: Final = 0x01
LEAF_PAGE: Final = 0x02
OVERFLOW_PAGE: Final = 0x04
FIXED_PAGE: Final = 0x20
"""Flags of a page. The last marks a leaf of DUPFIXED values, which follow the header without nodes."""

NODE: Final = Struct("<IHH")
BIG_DATA: Final = 0x01
SUBTREE: Final = 0x02
DUPLICATES: Final = 0x04
"""Flags of a node, whose value is then a page number; a tree; and, unless it is a tree, an embedded leaf."""

TREE: Final = Struct("<IHH24xQQ")
DUPSORT: Final = 0x04
DUPFIXED: Final = 0x10
"""Flags of a tree. raftkv uses no others, so all keys are in byte order."""
_FREE_TREE_FLAGS: Final = 0x4008
"""Integer keys, and LMDB's note that the file was opened by its own name."""
_FREE_TREE_AT: Final = 40
_MAIN_TREE_AT: Final = 88


class Tree(NamedTuple):
    value_bytes: int
    """In a tree of DUPFIXED values."""
    flags: int
    depth: int
    entries: int
    root: int


EMPTY: Final = Tree(0, 0, 0, 0, NO_PAGE)


class MetaPage(NamedTuple):
    """The content of one meta page."""

    page_size: int
    free_root: int
    """Page number of the root of the free-list tree; NO_PAGE if nothing is free."""
    last_page: int
    """Highest page number in use. The content ends there, however long the (sparse) file is."""
    txn_id: int


class MetaPages(NamedTuple):
    """Both meta pages: their bytes, and the content of the newer one."""

    raw: bytes
    newest: MetaPage

    @property
    def size_bytes(self) -> int:
        """Bytes from the start of the file to the end of the last used page."""
        return (self.newest.last_page + 1) * self.newest.page_size

    @property
    def main_tree(self) -> Tree:
        """The tree that names the tables of the newest snapshot."""
        return Tree(*TREE.unpack_from(self.newest_raw, _MAIN_TREE_AT))

    @property
    def free_tree(self) -> Tree:
        return Tree(*TREE.unpack_from(self.newest_raw, _FREE_TREE_AT))

    @property
    def newest_raw(self) -> bytes:
        """The used bytes of the newer page."""
        start = 0 if parse_meta(self.raw) == self.newest else self.newest.page_size
        return self.raw[start : start + _META.size]


def empty_file(page_size: int) -> bytes:
    """Returns a data file without tables, as LMDB creates it on a machine with pages of this size."""
    free_tree = TREE.pack(page_size, _FREE_TREE_FLAGS, 0, 0, NO_PAGE)
    meta = struct.pack("<II16x", MAGIC, DATA_VERSION) + free_tree + TREE.pack(*EMPTY) + struct.pack("<QQ", 1, 0)
    pages = (PAGE_HEADER.pack(number, 0, _META_FLAG, 0, 0) + meta for number in (0, 1))
    return b"".join(page.ljust(page_size, b"\0") for page in pages)


def parse_meta(page: bytes) -> MetaPage | None:
    """None if these bytes are not a meta page of this format."""
    if len(page) < _META.size or not page[_FLAGS_AT] & _META_FLAG:
        return None
    magic, version, _, _, page_size, _, _, _, _, _, _, free_root, last_page, txn_id = _META.unpack_from(page)
    if magic != MAGIC or version != DATA_VERSION:
        return None
    if page_size & (page_size - 1) or not MIN_PAGE_BYTES <= page_size <= MAX_PAGE_BYTES or last_page < 1:
        return None
    return MetaPage(page_size, free_root, last_page, txn_id)


def parse_metas(raw: bytes) -> MetaPages | None:
    """`raw` starts with the first two pages; what follows them is ignored. None if either is not a meta page."""
    first = parse_meta(raw)
    if first is None or len(raw) < 2 * first.page_size:
        return None
    second = parse_meta(raw[first.page_size :])
    if second is None or second.page_size != first.page_size:
        return None
    return MetaPages(raw[: 2 * first.page_size], first if first.txn_id > second.txn_id else second)


def read_metas(fd: int, path: Path) -> MetaPages:
    """The meta pages of an open data file. Raises CorruptionError if it is not one."""
    raw = os.pread(fd, 2 * MAX_PAGE_BYTES, 0)
    metas = parse_metas(raw)
    if metas is None:
        raise CorruptionError(
            path,
            "this is not an LMDB 0.9 data file" if raw else "the file is empty",
            REBUILD,
        )
    return metas


# --- trees --------------------------------------------------------------------------------------------------

_BRANCH_NODE: Final = Struct("<HHH")
"""Child page number, in three parts; then the key, which is not needed here."""
_FREE_NODE: Final = Struct("<4xHHQQ")
"""In the free-list tree: flags, key size (8), key (transaction id), then the number of pages, or the page with it."""
_U64: Final = Struct("<Q")


def count_free_pages(fd: int, meta: MetaPage, path: Path, since_txn_id: int = 0) -> int:
    """Pages on the free list of a snapshot: LMDB uses them before the file grows. `since_txn_id`: only those that this
    transaction and later ones have freed. There must be no commit while this runs. Raises CorruptionError."""
    return sum(count for count, _ in _free_lists(fd, meta, path, since_txn_id))


def free_pages(fd: int, meta: MetaPage, path: Path) -> Iterator[int]:
    """The numbers of the free pages, in any order. Raises CorruptionError."""
    for count, offset in _free_lists(fd, meta, path):
        numbers = os.pread(fd, count * _U64.size, offset)
        if len(numbers) < count * _U64.size:
            raise _corrupt_list(path)
        for (number,) in _U64.iter_unpack(numbers):
            if number > meta.last_page:
                raise _corrupt_list(path)
            yield number


def _corrupt_list(path: Path) -> CorruptionError:
    return CorruptionError(path, "its free page list is corrupt", REBUILD)


def _free_lists(fd: int, meta: MetaPage, path: Path, since_txn_id: int = 0) -> Iterator[tuple[int, int]]:
    """Number of pages in each list, and where in the file their numbers start.

    Reads the free-list tree: transaction id -> (number of pages 8B, page numbers 8B each). It has one entry for each
    transaction whose pages are not reused yet. Checkpoints keep it short; an old pin makes it long.

    A disk that lost acknowledged writes may leave anything there, including arbitrary numbers and cycles.
    """
    if meta.free_root == NO_PAGE:
        return
    size, todo = meta.page_size, [meta.free_root]
    pages_left = meta.last_page + 1
    """How many pages can still be free or a part of the tree."""
    while todo:
        number = todo.pop()
        pages_left -= 1
        if number > meta.last_page or pages_left < 0:
            raise _corrupt_list(path)
        try:
            children, lists = _read_free_page(fd, size, number, meta.last_page)
        except (struct.error, TypeError):
            raise _corrupt_list(path) from None
        todo += children
        for txn_id, count, begin in lists:
            pages_left -= count
            if pages_left < 0:
                raise _corrupt_list(path)
            if txn_id >= since_txn_id:
                yield count, begin


def _read_free_page(fd: int, size: int, number: int, last_page: int) -> tuple[list[int], list[tuple[int, int, int]]]:
    """The pages below a page of the free-list tree, and its lists as (transaction id, number of pages, offset). Raises
    struct.error or TypeError if it is not such a page."""
    at = number * size
    page = os.pread(fd, size, at)
    _, _, flags, lower, _ = PAGE_HEADER.unpack_from(page)
    offsets = memoryview(page)[PAGE_HEADER.size : lower].cast("H")
    if flags & BRANCH_PAGE:
        parts = [_BRANCH_NODE.unpack_from(page, node) for node in offsets]
        return [low | middle << 16 | high << 32 for low, middle, high in parts], []
    lists = []
    for node in offsets:
        node_flags, _, txn_id, count = _FREE_NODE.unpack_from(page, node)
        begin = at + node + _FREE_NODE.size
        if node_flags & BIG_DATA:
            if count > last_page:
                raise struct.error("the list is past the end of the file")
            begin = count * size + PAGE_HEADER.size + _U64.size
            (count,) = _U64.unpack(os.pread(fd, _U64.size, begin - _U64.size))
        lists.append((txn_id, count, begin))
    return [], lists
