"""Reads a bbolt file from the first key of a bucket to its last. It changes nothing and takes no lock.

The file may be truncated, corrupt or malicious. So no number in it is used before it is checked, and there is no
recursion. Memory holds one node of each level, and never more than the file has: elements that overlap are rejected.
Reading always terminates: each node but an empty root has a key, and all keys of a bucket must ascend, so a page that
is reached twice is an error. A bucket cannot have more bytes than the file.

A valid tree does not prove that the values are correct: only the meta pages have a checksum.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from pathlib import Path
from typing import Final, Self

from raftkv.state.etcdfiles.bbolt.layout import (
    BRANCH,
    BRANCH_PAGE,
    BUCKET,
    BUCKET_FLAG,
    LEAF,
    LEAF_PAGE,
    MAGIC,
    MAX_KEY_BYTES,
    MAX_PAGE_BYTES,
    META_BYTES,
    META_PAGE,
    MIN_PAGE_BYTES,
    PAGE,
    BboltError,
    Meta,
    unpack_meta,
)

FIRST_DATA_PAGE: Final = 2
"""Pages 0 and 1 are the meta pages."""
MAX_READ_NODE_BYTES: Final = 512 << 20
"""A longer node is rejected, because it must fit into memory."""
MAX_DEPTH: Final = 64
"""Nodes from the root to a leaf. A branch has at least two children, so no file is large enough for more."""


class BboltReader:
    """An open file in its newest state. Close it, or use it in a `with`."""

    __slots__ = ("_fd", "_root", "file_bytes", "meta", "read_bytes")

    def __init__(self, path: Path) -> None:
        """Raises BboltError if it is not a whole bbolt file, OSError."""
        self._fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
        try:
            self.file_bytes = os.fstat(self._fd).st_size
            self.meta = _newest_meta(self._fd)
            self.read_bytes = 0
            """How much of the file was read so far, for a progress bar."""
            if self.size_bytes > self.file_bytes:
                raise BboltError(f"the file ends after {self.file_bytes:,} of {self.size_bytes:,} bytes")
            self._root = Bucket(self, self.meta.root, None)
        except BaseException:
            os.close(self._fd)
            raise

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_exception: object) -> None:
        self.close()

    def close(self) -> None:
        os.close(self._fd)

    @property
    def size_bytes(self) -> int:
        """Up to the end of the last page in use; the file may be longer."""
        return self.meta.end * self.meta.page_bytes

    def buckets(self) -> Iterator[tuple[bytes, Bucket]]:
        """(name, bucket) in the order of their names. Raises BboltError."""
        for name, value in self._root.elements(BUCKET_FLAG):
            yield name, self._bucket(value)

    def bucket(self, name: bytes) -> Bucket | None:
        """Raises BboltError."""
        return next((bucket for each, bucket in self.buckets() if each == name), None)

    def _bucket(self, value: bytes) -> Bucket:
        if len(value) < BUCKET.size:
            raise BboltError(f"a bucket has a header of {len(value)} bytes")
        root, _sequence = BUCKET.unpack_from(value)
        return Bucket(self, root, None if root else value[BUCKET.size :])

    def node(self, page: int) -> bytes:
        """The bytes of a branch or leaf, with those that continue on the following pages. Raises BboltError."""
        size = self.meta.page_bytes
        if not FIRST_DATA_PAGE <= page < self.meta.end:
            raise BboltError(f"the file refers to page {page}, but its data is in pages 2 to {self.meta.end - 1}")
        raw = self._read(page * size, size)
        found, flags, count, overflow = PAGE.unpack_from(raw)
        if found != page or flags not in (BRANCH_PAGE, LEAF_PAGE):
            raise BboltError(f"page {page} has the number {found} and the type {flags:#x}")
        if not overflow:
            return raw
        if page + overflow >= self.meta.end:
            raise BboltError(f"page {page} extends past the end of the data")
        node_bytes = self._node_bytes(page * size, flags, count)
        if node_bytes > min((overflow + 1) * size, MAX_READ_NODE_BYTES):
            raise BboltError(f"page {page} has {overflow} more pages, too few for {node_bytes:,} bytes")
        return raw + self._read((page + 1) * size, node_bytes - size) if node_bytes > size else raw

    def _node_bytes(self, at: int, flags: int, count: int) -> int:
        """How long the node at this position is, according to its last element. A corrupt `overflow` may claim far
        more."""
        if not count:
            return PAGE.size
        element = LEAF if flags == LEAF_PAGE else BRANCH
        last = PAGE.size + (count - 1) * element.size
        fields = element.unpack(self._read(at + last, element.size))
        return last + (sum(fields[1:]) if flags == LEAF_PAGE else fields[0] + fields[1])

    def _read(self, at: int, size: int) -> bytes:
        parts: list[bytes] = []
        while size:
            part = os.pread(self._fd, size, at)  # the kernel returns at most 2 GiB per call
            if not part:
                raise BboltError(f"the file ends at byte {at:,}, in the middle of a page")
            parts.append(part)
            at, size = at + len(part), size - len(part)
            self.read_bytes += len(part)
        return parts[0] if len(parts) == 1 else b"".join(parts)


class Bucket:
    """The keys and values of one bucket."""

    __slots__ = ("_file", "_inline", "_root")

    def __init__(self, file: BboltReader, root: int, inline: bytes | None) -> None:
        self._file = file
        self._root = root
        self._inline = inline
        """The only node, if the bucket has no pages of its own."""

    def items(self) -> Iterator[tuple[bytes, bytes]]:
        """(key, value) in key order. Raises BboltError, also if there is a bucket among them."""
        return self.elements(0)

    def elements(self, flags: int) -> Iterator[tuple[bytes, bytes]]:
        """Like `items`. `flags`: those that all elements must have."""
        last: bytes | None = None
        for node, min_key in self._leaves():
            elements = _leaf_elements(node, flags, last, min_key)
            if elements:
                last = elements[-1][0]
                yield from elements

    def _leaves(self) -> Iterator[tuple[bytes, bytes]]:
        """(leaf, its first key according to its parent)."""
        if self._inline is not None:
            yield self._inline, b""
            return
        node, min_key = self._file.node(self._root), b""
        read_bytes = 0
        above: list[Iterator[tuple[bytes, int]]] = []
        """The children that are left to read, for each branch from the root down."""
        while True:
            read_bytes += len(node)
            if read_bytes > self._file.size_bytes:
                raise BboltError("the same pages are in several nodes")
            _page, flags, count, _overflow = PAGE.unpack_from(node)
            if not count and (above or flags == BRANCH_PAGE):
                raise BboltError(f"page {_page} is empty")
            if flags == BRANCH_PAGE:
                above.append(_children(node))
                if len(above) >= MAX_DEPTH:
                    raise BboltError(f"the pages form a cycle at page {_page}")
            else:
                yield node, min_key
            child = None
            while above and (child := next(above[-1], None)) is None:
                above.pop()
            if child is None:
                return
            min_key, page = child
            node = self._file.node(page)


def _children(node: bytes) -> Iterator[tuple[bytes, int]]:
    """(first key, page) of each child of a branch."""
    count = PAGE.unpack_from(node)[2]
    end = PAGE.size + count * BRANCH.size
    if end > len(node):
        raise BboltError(f"a branch of {len(node)} bytes cannot have {count} children")
    at = PAGE.size
    for pos, key_bytes, page in BRANCH.iter_unpack(node[at:end]):
        start = at + pos
        if start < end or start + key_bytes > len(node) or key_bytes > MAX_KEY_BYTES:
            raise BboltError(f"a key of {key_bytes} bytes does not lie within its branch")
        end = start + key_bytes
        yield node[start:end], page
        at += BRANCH.size


def _leaf_elements(node: bytes, flags: int, last: bytes | None, min_key: bytes) -> list[tuple[bytes, bytes]]:
    """(key, value) of each element. `last`: the key before them. `min_key`: the lowest key that they may have."""
    size = len(node)
    if size < PAGE.size:
        raise BboltError(f"a leaf has only {size} bytes")
    _page, page_flags, count, _overflow = PAGE.unpack_from(node)
    end = PAGE.size + count * LEAF.size
    if page_flags != LEAF_PAGE or end > size:
        raise BboltError(f"a leaf of {size} bytes has the type {page_flags:#x} and {count} elements")
    elements = []
    at = PAGE.size
    for element_flags, pos, key_bytes, value_bytes in LEAF.iter_unpack(node[at:end]):
        start = at + pos
        middle = start + key_bytes
        stop = middle + value_bytes
        if start < end or stop > size or key_bytes > MAX_KEY_BYTES:
            raise BboltError(f"an element of {key_bytes} + {value_bytes} bytes does not lie within its leaf")
        key = node[start:middle]
        if element_flags != flags:
            raise BboltError(f"{key[:40]!r} has the flags {element_flags:#x}, where all have {flags:#x}")
        if (last is not None and key <= last) or key < min_key:
            raise BboltError(f"the key {key[:40].hex()} is out of order")
        elements.append((key, node[middle:stop]))
        last, end = key, stop
        at += LEAF.size
    return elements


# --- the meta pages ---------------------------------------------------------------------------------------------------


def is_bbolt(head: bytes) -> bool:
    """Whether a file with these first bytes is a bbolt file, perhaps a corrupt one. `head`: the first two pages."""
    magic = MAGIC.to_bytes(4, "little")
    return any(head[at + PAGE.size : at + PAGE.size + 4] == magic for at in _meta_positions())


def _newest_meta(fd: int) -> Meta:
    """The newest valid meta page. The other one may be torn by a crash."""
    found: list[Meta] = []
    why = BboltError("this is not a bbolt file")
    for at in _meta_positions():
        raw = os.pread(fd, PAGE.size + META_BYTES, at)
        if raw[PAGE.size : PAGE.size + 4] != MAGIC.to_bytes(4, "little"):
            continue
        try:
            found.append(_meta(raw, at))
        except BboltError as failure:
            why = failure
        if at and found:
            break  # after the second one there is only data
    if not found:
        raise why
    return max(found, key=lambda each: each.txid)


def _meta_positions() -> Iterator[int]:
    """Where meta pages can start: the first at 0, the second after a page of any possible size."""
    yield 0
    at = MIN_PAGE_BYTES
    while at <= MAX_PAGE_BYTES:
        yield at
        at *= 2


def _meta(raw: bytes, at: int) -> Meta:
    meta = unpack_meta(raw[PAGE.size :])
    page_bytes = meta.page_bytes
    if not MIN_PAGE_BYTES <= page_bytes <= MAX_PAGE_BYTES or page_bytes & (page_bytes - 1):
        raise BboltError(f"pages cannot have {page_bytes} bytes")
    if at not in (0, page_bytes) or PAGE.unpack_from(raw)[1] != META_PAGE:
        raise BboltError("the meta page is at the wrong offset")
    if not FIRST_DATA_PAGE <= meta.root < meta.end:
        raise BboltError(f"the root is in page {meta.root} of {meta.end}")
    return meta
