"""The reader on files written by etcd, and on corrupt files."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from pathlib import Path
from random import Random

import pytest

from raftkv.state.etcdfiles.bbolt.layout import (
    BRANCH,
    BRANCH_PAGE,
    BUCKET,
    BUCKET_FLAG,
    LEAF,
    LEAF_PAGE,
    META_PAGE,
    PAGE,
    PAGE_BYTES,
    BboltError,
    Meta,
    pack_meta,
)
from raftkv.state.etcdfiles.bbolt.reader import BboltReader, is_bbolt
from tests.support.archives import unpack

ARCHIVES = sorted((Path(__file__).parents[3] / "e2e" / "etcdfiles").glob("etcd-*.tar.xz"))
Content = dict[bytes, dict[bytes, bytes]]


def read(path: Path) -> Content:
    with BboltReader(path) as file:
        return {name: dict(bucket.items()) for name, bucket in file.buckets()}


@pytest.fixture(scope="module", params=ARCHIVES, ids=lambda path: path.name.removesuffix(".tar.xz"))
def etcd_file(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A snapshot written by etcd."""
    directory = tmp_path_factory.mktemp("etcd")
    unpack(request.param, directory)
    return directory / "snapshot.db"


def test_a_file_of_etcd_is_read(etcd_file: Path) -> None:
    content = read(etcd_file)
    assert set(content) >= {b"key", b"meta", b"lease", b"alarm", b"auth", b"authUsers", b"authRoles", b"members"}
    assert content[b"alarm"] == {}
    assert len(content[b"lease"]) == 2
    assert [key[:8] for key in content[b"key"]] == sorted(key[:8] for key in content[b"key"])
    with BboltReader(etcd_file) as file:
        assert file.bucket(b"nothing") is None
        assert file.size_bytes <= etcd_file.stat().st_size


# --- synthetic files --------------------------------------------------------------------------------------------------


def page(number: int, flags: int, elements: bytes, count: int, overflow: int = 0) -> bytes:
    raw = PAGE.pack(number, flags, count, overflow) + elements
    return raw.ljust((overflow + 1) * PAGE_BYTES, b"\0")


def leaf(number: int, items: Iterable[tuple[bytes, bytes]], flags: int = 0, overflow: int = 0) -> bytes:
    items = list(items)
    heads, data = b"", b""
    for at, (key, value) in enumerate(items):
        heads += LEAF.pack(flags, (len(items) - at) * LEAF.size + len(data), len(key), len(value))
        data += key + value
    return page(number, LEAF_PAGE, heads + data, len(items), overflow)


def branch(number: int, children: Iterable[tuple[bytes, int]]) -> bytes:
    children = list(children)
    heads, data = b"", b""
    for at, (key, child) in enumerate(children):
        heads += BRANCH.pack((len(children) - at) * BRANCH.size + len(data), len(key), child)
        data += key
    return page(number, BRANCH_PAGE, heads + data, len(children))


def file_of(path: Path, *pages: bytes, txids: tuple[int, int] = (4, 5), end: int = 0) -> Path:
    """The root is page 2, with one bucket whose root is page 3."""
    body = b"".join(pages)
    end = end or 3 + len(body) // PAGE_BYTES
    metas = b"".join(
        page(at, META_PAGE, pack_meta(Meta(PAGE_BYTES, 2, 0, 0, end, txid)), 0) for at, txid in enumerate(txids)
    )
    path.write_bytes(metas + leaf(2, [(b"all", BUCKET.pack(3, 0))], BUCKET_FLAG) + body)
    return path


ITEMS = {b"%03d" % number: b"v" * (number % 40) for number in range(100)}


def half(number: int, which: int) -> bytes:
    return leaf(number, list(ITEMS.items())[50 * which : 50 * which + 50])


def test_branches_and_long_values(tmp_path: Path) -> None:
    long = {b"200": b"x" * 10_000, b"201": b"y"}
    pages = (
        branch(3, [(b"000", 4), (b"050", 5), (b"200", 6)]),
        half(4, 0),
        half(5, 1),
        leaf(6, long.items(), overflow=2),
    )
    assert read(file_of(tmp_path / "file", *pages)) == {b"all": ITEMS | long}


def test_an_inline_bucket(tmp_path: Path) -> None:
    inline = leaf(0, [(b"a", b"1"), (b"b", b"2")])[:100]
    path = file_of(tmp_path / "file", leaf(3, []))
    raw = bytearray(path.read_bytes())
    raw[2 * PAGE_BYTES : 3 * PAGE_BYTES] = leaf(2, [(b"in", BUCKET.pack(0, 0) + inline)], BUCKET_FLAG)
    path.write_bytes(raw)
    assert read(path) == {b"in": {b"a": b"1", b"b": b"2"}}


