"""Writes a bbolt file sequentially, in bounded memory.

The file starts with the page ids of its root and of its end. So there are two passes over the data: the first one only
adds up sizes, which determines the position of every page; the second one writes. Trees are built bottom-up: a branch
follows its last child.

    meta 0 | meta 1 | the tree of each large bucket | the root bucket, which holds the small ones
"""

from __future__ import annotations

from array import array
from collections.abc import Iterable, Iterator, Sequence
from itertools import islice
from struct import pack
from typing import Final, NamedTuple, Protocol

from raftkv.state.etcdfiles.bbolt.layout import (
    BRANCH,
    BRANCH_PAGE,
    BUCKET,
    BUCKET_FLAG,
    LEAF,
    LEAF_PAGE,
    MAX_NODE_BYTES,
    META_PAGE,
    NO_FREELIST,
    PAGE,
    PAGE_BYTES,
    BboltError,
    Meta,
    pack_meta,
)

LEAF_BYTES: Final = 4 * PAGE_BYTES
"""A leaf takes more only if a single item needs it. In leaves of one page, items of a few kilobytes would waste up to
half of the file."""
INLINE_BYTES: Final = PAGE_BYTES // 4
"""Buckets up to this size are inline, as bbolt itself decides."""
_MIN_CHILDREN: Final = 4
"""Minimum children per branch, however long the keys are. bbolt needs two in every branch."""
_META_PAGES: Final = 2
_META_CONSTANT_BYTES: Final = 16
"""Magic, version, page size and flags: the start of every meta page."""

Item = tuple[bytes, bytes]
"""key, value."""


class Bucket(Protocol):
    """A bucket to write. Both methods are called once, and must describe the same items."""

    name: bytes
    longest_key: int
    """No key has more bytes. Read after `sizes`."""

    def sizes(self) -> Iterator[Sequence[int]]:
        """The combined key and value size of each item, in batches of any length. A slight overestimate is allowed if
        the exact size is expensive to compute."""

    def items(self) -> Iterator[Item]:
        """The items in key order."""


class SmallBucket:
    """A bucket whose items are in memory."""

    def __init__(self, name: bytes, items: Iterable[Item]) -> None:
        self.name = name
        self._items = sorted(items)
        self.longest_key = max((len(key) for key, _ in self._items), default=0)

    def sizes(self) -> Iterator[Sequence[int]]:
        yield [len(key) + len(value) for key, value in self._items]

    def items(self) -> Iterator[Item]:
        return iter(self._items)


class FileWriter:
    """One file. First `plan`, then `pages`."""

    def __init__(self, buckets: Iterable[Bucket]) -> None:
        self._buckets = sorted(buckets, key=lambda bucket: bucket.name)
        self._plans: list[tuple[Bucket, TreePlan]] = []
        """The plans of the buckets that are not inline."""
        self._root: dict[bytes, bytes] = {}
        """The items of the root bucket. Those of `_plans` get their page ids when these are written."""
        self._root_pages = 0
        self.size_bytes = 0

    def plan(self) -> int:
        """The first pass. Returns the size of the file in bytes. Raises BboltError if something is too large."""
        pages = _META_PAGES
        for bucket in self._buckets:
            plan = TreePlan()
            for sizes in bucket.sizes():
                plan.add(sizes)
            plan.finish(bucket.longest_key)
            if len(plan.item_counts) == 1 and plan.last_leaf_bytes <= INLINE_BYTES:
                self._root[bucket.name] = BUCKET.pack(0, 0) + _leaf(0, 0, list(bucket.items()))
            else:
                self._root[bucket.name] = BUCKET.pack(0, 0)
                self._plans.append((bucket, plan))
                pages += plan.page_count
        self._root_pages = _pages_for(PAGE.size + sum(LEAF.size + len(k) + len(v) for k, v in self._root.items()))
        self.size_bytes = (pages + self._root_pages) * PAGE_BYTES
        return self.size_bytes

    def pages(self) -> Iterator[bytes]:
        """The file, in chunks of one or more pages."""
        end = self.size_bytes // PAGE_BYTES
        root = end - self._root_pages
        for page_id, txid in ((0, 2), (1, 1)):  # bbolt writes the next meta page over the older one
            meta = Meta(PAGE_BYTES, root, 0, NO_FREELIST, end, txid)
            yield (PAGE.pack(page_id, META_PAGE, 0, 0) + pack_meta(meta)).ljust(PAGE_BYTES, b"\0")
        page_id = _META_PAGES
        for bucket, plan in self._plans:
            yield from _tree(bucket, plan, page_id)
            page_id += plan.page_count
            self._root[bucket.name] = BUCKET.pack(page_id - plan.top_pages, 0)
        assert page_id == root, "the plan has other pages"
        yield _leaf(root, self._root_pages, list(self._root.items()), BUCKET_FLAG)


def file_start() -> bytes:
    """The bytes with which each file starts, whatever is in it."""
    start = PAGE.pack(0, META_PAGE, 0, 0) + pack_meta(Meta(PAGE_BYTES, 0, 0, 0, 0, 0))
    return start[: PAGE.size + _META_CONSTANT_BYTES]


class Level(NamedTuple):
    """One level of branches in a tree."""

    children: int
    nodes: int

    def share(self, node: int) -> int:
        """Children of that node: they are spread evenly."""
        return (node + 1) * self.children // self.nodes - node * self.children // self.nodes


