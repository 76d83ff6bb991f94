"""Snapshots that raftkv's client saves: on disks that are slow or full, and who may read them."""

import asyncio
import os
import threading
from hashlib import sha256
from pathlib import Path

import pytest

from raftkv.client import AsyncClient
from raftkv.client._snapshot_file import SnapshotFile


def test_other_tasks_go_on_while_the_disk_is_slow(
    endpoint: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """They may have to renew a lease."""

    async def use() -> None:
        loop, goes_on = asyncio.get_running_loop(), threading.Event()

        def sync(_file: int) -> None:
            loop.call_soon_threadsafe(goes_on.set)
            assert goes_on.wait(20), "the event loop stands still"

        monkeypatch.setattr("os.fsync", sync)
        async with AsyncClient(endpoint, timeout=60) as client:
            assert await client.maintenance.snapshot(tmp_path / "backup.db") > 0

    asyncio.run(use())


def test_a_full_disk_keeps_no_part_of_a_snapshot(tmp_path: Path) -> None:
    def save() -> None:
        with SnapshotFile(tmp_path / "backup.db") as file:
            os.dup2(os.open("/dev/full", os.O_WRONLY), file._file.fileno())
            file.write(b"x")

    with pytest.raises(OSError, match="No space left"):
        save()
    assert not list(tmp_path.iterdir())


def test_others_may_not_read_a_snapshot(tmp_path: Path) -> None:
    """As with `etcdctl snapshot save`: it has all keys, and the hashes of all passwords."""
    path = tmp_path / "backup.db"
    umask = os.umask(0o022)
    try:
        path.with_name("backup.db.part").touch()  # of a process that was killed
        with SnapshotFile(path) as file:
            file.write(b"x" + sha256(b"x").digest())
            file.finish()
    finally:
        os.umask(umask)
    assert path.stat().st_mode & 0o077 == 0


def test_two_snapshots_of_one_name_are_not_mixed(tmp_path: Path) -> None:
    """The first one was reported as complete, and had the beginning of the second."""
    path = tmp_path / "backup.db"
    with SnapshotFile(path) as file:
        file.write(b"x")
        with pytest.raises(BlockingIOError, match="another snapshot is being written there"):
            SnapshotFile(path)
        file.write(sha256(b"x").digest())
        file.finish()
    assert path.read_bytes() == b"x" + sha256(b"x").digest()