def test_newer_valid_meta_page_is_used(tmp_path: Path) -> None:
    path = file_of(tmp_path / "file", leaf(3, ITEMS.items(), overflow=1), txids=(9, 8))
    with BboltReader(path) as file:
        assert file.meta.txid == 9
    raw = bytearray(path.read_bytes())
    raw[PAGE.size + 30] ^= 1
    path.write_bytes(raw)
    with BboltReader(path) as file:
        assert file.meta.txid == 8
    raw[PAGE_BYTES + PAGE.size + 30] ^= 1
    path.write_bytes(raw)
    assert is_bbolt(bytes(raw[: 2 * PAGE_BYTES]))
    with pytest.raises(BboltError, match="the checksum of the meta page is wrong"):
        BboltReader(path)


@pytest.mark.parametrize(
    ("pages", "text"),
    [
        ([branch(3, [(b"000", 3), (b"050", 4)]), half(4, 1), bytes(99 * PAGE_BYTES)], "form a cycle"),
        ([branch(3, [(b"000", 4), (b"050", 4)]), half(4, 0)], "out of order"),
        ([branch(3, [(b"000", 5), (b"050", 4)]), half(4, 0), half(5, 1)], "out of order"),
        ([branch(3, [(b"000", 99)])], "refers to page 99"),
        ([branch(3, [(b"000", 1)])], "refers to page 1"),
        ([branch(3, [(b"000", 4)]), half(5, 0)], "page 4 has the number 5"),
        ([branch(3, [(b"000", 4)]), leaf(4, [])], "page 4 is empty"),
        ([branch(3, [])], "page 3 is empty"),
        ([page(3, 0x10, b"", 1)], "the type 0x10"),
        ([page(3, LEAF_PAGE | BRANCH_PAGE, b"", 1)], "the type 0x3"),
        ([page(3, LEAF_PAGE, b"", 40_000)], "40000 elements"),
        ([page(3, LEAF_PAGE, LEAF.pack(0, 16, 5, 1 << 31), 1)], "does not lie within its leaf"),
        ([page(3, LEAF_PAGE, LEAF.pack(0, 0, 5, 5), 1)], "does not lie within its leaf"),
        ([page(3, LEAF_PAGE, LEAF.pack(0, 16, 40_000, 5), 1, 15)], "does not lie within its leaf"),
        ([page(3, LEAF_PAGE, LEAF.pack(0, 32, 1, 9) + LEAF.pack(0, 17, 1, 9) + b"abc", 2)], "does not lie within"),
        ([page(3, BRANCH_PAGE, BRANCH.pack(32, 2, 4) + BRANCH.pack(17, 1, 5) + b"00", 2), half(4, 0)], "does not lie"),
        ([page(3, BRANCH_PAGE, BRANCH.pack(5000, 5, 4), 1)], "does not lie within its branch"),
        ([page(3, LEAF_PAGE, LEAF.pack(0, 16, 5, 1 << 31), 1, 2)], "has 2 more pages, too few"),
        ([leaf(3, [(b"bucket", BUCKET.pack(3, 0))], BUCKET_FLAG)], "has the flags 0x1, where all have 0x0"),
    ],
)
def test_invalid_pages_are_rejected(pages: list[bytes], text: str, tmp_path: Path) -> None:
    with pytest.raises(BboltError, match=text):
        read(file_of(tmp_path / "file", *pages))


def test_a_node_does_not_take_more_memory_than_its_elements(tmp_path: Path) -> None:
    """Its header says that it continues to the end of a long file."""
    path = file_of(tmp_path / "file", leaf(3, [(b"a", b"1")]), end=1 << 24)
    raw = bytearray(path.read_bytes())
    raw[3 * PAGE_BYTES : 3 * PAGE_BYTES + PAGE.size] = PAGE.pack(3, LEAF_PAGE, 1, (1 << 24) - 10)
    path.write_bytes(raw)
    with path.open("r+b") as file:
        file.truncate((1 << 24) * PAGE_BYTES)
    with BboltReader(path) as opened:
        assert {name: dict(bucket.items()) for name, bucket in opened.buckets()} == {b"all": {b"a": b"1"}}
        assert opened.read_bytes < 10 * PAGE_BYTES


