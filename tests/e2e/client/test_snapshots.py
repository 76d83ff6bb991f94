"""Saving snapshots with raftkv's client: slow and full disks, and file permissions."""

import asyncio
import os
import threading
from hashlib import sha256
from pathlib import Path

import pytest

from raftkv.client import AsyncClient
from raftkv.client._snapshot_file import SnapshotFile
from tests.support.patience import PATIENCE_S


async def test_slow_fsync_does_not_block_the_event_loop(
    endpoint: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Other tasks may have to renew a lease."""
    loop, may_continue = asyncio.get_running_loop(), threading.Event()

    def sync(_file: int) -> None:
        loop.call_soon_threadsafe(may_continue.set)
        assert may_continue.wait(PATIENCE_S), "the event loop is blocked"

    monkeypatch.setattr("os.fsync", sync)
    async with AsyncClient(endpoint, timeout=60) as client:
        assert await client.maintenance.snapshot(tmp_path / "backup.db") > 0


def test_full_disk_leaves_no_partial_snapshot(tmp_path: Path) -> None:
    def save() -> None:
        with SnapshotFile(tmp_path / "backup.db") as file:
            os.dup2(os.open("/dev/full", os.O_WRONLY), file._file.fileno())
            file.write(b"x")

    with pytest.raises(OSError, match="No space left"):
        save()
    assert not list(tmp_path.iterdir())


def test_snapshot_is_readable_only_by_its_owner(tmp_path: Path) -> None:
    """As with `etcdctl snapshot save`: it contains all keys and password hashes."""
    path = tmp_path / "backup.db"
    umask = os.umask(0o022)
    try:
        path.with_name("backup.db.part").touch()  # left by a process that was killed
        with SnapshotFile(path) as file:
            file.write(b"x" + sha256(b"x").digest())
            file.finish()
    finally:
        os.umask(umask)
    assert path.stat().st_mode & 0o077 == 0


def test_concurrent_snapshots_to_one_path_are_not_mixed(tmp_path: Path) -> None:
    """Otherwise the first is reported as complete, but starts with the bytes of the second."""
    path = tmp_path / "backup.db"
    with SnapshotFile(path) as file:
        file.write(b"x")
        with pytest.raises(BlockingIOError, match="another snapshot is being written to this file"):
            SnapshotFile(path)
        file.write(sha256(b"x").digest())
        file.finish()
    assert path.read_bytes() == b"x" + sha256(b"x").digest()
