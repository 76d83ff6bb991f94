"""Saving the snapshot of a stopped member, and `snapshot status`."""

from __future__ import annotations

import errno
import os
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from pyrage.x25519 import Identity

from raftkv.errors import StartError
from raftkv.pb import peer_pb2
from raftkv.raft.confchange import encode_conf_change
from raftkv.raft.types import Entry, EntryType
from raftkv.server.bootstrap.data_dir import DirectoryLock, Ids
from raftkv.server.errors import Corrupt, CorruptWal
from raftkv.server.repair.identity import SavedIdentity, write_identity
from raftkv.server.repair.marker import read_marker, write_marker
from raftkv.state.apply.member_change import encode_member_change
from raftkv.state.etcdfiles.bbolt.writer import file_start
from raftkv.state.mvcc.writer import Writer
from raftkv.storage.backend.errors import CorruptionError
from raftkv.tools.snapshot.save import save_offline, snapshot_hash, snapshot_status
from tests.support.stopped_member import booted
from tests.unit.server.backup_support import NAMES, config, dump_backend, dump_file, live, put, requests


@pytest.fixture
def data_dir(tmp_path: Path) -> Iterator[Path]:
    yield tmp_path / "data"
    shutil.rmtree(tmp_path)  # preallocated segments are large


# --- of a stopped member ----------------------------------------------------------------------------------------------


def test_entries_that_are_only_in_the_wal_are_included(data_dir: Path) -> None:
    """RF-41: the store lags after a kill, and the commit index on disk lags behind what a sole voter acknowledged."""
    settings = config(data_dir)
    entries = requests(100)
    live(settings, entries, applied=60, commit=80)
    path = data_dir.parent / "backup.db"
    progress: list[tuple[int, int]] = []
    saved = save_offline(data_dir, None, path, lambda *each: progress.append(each))
    assert (saved.applied, saved.replayed) == (len(entries), len(entries) - 60)
    assert saved.size_bytes == path.stat().st_size - 32
    assert progress[-1] == (saved.size_bytes, saved.size_bytes)
    assert sorted(each.name for each in data_dir.parent.iterdir()) == ["backup.db", "data"]
    with booted(settings) as member:
        member.applier.apply(member.storage.entries(61, len(entries) + 1, 1 << 30))
        member.backend.commit()
        assert dump_backend(member.backend) == dump_file(path)
        value = member.store.get(member.backend.read(), b"k019")
        assert value is not None
        assert value.value == b"v99"