class TreePlan:
    """How the items of one bucket are distributed over pages."""

    __slots__ = ("_item_count", "_leaf_bytes", "branch_pages", "item_counts", "leaf_pages", "levels", "page_count")

    def __init__(self) -> None:
        self._item_count = 0
        self._leaf_bytes = PAGE.size
        """Size of the leaf that is being filled."""
        self.item_counts = array("H")
        """Item count of each leaf."""
        self.leaf_pages = array("I")
        """Pages of each leaf."""
        self.levels: list[Level] = []
        """The lowest level of branches first."""
        self.branch_pages = 0
        """Pages of each branch."""
        self.page_count = 0

    def add(self, sizes: Iterable[int]) -> None:
        """The next items, by their sizes."""
        leaf_bytes, item_count = self._leaf_bytes, self._item_count
        for size in sizes:
            leaf_bytes += size + LEAF.size
            if leaf_bytes > LEAF_BYTES and item_count:
                self._close_leaf(leaf_bytes - size - LEAF.size, item_count)
                leaf_bytes, item_count = PAGE.size + size + LEAF.size, 0
            item_count += 1
        self._leaf_bytes, self._item_count = leaf_bytes, item_count

    def _close_leaf(self, leaf_bytes: int, item_count: int) -> None:
        if leaf_bytes > MAX_NODE_BYTES:
            raise BboltError(f"an item of {leaf_bytes:,} bytes; bbolt takes at most {MAX_NODE_BYTES:,}")
        self.item_counts.append(item_count)
        self.leaf_pages.append(_pages_for(leaf_bytes))

    def finish(self, longest_key: int) -> None:
        """Call after the last item."""
        self._close_leaf(self._leaf_bytes, self._item_count)
        element_bytes = BRANCH.size + longest_key
        max_children = max(_MIN_CHILDREN, (PAGE_BYTES - PAGE.size) // element_bytes)
        self.branch_pages = _pages_for(PAGE.size + max_children * element_bytes)
        nodes = len(self.item_counts)
        while nodes > 1:
            self.levels.append(Level(nodes, -(-nodes // max_children)))
            nodes = self.levels[-1].nodes
        self.page_count = sum(self.leaf_pages) + sum(level.nodes for level in self.levels) * self.branch_pages

    @property
    def last_leaf_bytes(self) -> int:
        return self._leaf_bytes

    @property
    def top_pages(self) -> int:
        """Pages of the node at the top, which are the last ones of the tree."""
        return self.branch_pages if self.levels else self.leaf_pages[0]


def _pages_for(size_bytes: int) -> int:
    return -(-size_bytes // PAGE_BYTES)


def _tree(bucket: Bucket, plan: TreePlan, page_id: int) -> Iterator[bytes]:
    """The pages of a bucket, from `page_id` on."""
    items = bucket.items()
    waiting: list[list[tuple[bytes, int]]] = [[] for _ in plan.levels]
    """For each level: first key and page id of the children that have no parent yet."""
    done = [0] * len(plan.levels)
    last_key = b""
    for item_count, page_count in zip(plan.item_counts, plan.leaf_pages, strict=True):
        leaf = list(islice(items, item_count))
        if len(leaf) != item_count or (leaf and leaf[0][0] <= last_key):
            raise BboltError(f"the items of the bucket {bucket.name!r} differ from the first pass")
        yield _leaf(page_id, page_count, leaf)
        if not plan.levels:
            break
        last_key = leaf[-1][0]
        child = (leaf[0][0], page_id)
        page_id += page_count
        for number, level in enumerate(plan.levels):
            children = waiting[number]
            children.append(child)
            if len(children) < level.share(done[number]):
                break
            yield _branch(page_id, plan.branch_pages, children)
            child = (children[0][0], page_id)
            page_id += plan.branch_pages
            waiting[number] = []
            done[number] += 1
    if next(items, None) is not None:  # this also lets the bucket check its items as a whole
        raise BboltError(f"the bucket {bucket.name!r} has more items than in the first pass")


def _branch(page_id: int, page_count: int, children: Sequence[tuple[bytes, int]]) -> bytes:
    elements = []
    at = BRANCH.size * len(children)
    for key, child in children:
        elements.append(BRANCH.pack(at, len(key), child))
        at += len(key) - BRANCH.size
    head = PAGE.pack(page_id, BRANCH_PAGE, len(children), page_count - 1)
    return b"".join((head, *elements, *(key for key, _ in children))).ljust(page_count * PAGE_BYTES, b"\0")


def _leaf(page_id: int, page_count: int, items: Sequence[Item], flags: int = 0) -> bytes:
    """The bytes of a leaf. `page_count` 0: the page of an inline bucket, which is as long as its content."""
    numbers: list[int] = []
    parts = [b"", b""]
    at = LEAF.size * len(items)
    for key, value in items:
        key_bytes, value_bytes = len(key), len(value)
        numbers += (flags, at, key_bytes, value_bytes)
        at += key_bytes + value_bytes - LEAF.size
        parts.append(key)
        parts.append(value)
    parts[0] = PAGE.pack(page_id, LEAF_PAGE, len(items), max(page_count - 1, 0))
    parts[1] = pack(f"<{len(numbers)}I", *numbers)
    if page_count:
        free_bytes = page_count * PAGE_BYTES - PAGE.size - LEAF.size * len(items) - at
        if free_bytes < 0:
            raise BboltError(f"page {page_id}: its items are larger than in the first pass")
        parts.append(bytes(free_bytes))
    return b"".join(parts)
