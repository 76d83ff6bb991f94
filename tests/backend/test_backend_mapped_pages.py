"""New pages leave the map before a checkpoint writes them, and nothing that was written to them is lost."""

from __future__ import annotations

import mmap
import os
from pathlib import Path

import pytest
from backend_support import Stores, checkpoint, content, fill

from raftkv.backend.durability import mapped_pages
from raftkv.backend.durability.mapped_pages import MappedPages

SIZE_BYTES = 64 * mmap.PAGESIZE


def mapped_bytes(path: Path) -> int:
    """Of this file, in all maps of the process."""
    inode, total, is_ours = b"%d" % path.stat().st_ino, 0, False
    for line in Path("/proc/self/smaps").read_bytes().splitlines():
        words = line.split()
        if not words[0].endswith(b":"):
            is_ours = words[4] == inode and os.fsencode(path.name) in line
        elif is_ours and words[0] == b"Rss:":
            total += int(words[1]) << 10
    return total


@pytest.fixture
def calls(monkeypatch: pytest.MonkeyPatch) -> list[tuple[int, int]]:
    """(address, length) of each call, which then does nothing."""
    calls: list[tuple[int, int]] = []
    monkeypatch.setattr(mapped_pages, "_madvise", lambda address, size_bytes, _: calls.append((address, size_bytes)))
    return calls


@pytest.mark.parametrize("name", ["store", "a store with blanks", "größe"])
def test_a_checkpoint_unmaps_new_pages_and_keeps_their_content(tmp_path: Path, stores: Stores, name: str) -> None:
    directory = tmp_path / name
    backend = stores.open(directory)
    items = {b"%04d" % number: os.urandom(10_000) for number in range(500)}
    fill(backend, items)
    assert mapped_bytes(directory / "data.mdb") > 5_000_000
    checkpoint(backend)
    assert mapped_bytes(directory / "data.mdb") < 2_500_000, "the kernel may map 2 MiB around a page that is read"
    assert content(backend) == items
    fill(backend, {b"later": b"value"})
    checkpoint(backend)
    assert mapped_bytes(directory / "data.mdb") > 2_500_000, "older pages stay"
    stores.drop(backend)
    assert content(stores.open(directory)) == {**items, b"later": b"value"}


def test_no_memory_beside_the_map_is_touched(tmp_path: Path, calls: list[tuple[int, int]]) -> None:
    """The kernel would replace other memory with zeros."""
    with (tmp_path / "data").open("w+b") as file:
        file.truncate(SIZE_BYTES)
        with mmap.mmap(file.fileno(), 0):
            pages = MappedPages(file.fileno())
            pages.unmap(0, 10 * SIZE_BYTES)
            [(start, size_bytes)] = calls
            assert size_bytes == SIZE_BYTES
            pages.unmap(SIZE_BYTES, 2 * SIZE_BYTES)
            pages.unmap(2 * mmap.PAGESIZE, mmap.PAGESIZE)
            pages.unmap(mmap.PAGESIZE + 1, 3 * mmap.PAGESIZE)
    assert calls[1:] == [(start + mmap.PAGESIZE, 2 * mmap.PAGESIZE)]


@pytest.mark.parametrize(
    "maps",
    [[], [{"flags": mmap.MAP_PRIVATE}], [{"prot": mmap.PROT_READ}], [{"offset": mmap.PAGESIZE}], [{}, {}]],
    ids=["no map", "private", "read-only", "not from the start", "two maps"],
)
def test_other_maps_are_left_alone(tmp_path: Path, calls: list[tuple[int, int]], maps: list[dict]) -> None:
    with (tmp_path / "data").open("w+b") as file:
        file.truncate(SIZE_BYTES)
        opened = [mmap.mmap(file.fileno(), 0, **how) for how in maps]
        MappedPages(file.fileno()).unmap(0, SIZE_BYTES)
        for each in opened:
            each.close()
    assert calls == []


def test_a_system_that_hides_its_maps_needs_none_of_this(
    tmp_path: Path, stores: Stores, calls: list[tuple[int, int]], monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(*_):
        raise PermissionError

    monkeypatch.setattr(mapped_pages, "open", refuse, raising=False)
    backend = stores.open(tmp_path / "store")
    fill(backend, {b"key": bytes(100_000)})
    checkpoint(backend)
    assert calls == []
    assert content(backend) == {b"key": bytes(100_000)}
