"""A member writes while an old WAL segment is being deleted."""

import os
import threading
from pathlib import Path

import pytest

from raftkv.storage.wal import files
from tests.support.async_waiting import until
from tests.support.patience import PATIENCE_S
from tests.unit.server.in_process.support import MakeCluster


async def test_writes_do_not_wait_for_a_deletion(make_cluster: MakeCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    began = threading.Event()
    may_end = threading.Event()
    unlink = Path.unlink

    def slow(path: Path, missing_ok: bool = False) -> None:
        if path.parent.name == "wal":
            began.set()
            may_end.wait(2 * PATIENCE_S)
        unlink(path, missing_ok)

    monkeypatch.setattr(files, "FIRST_SEGMENT_BYTES", 16 << 10)
    [member] = (await make_cluster(size=1).start()).members
    wal = member.node._wal
    directory = member.node.config.wal_dir
    while wal.segment_count < 2:
        await member.put(b"key", os.urandom(1000))
    monkeypatch.setattr(Path, "unlink", slow)
    try:
        wal.release_before(member.node.applier.index + 1)
        await until(began.is_set)
        await member.put(b"key")
    finally:
        may_end.set()
    await until(lambda: not [name for name in os.listdir(directory) if name.startswith("deleted")])