def test_pages_of_one_node_cannot_be_nodes_themselves(tmp_path: Path) -> None:
    """Otherwise a small file could take hours to read: here each leaf continues to the end of the file."""
    count = 20
    leaves = [
        page(4 + at, LEAF_PAGE, LEAF.pack(0, 16, 1, (count - at - 1) * PAGE_BYTES) + b"%c" % (97 + at), 1)
        for at in range(count)
    ]
    for at in range(count):
        leaves[at] = PAGE.pack(4 + at, LEAF_PAGE, 1, count - at - 1) + leaves[at][PAGE.size :]
    path = file_of(tmp_path / "file", branch(3, [(b"%c" % (97 + at), 4 + at) for at in range(count)]), *leaves)
    with BboltReader(path) as file:
        with pytest.raises(BboltError, match="are in several nodes"):
            [dict(bucket.items()) for _, bucket in file.buckets()]
        assert file.read_bytes < 2 * path.stat().st_size


# --- random corruption ------------------------------------------------------------------------------------------------


def flip(raw: bytearray, random: Random) -> None:
    for _ in range(random.choice((1, 2, 20))):
        raw[random.randrange(len(raw))] ^= 1 << random.randrange(8)


def flip_in_a_header(raw: bytearray, random: Random) -> None:
    at = random.randrange(2, len(raw) // PAGE_BYTES) * PAGE_BYTES + random.randrange(64)
    raw[at] = random.randrange(256)


def cut(raw: bytearray, random: Random) -> None:
    del raw[random.randrange(len(raw)) :]


def swap_pages(raw: bytearray, random: Random) -> None:
    one, other = (random.randrange(len(raw) // PAGE_BYTES) * PAGE_BYTES for _ in range(2))
    first, second = bytes(raw[one : one + PAGE_BYTES]), bytes(raw[other : other + PAGE_BYTES])
    raw[one : one + PAGE_BYTES], raw[other : other + PAGE_BYTES] = second, first


def copy_a_page(raw: bytearray, random: Random) -> None:
    one, other = (random.randrange(len(raw) // PAGE_BYTES) * PAGE_BYTES for _ in range(2))
    raw[one : one + PAGE_BYTES] = raw[other : other + PAGE_BYTES]


@pytest.mark.parametrize("corrupt", [flip, flip_in_a_header, cut, swap_pages, copy_a_page])
def test_a_corrupt_file_is_rejected_or_read_to_its_end(
    corrupt: Callable[[bytearray, Random], None], etcd_file: Path, tmp_path: Path
) -> None:
    """The reader always terminates, and raises only BboltError. A changed value cannot be noticed here."""
    intact, whole = etcd_file.read_bytes(), read(etcd_file)
    rejected = 0
    for seed in range(100):
        raw = bytearray(intact)
        corrupt(raw, Random(seed))
        (tmp_path / "corrupt").write_bytes(raw)
        try:
            found = read(tmp_path / "corrupt")
        except BboltError:
            rejected += 1
        else:
            assert sum(map(len, found.values())) <= sum(map(len, whole.values())) + 1
    assert rejected or corrupt is flip


@pytest.mark.parametrize(
    ("root", "text"),
    [
        (leaf(2, [(b"a", b"123")], BUCKET_FLAG), "a header of 3 bytes"),
        (leaf(2, [(b"a", BUCKET.pack(0, 0) + b"123")], BUCKET_FLAG), "only 3 bytes"),
        (page(2, BRANCH_PAGE, b"", 999), "cannot have 999 children"),
        (page(2, BRANCH_PAGE, b"", 0, 1), "page 2 is empty"),
    ],
    ids=["header", "inline", "children", "empty"],
)
def test_an_invalid_root_is_rejected(root: bytes, text: str, tmp_path: Path) -> None:
    path = file_of(tmp_path / "file", leaf(3, []))
    with path.open("r+b") as file:
        file.seek(2 * PAGE_BYTES)
        file.write(root)
    with pytest.raises(BboltError, match=text):
        read(path)


@pytest.mark.parametrize(
    ("page_bytes", "root", "text"), [(5000, 2, "cannot have 5000 bytes"), (PAGE_BYTES, 4, "in page 4 of 4")]
)
def test_an_impossible_meta_page_is_rejected(page_bytes: int, root: int, text: str, tmp_path: Path) -> None:
    (tmp_path / "file").write_bytes(page(0, META_PAGE, pack_meta(Meta(page_bytes, root, 0, 0, 4, 1)), 0))
    with pytest.raises(BboltError, match=text):
        read(tmp_path / "file")