@pytest.mark.slow
def test_an_interrupted_save_leaves_no_half_applied_entry(data_dir: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Ctrl-C may arrive at any time. The store must not keep what the next start applies again."""
    live(config(data_dir), requests(100), applied=60)
    paths = [data_dir.parent / name for name in ("whole.db", "interrupted.db")]
    shutil.copytree(data_dir, data_dir.parent / "other")
    save_offline(data_dir.parent / "other", None, paths[0])
    real, calls = Writer.put, 0

    def put_and_stop(*args: Any) -> Any:
        nonlocal calls
        calls += 1
        result = real(*args)
        if calls == 20:
            raise KeyboardInterrupt
        return result

    with monkeypatch.context() as patch:
        patch.setattr(Writer, "put", put_and_stop)
        with pytest.raises(KeyboardInterrupt):
            save_offline(data_dir, None, paths[1])
    save_offline(data_dir, None, paths[1])
    assert dump_file(paths[1]) == dump_file(paths[0])


def test_save_in_etcd_format(data_dir: Path) -> None:
    live(config(data_dir), requests(100), applied=60, commit=80)
    own, of_etcd = data_dir.parent / "own.db", data_dir.parent / "etcd.db"
    progress: list[tuple[int, int]] = []
    save_offline(data_dir, None, own)
    saved = save_offline(data_dir, None, of_etcd, lambda *each: progress.append(each), format_="etcd")
    assert saved.size_bytes == of_etcd.stat().st_size - 32
    assert progress[-1] == (saved.size_bytes, saved.size_bytes)
    assert of_etcd.read_bytes().startswith(file_start())
    assert snapshot_hash(of_etcd) == snapshot_hash(own)


def test_entries_beyond_the_commit_index_are_saved_but_not_applied_to_the_member(data_dir: Path) -> None:
    """RF-41: they may have been acknowledged, or may yet be overwritten by a leader."""
    settings = config(data_dir, "m2", NAMES)
    live(settings, [put(number) for number in range(20)], applied=5, commit=12)
    path = data_dir.parent / "backup.db"
    saved = save_offline(data_dir, None, path)
    assert (saved.applied, saved.replayed) == (21, 15)
    assert saved.last_term == 3, "the operator needs it to choose among surviving members"
    assert snapshot_status(path).total_keys == 20
    with booted(settings) as member:
        assert (member.applier.index, member.storage.last_index(), member.store.live_keys) == (6, 21, 5)


def test_entries_after_a_membership_change_are_saved(data_dir: Path) -> None:
    settings = config(data_dir)
    live(settings, [put(number) for number in range(4)], applied=2, commit=2)
    change = encode_member_change(1, 5, peer_pb2.MemberChange.ADD, 0xB, ["http://127.0.0.1:8001"])
    with booted(settings) as member:
        entries = [Entry(3, 5, EntryType.CONF_CHANGE, encode_conf_change(change)), Entry(3, 6), Entry(3, 7)]
        member.wal.stage(None, entries)
        member.wal.sync()
    assert save_offline(data_dir, None, data_dir.parent / "backup.db").applied == 7


def test_no_plaintext_is_written_beside_an_encrypted_snapshot(data_dir: Path) -> None:
    live(config(data_dir), requests(10), applied=5)
    backups, seen = data_dir.parent / "backups", set()
    backups.mkdir()
    recipients = (str(Identity.generate().to_public()),)
    save_offline(data_dir, None, backups / "s.db", lambda *_: seen.update(os.listdir(backups)), recipients=recipients)
    assert [each for each in seen if not each.startswith("s.db")] == []
    assert os.listdir(data_dir) == ["member"]


def test_an_unusable_place_for_the_copy_is_named(data_dir: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    live(config(data_dir), requests(10), applied=5)
    monkeypatch.setattr("tempfile.tempdir", str(data_dir.parent / "gone"))
    with (data_dir.parent / "out").open("wb") as out:
        with pytest.raises(StartError, match=r"temporary copy of the store in .*/gone.*TMPDIR"):
            save_offline(data_dir, None, out.fileno())
        monkeypatch.setattr("tempfile.tempdir", str(data_dir.parent))
        assert save_offline(data_dir, None, out.fileno()).replayed == 11


def test_a_separate_wal_dir(data_dir: Path) -> None:
    wal_dir = data_dir.parent / "wal"
    live(config(data_dir, wal_dir=wal_dir), [put(1)])
    with pytest.raises(StartError, match=r"there is no WAL in .*data/member/wal"):
        save_offline(data_dir, None, data_dir.parent / "backup.db")
    assert save_offline(data_dir, wal_dir, data_dir.parent / "backup.db").applied == 1


@pytest.mark.skipif(os.geteuid() != 0, reason="only root creates files for another user")
def test_files_created_by_root_belong_to_the_user_of_the_member(data_dir: Path) -> None:
    """That user could not start the member otherwise."""
    live(config(data_dir), [put(1)])
    (data_dir / "member/snap/checkpoint.tmp").unlink()
    for path in (data_dir, *data_dir.rglob("*")):
        os.chown(path, 1234, 1235)
    save_offline(data_dir, None, data_dir.parent / "backup.db")
    assert {(path.stat().st_uid, path.stat().st_gid) for path in data_dir.rglob("*")} == {(1234, 1235)}


def test_a_missing_data_directory_is_rejected(data_dir: Path) -> None:
    """The command must not create one."""
    with pytest.raises(StartError, match="there is no member to take a snapshot of"):
        save_offline(data_dir, None, data_dir.parent / "backup.db")
    assert list(data_dir.parent.iterdir()) == []


def test_a_running_member_is_rejected(data_dir: Path) -> None:
    """PY-36."""
    live(config(data_dir), [put(1)])
    lock = DirectoryLock(data_dir / "member")
    try:
        with pytest.raises(StartError, match="is in use by another raftkv"):
            save_offline(data_dir, None, data_dir.parent / "backup.db")
    finally:
        lock.release()
    assert list(data_dir.parent.glob("backup*")) == []


@pytest.mark.parametrize("kind", [Corrupt, CorruptWal])
def test_a_member_that_awaits_a_repair_is_rejected(data_dir: Path, kind: type[Corrupt]) -> None:
    """A member that has diverged has intact checksums, so verifying its store finds nothing."""
    live(config(data_dir, "m2", NAMES), [put(1)])
    write_identity(data_dir, SavedIdentity(Ids(1, 2, 3), "", ("http://127.0.0.1:8001",)))
    write_marker(data_dir, kind("it diverged from the cluster"))
    with pytest.raises(StartError, match="has not been repaired: it diverged from the cluster"):
        save_offline(data_dir, None, data_dir.parent / "backup.db")
    assert list(data_dir.parent.glob("backup*")) == []
    assert read_marker(data_dir) is not None


def test_the_only_member_is_saved_despite_a_marker_if_its_files_verify(data_dir: Path) -> None:
    """It would start with them too."""
    live(config(data_dir), [put(1)])
    write_identity(data_dir, SavedIdentity(Ids(1, 2, 3), "", ()))
    write_marker(data_dir, Corrupt("a record did not match its checksum"))
    save_offline(data_dir, None, data_dir.parent / "backup.db")
    assert snapshot_status(data_dir.parent / "backup.db").total_keys == 1


def test_a_full_disk_leaves_neither_half_a_file_nor_a_lock(data_dir: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    live(config(data_dir), [put(1)])

    def no_space(_fd: int, _data: bytes) -> None:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    with monkeypatch.context() as full:
        full.setattr("raftkv.storage.backend.snapshot.snapshot_file.write_all", no_space)
        with pytest.raises(OSError, match="No space left"):
            save_offline(data_dir, None, data_dir.parent / "backup.db")
    assert list(data_dir.parent.glob("backup*")) == []
    assert save_offline(data_dir, None, data_dir.parent / "backup.db").applied == 1


# --- snapshot status --------------------------------------------------------------------------------------------------


def test_status(data_dir: Path) -> None:
    """CT-21."""
    live(config(data_dir), requests(100))
    path = data_dir.parent / "backup.db"
    save_offline(data_dir, None, path)
    status = snapshot_status(path)
    assert status.revision == 1 + 100 + 3  # a lease, a compaction and an alarm take none
    assert status.compacted_revision == 5
    assert status.total_keys == 40 + 2 - 1
    assert status.size_bytes == path.stat().st_size - 32
    assert status.version == "3.7.0"
    assert status.verified
    copy = data_dir.parent / "copy.db"
    copy.write_bytes(path.read_bytes()[:-32])
    assert snapshot_status(copy) == status._replace(verified=False)


def test_status_rejects_a_corrupt_snapshot(data_dir: Path) -> None:
    live(config(data_dir), [put(1)])
    path = data_dir.parent / "backup.db"
    save_offline(data_dir, None, path)
    content = bytearray(path.read_bytes())
    content[20_000] ^= 1
    path.write_bytes(content)
    with pytest.raises(CorruptionError, match="expected sha256"):
        snapshot_status(path)
