"""Whatever is done to the files of an open WAL or store, nothing is acknowledged, or written to other files."""

import os
import shutil
from contextlib import suppress

import pytest

from raftkv.raft.types import HardState
from raftkv.server.errors import Corrupt
from raftkv.server.repair.marker import write_marker
from raftkv.storage.backend.backend import Backend
from raftkv.storage.backend.errors import BackendError
from raftkv.storage.backend.schema import Meta
from raftkv.storage.wal.errors import WalError
from raftkv.storage.wal.wal import Wal
from raftkv.system.claims import Displaced, guarded
from raftkv.system.member_paths import MemberPaths
from raftkv.system.paths import write_durably


def move(path):
    path.rename(path.with_name("aside"))


def delete(path):
    (shutil.rmtree if path.is_dir() else os.unlink)(path)


def swap(path):
    move(path)
    (shutil.copytree if path.with_name("aside").is_dir() else shutil.copy)(path.with_name("aside"), path)


def link_elsewhere(path):
    swap(path)
    path.symlink_to(path.rename(path.with_name("other")))


def files(root):
    return {path: path.read_bytes() for path in root.rglob("*") if path.is_file()}


each_action = pytest.mark.parametrize("action", [move, delete, swap, link_elsewhere])


@each_action
@pytest.mark.parametrize("target", ["data", "data/member", "data/member/wal", "data/member/wal/*.wal"])
@pytest.mark.parametrize("on_loop", [False, True])
def test_wal_acknowledges_nothing(tmp_path, action, target, on_loop):
    wal = Wal.create(MemberPaths(tmp_path / "data").default_wal, b"", segment_bytes=1 << 16)
    action(next(tmp_path.glob(target)))
    wal.stage(HardState(1, 1, 0), [])
    if on_loop:
        assert wal.begin_sync() is not None
    with pytest.raises(WalError, match="moved, deleted or replaced"):
        wal.end_sync(0.0, None) if on_loop else wal.sync()
    wal.close()


@each_action
def test_wal_prepares_no_segment_elsewhere(tmp_path, action):
    wal = Wal.create(tmp_path / "wal", b"", segment_bytes=1 << 16)
    action(tmp_path / "wal")
    before = files(tmp_path)
    with pytest.raises(WalError, match="moved, deleted or replaced"):
        wal.maintain()
    wal.close()
    assert files(tmp_path) == before


@each_action
@pytest.mark.parametrize("target", ["data", "data/member", "data/member/snap", "data/member/snap/data.mdb"])
def test_store_writes_no_checkpoint(tmp_path, action, target):
    backend = Backend.open(MemberPaths(tmp_path / "data").store, reserve_step_bytes=1 << 20)
    backend.tables.meta.put(backend.begin_write(), Meta.LOG_CREATED, b"\x01")
    backend.commit()
    action(tmp_path / target)
    before = {path: path.read_bytes() for path in tmp_path.rglob("checkpoint*")}
    for operation in (backend.check_in_place, backend.make_durable):
        with pytest.raises(Displaced):
            operation()
    with suppress(Displaced, BackendError):
        backend.close()
    assert {path: path.read_bytes() for path in tmp_path.rglob("checkpoint*")} == before


@each_action
@pytest.mark.parametrize("target", ["data", "data/member"])
def test_small_files_are_not_written(tmp_path, action, target):
    member = MemberPaths(tmp_path / "data").member
    member.mkdir(parents=True)
    data_dir = guarded(tmp_path / "data", member)
    write_durably(MemberPaths(data_dir).identity, b"old")
    action(tmp_path / target)
    before = files(tmp_path)
    with pytest.raises(Displaced):
        write_durably(MemberPaths(data_dir).identity, b"new")
    with pytest.raises(Displaced):
        write_marker(data_dir, Corrupt("a bad page"))
    assert files(tmp_path) == before
