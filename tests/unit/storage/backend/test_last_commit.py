"""A store that was not closed still reveals its last applied index, even with corrupt pages."""

import random
import shutil
from pathlib import Path

import pytest

from raftkv.storage.backend.backend import Backend
from raftkv.storage.backend.integrity.last_commit import forget_commits, last_applied
from raftkv.storage.backend.schema import Meta, pack_consistent_index
from raftkv.storage.backend.snapshot.saved_store import SavedStore
from tests.unit.storage.backend.received_support import (
    POSITION,
    SENDER_ID,
    identify,
    read_all_chunks,
    receive,
    receiver,
    sender,
)
from tests.unit.storage.backend.support import Stores, checkpoint, fill

PAGE_BYTES = 4096


def apply(backend: Backend, index: int, keys: int = 20) -> None:
    """One commit with a few values."""
    txn = backend.begin_write()
    for number in range(keys):
        backend.tables.current.put(txn, b"key%03d" % (index * 7 + number), bytes(900))
    backend.tables.meta.put(txn, Meta.CONSISTENT_INDEX, pack_consistent_index(index, 1))
    backend.commit()


def test_index_comes_from_the_newest_commit_not_the_checkpoint(tmp_path: Path, stores: Stores) -> None:
    backend = stores.open(tmp_path / "store")
    apply(backend, 1)
    checkpoint(backend)
    for index in range(2, 40):
        apply(backend, index)
        assert last_applied(tmp_path / "store") == index
    assert backend.durable_index < 39


def test_commits_from_before_a_restore_are_ignored(tmp_path: Path, stores: Stores) -> None:
    """A restored store starts a new log, but one of its two meta pages is still an old one."""
    backend = stores.open(tmp_path)
    apply(backend, 107)
    checkpoint(backend)
    apply(backend, 1)
    stores.close(backend)
    assert last_applied(tmp_path) == 0
    backend = stores.open(tmp_path)
    assert last_applied(tmp_path) == 0
    apply(backend, 2)
    assert last_applied(tmp_path) == 2


def test_missing_or_empty_store_gives_zero(tmp_path: Path, stores: Stores) -> None:
    assert last_applied(tmp_path) == 0
    (tmp_path / "data.mdb").write_bytes(b"")
    assert last_applied(tmp_path) == 0
    stores.open(tmp_path / "new")
    assert last_applied(tmp_path / "new") == 0


@pytest.mark.slow
def test_later_commits_of_the_snapshot_sender_are_ignored(tmp_path: Path, stores: Stores) -> None:
    """The free pages of a snapshot may hold its later commits. After a power cut one of them can reappear in place of
    one of our pages."""
    theirs = sender(stores, tmp_path / "theirs")
    for index in range(81, 101):
        apply(theirs, index, keys=1)
        if index % 2:
            checkpoint(theirs)
    identify(theirs, POSITION, SENDER_ID)
    copy = theirs.begin_snapshot()
    for index in range(1000, 1030):
        apply(theirs, index, keys=1)
        if index % 7 == 0:
            checkpoint(theirs)
    data = read_all_chunks(copy)
    copy.close()
    store = tmp_path / "store"
    ours = receiver(stores, store)
    ours.install(receive(store, data))
    synced = (store / "data.mdb").read_bytes()
    cut = tmp_path / "cut"
    cut.mkdir()
    shutil.copy(store / "checkpoint", cut)
    for index in range(POSITION[0] + 1, POSITION[0] + 30):
        apply(ours, index, keys=1)
        now = (store / "data.mdb").read_bytes()
        (cut / "data.mdb").write_bytes(now[: 2 * PAGE_BYTES] + synced[2 * PAGE_BYTES :])
        assert last_applied(cut) <= index
        assert last_applied(store) == index


def test_commit_with_the_id_of_another_member_is_ignored(tmp_path: Path, stores: Stores) -> None:
    backend = stores.open(tmp_path)
    identify(backend, (1, 1), SENDER_ID + 1)
    checkpoint(backend)
    apply(backend, 2)
    identify(backend, (1000, 1), SENDER_ID)
    backend.commit()
    assert last_applied(tmp_path) == 2


def _pages_with_an_index(path: Path) -> int:
    """Leaf pages only: the unused end of a large value's page keeps its earlier bytes, which are never parsed."""
    data = path.read_bytes()
    pages = (data[at : at + PAGE_BYTES] for at in range(0, len(data), PAGE_BYTES))
    return sum(page[10] == 0x02 and Meta.CONSISTENT_INDEX in page for page in pages)


@pytest.mark.slow
def test_forgetting_old_commits_touches_only_free_pages(tmp_path: Path, stores: Stores) -> None:
    """Here the list of free pages is so long that it has pages of its own."""
    backend = stores.open(tmp_path, map_size_bytes=32 << 20)
    fill(backend, {b"%05d" % number: bytes(3000) for number in range(3000)})
    for index in range(1, 30):
        apply(backend, index)
        checkpoint(backend)
    backend.reserve(8 << 20)  # each delete rewrites the next record
    txn = backend.begin_write()
    for number in range(0, 3000, 2):
        backend.tables.current.delete(txn, b"%05d" % number)
    backend.commit()
    stores.close(backend)
    data = tmp_path / "data.mdb"
    with SavedStore(data) as saved:
        before = saved.crc()
    assert _pages_with_an_index(data) > 1
    forget_commits(tmp_path)
    assert _pages_with_an_index(data) == 1
    with SavedStore(data) as saved:
        assert saved.crc() == before


@pytest.mark.parametrize("seed", range(20))
def test_corruption_never_gives_too_high_an_index(tmp_path: Path, stores: Stores, seed: int) -> None:
    rng = random.Random(seed)
    backend = stores.open(tmp_path / "store")
    for index in range(1, 12):
        apply(backend, index)
    corrupt = tmp_path / "corrupt"
    corrupt.mkdir()
    whole = (tmp_path / "store" / "data.mdb").read_bytes()[: backend.size_bytes]
    for _ in range(50):
        disk = bytearray(whole)
        for _ in range(rng.randrange(1, 6)):
            at = rng.randrange(0, len(disk), 4096)
            disk[at : at + 4096] = rng.choice((bytes(4096), rng.randbytes(4096)))
        (corrupt / "data.mdb").write_bytes(disk[: rng.randrange(len(disk))] if rng.random() < 0.2 else disk)
        assert last_applied(corrupt) <= 11
    shutil.rmtree(corrupt)
