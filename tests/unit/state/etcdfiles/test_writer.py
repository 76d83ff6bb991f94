"""Files of many shapes, read again by our reader, and checked by bbolt's own program where Go can build it."""

from __future__ import annotations

import subprocess
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

import pytest

from bench.etcd import VERSION
from raftkv.state.etcdfiles.bbolt import writer
from raftkv.state.etcdfiles.bbolt.layout import PAGE_BYTES, BboltError
from raftkv.state.etcdfiles.bbolt.reader import BboltReader
from raftkv.state.etcdfiles.bbolt.writer import LEAF_BYTES, FileWriter, Item, SmallBucket, file_start
from tests.support.etcd_tools import ToolMissingError, program_of

MAX_CHILDREN = 113
"""In a branch of one page, with keys of 20 bytes."""


class Generated:
    """A bucket of any size. Its keys have 20 bytes."""

    longest_key = 20

    def __init__(self, name: bytes, count: int, value: Callable[[int], bytes], guess_bytes: int = 0) -> None:
        self.name = name
        self._count = count
        self._value = value
        self._guess_bytes = guess_bytes

    def sizes(self) -> Iterator[Sequence[int]]:
        yield from ([20 + len(value) + self._guess_bytes] for _, value in self.items())

    def items(self) -> Iterator[Item]:
        return ((b"%020d" % number, self._value(number)) for number in range(self._count))


def save(path: Path, buckets: Sequence[writer.Bucket]) -> int:
    """Returns the size that was known before the first byte was written."""
    file_writer = FileWriter(buckets)
    size_bytes = file_writer.plan()
    path.write_bytes(b"".join(file_writer.pages()))
    return size_bytes


@pytest.fixture(scope="session")
def bbolt(tmp_path_factory: pytest.TempPathFactory) -> Path:
    try:
        return program_of(VERSION, "bbolt", tmp_path_factory.mktemp("bbolt"))
    except ToolMissingError as reason:
        pytest.skip(str(reason))


SHAPES: dict[str, list[writer.Bucket]] = {
    "no bucket": [],
    "empty buckets": [SmallBucket(b"a", []), Generated(b"b", 0, bytes)],
    "one item": [SmallBucket(b"key", [(b"k", b"v")])],
    "an item without a value": [SmallBucket(b"key", [(b"k", b"")])],
    "the longest inline bucket and a longer one": [
        SmallBucket(b"inline", [(b"k", bytes(writer.INLINE_BYTES - 33))]),
        SmallBucket(b"tree", [(b"k", bytes(writer.INLINE_BYTES - 32))]),
    ],
    "values over a page": [Generated(b"key", 50, lambda n: b"x" * (PAGE_BYTES + n * 100))],
    "values of 1 MB among small ones": [Generated(b"key", 30, lambda n: bytes(1 << 20 if n % 5 == 0 else n))],
    "leaves that are exactly full": [Generated(b"key", 9, lambda _: bytes((LEAF_BYTES - 16) // 4 - 36))],
    "sizes that were guessed too high": [Generated(b"key", 3000, lambda n: bytes(n % 90), guess_bytes=7)],
    "two levels of branches": [Generated(b"key", MAX_CHILDREN * 2 + 1, lambda _: bytes(LEAF_BYTES - 60))],
    "very long keys": [SmallBucket(b"key", [(b"%03d" % n + b"k" * 30000, b"v") for n in range(40)])],
    "several trees": [Generated(b"%d" % n, 400 * n, lambda n: bytes(n % 300)) for n in range(4)],
}


@pytest.mark.parametrize("shape", SHAPES)
def test_file_round_trips(shape: str, tmp_path: Path) -> None:
    path = tmp_path / "db"
    assert save(path, SHAPES[shape]) == path.stat().st_size
    assert path.read_bytes().startswith(file_start())
    with BboltReader(path) as file:
        assert {name: list(bucket.items()) for name, bucket in file.buckets()} == {
            bucket.name: list(bucket.items()) for bucket in SHAPES[shape]
        }


@pytest.mark.parametrize("shape", SHAPES)
def test_bbolt_finds_no_fault(shape: str, bbolt: Path, tmp_path: Path) -> None:
    save(tmp_path / "db", SHAPES[shape])
    checked = subprocess.run([bbolt, "check", tmp_path / "db"], capture_output=True, text=True, timeout=60, check=False)
    assert (checked.returncode, checked.stdout.strip()) == (0, "OK"), checked.stderr


@pytest.mark.parametrize("leaves", [1, 2, MAX_CHILDREN, MAX_CHILDREN + 1, 2 * MAX_CHILDREN + 1, MAX_CHILDREN**2 + 1])
def test_every_branch_has_two_children_or_more(leaves: int) -> None:
    """bbolt stops its process when it merges a node that has no sibling."""
    plan = writer.TreePlan()
    plan.add([LEAF_BYTES] * leaves)
    plan.finish(20)
    assert len(plan.item_counts) == leaves
    for level in plan.levels:
        shares = [level.share(node) for node in range(level.nodes)]
        assert sum(shares) == level.children
        assert 2 <= min(shares) <= max(shares) <= MAX_CHILDREN


def test_items_that_grew_after_the_first_pass_are_rejected() -> None:
    class Growing(Generated):
        def sizes(self) -> Iterator[Sequence[int]]:
            yield [2000]

    file_writer = FileWriter([Growing(b"key", 1, lambda _: bytes(5000))])
    file_writer.plan()
    with pytest.raises(BboltError, match="larger than in the first pass"):
        list(file_writer.pages())


def test_items_that_went_missing_after_the_first_pass_are_rejected() -> None:
    class Shrinking(Generated):
        def sizes(self) -> Iterator[Sequence[int]]:
            yield [2000] * 5

    file_writer = FileWriter([Shrinking(b"key", 4, lambda _: bytes(1900))])
    file_writer.plan()
    with pytest.raises(BboltError, match="differ from the first pass"):
        list(file_writer.pages())


def test_an_item_that_bbolt_cannot_read_is_rejected() -> None:
    with pytest.raises(BboltError, match="bbolt takes at most"):
        FileWriter([Generated(b"key", 2, lambda _: b"", guess_bytes=1 << 31)]).plan()
