"""Randomly corrupted etcd files are either rejected with a BackendError or read completely."""

from __future__ import annotations

from pathlib import Path
from random import Random

import pytest

from raftkv.state.etcdfiles.bbolt.reader import BboltReader
from raftkv.state.etcdfiles.bbolt.writer import FileWriter, SmallBucket
from raftkv.state.etcdfiles.conversion import convert
from raftkv.state.etcdfiles.database import EtcdDatabase
from raftkv.state.etcdfiles.directory import EtcdDirectory
from raftkv.storage.backend.errors import BackendError, CorruptionError
from tests.e2e.etcdfiles.support import EtcdFiles, copied

SEEDS = 120


def corrupted(raw: bytes, random: Random) -> bytes:
    """Change a few bytes, preferring non-zero ones."""
    changed = bytearray(raw)
    for _ in range(random.choice((1, 3, 30))):
        at = random.randrange(len(raw))
        while not raw[at] and random.random() < 0.95:
            at = random.randrange(len(raw))
        changed[at] = random.randrange(256)
    return bytes(changed)


def test_corrupt_database(files: EtcdFiles, tmp_path: Path) -> None:
    intact, path, target = files.snapshot.read_bytes()[:-32], tmp_path / "db", tmp_path / "new"
    rejected = 0
    for seed in range(SEEDS):
        path.write_bytes(corrupted(intact, Random(seed)))
        try:
            with EtcdDatabase(path) as database:
                database.summary()
                database.voters()
                convert(database, target)
        except BackendError:
            rejected += 1
            assert not target.exists(), seed
        else:
            target.unlink()
    assert rejected


def test_corrupt_wal(files: EtcdFiles, tmp_path: Path) -> None:
    data_dir = copied(files, tmp_path).data_dir
    segment = next((data_dir / "member" / "wal").iterdir())
    intact = segment.read_bytes().rstrip(b"\0") + bytes(4096)
    rejected = 0
    for seed in range(SEEDS):
        segment.write_bytes(corrupted(intact, Random(seed)))
        try:
            EtcdDirectory(data_dir).close()
        except BackendError:
            rejected += 1
    assert rejected > SEEDS // 2


@pytest.mark.parametrize("state", [b"[" * 100_000, b'{"voters": [1e999]}', b'{"voters": null}', b"7", b"\xff"])
def test_corrupt_member_list(state: bytes, files: EtcdFiles, tmp_path: Path) -> None:
    with BboltReader(files.snapshot) as file:
        content = {name: dict(bucket.items()) for name, bucket in file.buckets()}
    content[b"meta"][b"confState"] = state
    writer = FileWriter([SmallBucket(name, items.items()) for name, items in content.items()])
    writer.plan()
    (tmp_path / "db").write_bytes(b"".join(writer.pages()))
    with (
        EtcdDatabase(tmp_path / "db") as database,
        pytest.raises(CorruptionError, match="member list"),
    ):
        database.voters()


def test_buckets_that_share_pages_are_rejected(files: EtcdFiles, tmp_path: Path) -> None:
    """Otherwise a small file could take hours to read."""
    with BboltReader(files.snapshot) as file:
        content = {name: list(bucket.items()) for name, bucket in file.buckets()}
    content |= {b"x%02d" % number: [] for number in range(100)}
    writer = FileWriter([SmallBucket(name, items) for name, items in content.items()])
    writer.plan()
    raw, path = b"".join(writer.pages()), tmp_path / "db"
    path.write_bytes(raw)
    with BboltReader(path) as file:
        keys = file.bucket(b"key")
    assert keys is not None
    for number in range(100):
        name = b"x%02d" % number
        raw = raw.replace(name + bytes(8), name + keys._root.to_bytes(8, "little"))
    path.write_bytes(raw)
    with EtcdDatabase(path) as database, pytest.raises(CorruptionError, match="several buckets have the same pages"):
        database.summary()
