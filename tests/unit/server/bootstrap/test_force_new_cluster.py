"""--force-new-cluster (F-73): what is kept, what is dropped, and what a crash in the middle of it leaves."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Any

import pytest

from raftkv.config.loader import load
from raftkv.config.model import Config
from raftkv.errors import StartError
from raftkv.pb import rpc_pb2
from raftkv.raft.confchange import encode_conf_change
from raftkv.raft.types import ConfState, Entry, EntryType, HardState
from raftkv.server.bootstrap.data_dir import Booted, boot
from raftkv.server.bootstrap.force_new_cluster import clear_marker_if_unset
from raftkv.server.bootstrap.initial_cluster import GENESIS
from raftkv.state.apply.batch import Kind, encode_batch
from raftkv.state.apply.member_change import MemberChange, encode_member_change
from raftkv.state.membership.members import Members
from raftkv.storage.backend.backend import Backend
from raftkv.storage.backend.durability.datadir import install
from raftkv.storage.wal.wal import Wal
from tests.support.small_disk import small_file_system
from tests.support.stopped_member import close

TERM = 4
NAMES = ("a", "b", "c")


def config(directory: Path, *argv: str) -> Config:
    """The first of three members."""
    members = ",".join(f"{name}=http://127.0.0.1:{port}" for port, name in enumerate(NAMES, 1))
    named = ("--name=a", "--initial-advertise-peer-urls=http://127.0.0.1:1", f"--initial-cluster={members}")
    return load([f"--data-dir={directory}", "--unsafe-no-fsync", *named, *argv], {})


def put(index: int) -> Entry:
    message = rpc_pb2.PutRequest(key=b"k", value=b"%d" % index).SerializeToString()
    return Entry(TERM, index, data=encode_batch(1, index, [(Kind.PUT, message)]))


def change(index: int, operation: MemberChange.Operation.ValueType, member_id: int, *urls: str) -> Entry:
    data = encode_conf_change(encode_member_change(1, index, operation, member_id, urls))
    return Entry(TERM, index, EntryType.CONF_CHANGE, data)


FIRST = GENESIS.index + 1


def create_minority(directory: Path) -> Booted:
    """One member of three, applied up to entry 4. The unapplied entries are a put, a new member, a removal, and a
    put."""
    booted = boot(config(directory))
    others = [each.id for each in booted.members if each.id != booted.member_id]
    log = [
        put(FIRST),
        put(FIRST + 1),
        put(FIRST + 2),
        put(FIRST + 3),
        change(FIRST + 4, MemberChange.ADD, 99, "http://127.0.0.1:99"),
        change(FIRST + 5, MemberChange.REMOVE, others[0]),
        put(FIRST + 6),
    ]
    booted.wal.stage(HardState(TERM, others[1], FIRST + 2), log)
    booted.wal.sync()
    booted.applier.apply(log[:3])
    close(booted)
    return booted


def forced(directory: Path) -> Booted:
    return boot(config(directory, "--force-new-cluster"))


def entries(booted: Booted) -> list[Entry]:
    return booted.storage.entries(booted.storage.first_index(), booted.storage.last_index() + 1, 1 << 20)


def check_alone(booted: Booted, before: Booted) -> None:
    alone = ConfState(voters=(before.member_id,))
    assert (booted.member_id, booted.cluster_id, booted.data_id) == (
        before.member_id,
        before.cluster_id,
        before.data_id,
    )
    assert booted.conf_state == booted.applier.conf_state == booted.storage.initial_state()[1] == alone
    assert [each.id for each in booted.members] == [before.member_id]
    assert len(booted.members.removed) == 2


def test_all_data_is_kept_and_other_members_are_removed(tmp_path: Path) -> None:
    """F-73, CL-06. Uncommitted entries are kept too: a lost leader may have acknowledged them."""
    before = create_minority(tmp_path)
    booted = forced(tmp_path)
    check_alone(booted, before)
    assert (booted.applier.index, booted.storage.last_index()) == (FIRST + 2, FIRST + 6)
    assert booted.applier.state_hash == before.applier.state_hash
    kept = {each.index: each for each in entries(booted)}
    assert [kept[index].data for index in (FIRST + 3, FIRST + 6)] == [put(FIRST + 3).data, put(FIRST + 6).data]
    booted.applier.apply([kept[index] for index in range(FIRST + 3, FIRST + 7)])
    assert booted.store.current_revision == 1 + 5
    assert [each.id for each in booted.members] == [before.member_id]
    close(booted)


def test_unapplied_membership_changes_become_empty_entries(tmp_path: Path) -> None:
    create_minority(tmp_path)
    close(forced(tmp_path))
    wal, contents = Wal.open(config(tmp_path).wal_dir)
    wal.close()
    blanked = {each.index: each for each in contents.entries}
    for index in (FIRST + 4, FIRST + 5):
        assert blanked[index] == Entry(TERM, index)
    assert blanked[FIRST + 6] == put(FIRST + 6)
    assert contents.last.index == FIRST + 6


def test_vote_and_term_are_kept(tmp_path: Path) -> None:
    """The old peers may still be alive."""
    before = create_minority(tmp_path)
    others = [each.id for each in before.members if each.id != before.member_id]
    booted = forced(tmp_path)
    hard_state, _ = booted.storage.initial_state()
    assert (hard_state.term, hard_state.vote) == (TERM, others[1])
    assert hard_state.commit >= booted.applier.index
    close(booted)


def test_member_stays_alone_after_restart_without_flag(tmp_path: Path) -> None:
    before = create_minority(tmp_path)
    close(forced(tmp_path))
    again = boot(config(tmp_path))
    check_alone(again, before)
    assert again.storage.last_index() == FIRST + 6
    close(again)


def test_leftover_flag_does_not_remove_new_members(tmp_path: Path) -> None:
    """They have the writes made since. A start without the flag re-arms it."""
    create_minority(tmp_path)
    first = forced(tmp_path)
    first.applier.apply(entries(first)[3:])
    first.applier.apply([change(first.applier.index + 1, MemberChange.ADD, 99, "http://127.0.0.1:99")])
    log = [change(first.applier.index, MemberChange.ADD, 99, "http://127.0.0.1:99")]
    first.wal.stage(HardState(TERM, 0, first.applier.index), log)
    first.wal.sync()
    close(first)
    clear_marker_if_unset(config(tmp_path, "--force-new-cluster"))
    close(boot(config(tmp_path)))  # as `snapshot save` opens it
    second = forced(tmp_path)
    assert len(second.members) == 2
    close(second)
    clear_marker_if_unset(config(tmp_path))
    third = forced(tmp_path)
    assert len(third.members) == 1
    close(third)


class Crash(Exception):
    """The process dies here."""


@pytest.mark.parametrize("flag", ["--force-new-cluster", "--force-new-cluster=false"])
def test_crash_between_wal_and_store_leaves_old_or_new_cluster(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, flag: str
) -> None:
    before = create_minority(tmp_path)

    def crash(*_: Any) -> None:
        raise Crash

    with monkeypatch.context() as patch:
        patch.setattr(Members, "keep_only", crash)
        with pytest.raises(Crash):
            forced(tmp_path)

    booted = boot(config(tmp_path, flag))
    if flag == "--force-new-cluster":
        check_alone(booted, before)
    else:
        assert (len(booted.members), len(booted.conf_state.voters)) == (3, 3)
    assert booted.applier.index == FIRST + 2
    assert [each.type for each in entries(booted)] == [EntryType.NORMAL] * 7
    close(booted)


def test_crash_between_two_segments_loses_no_entry(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The unapplied entries may not fit into the segment."""
    booted = boot(config(tmp_path))
    large = [Entry(TERM, index, data=bytes(1 << 20)) for index in range(FIRST, FIRST + 6)]
    booted.wal.stage(HardState(TERM, 0, GENESIS.index), large)
    booted.wal.sync()
    close(booted)

    def crash(*_: Any) -> None:
        raise Crash

    with monkeypatch.context() as patch:
        patch.setattr(Wal, "_start_segment", crash)
        with pytest.raises(Crash):
            forced(tmp_path)

    again = forced(tmp_path)
    assert again.storage.last_index() == large[-1].index
    close(again)


def _drop(backend: Backend) -> None:
    backend._detach()
    backend._lock.release()


def test_removed_member_cannot_force_new_cluster(tmp_path: Path) -> None:
    """F-73, CL-06."""
    before = create_minority(tmp_path)
    booted = boot(config(tmp_path))
    booted.applier.apply(entries(booted)[3:5])
    index = booted.applier.index + 1
    booted.applier.apply([change(index, MemberChange.REMOVE, before.member_id)])
    log = entries(booted)
    close(booted)
    with pytest.raises(StartError, match=f"{before.member_id:x} was removed") as rejected:
        forced(tmp_path)
    assert "data directory of a member that was not removed" in rejected.value.hint
    again = boot(config(tmp_path))
    assert (len(again.members), again.members.removed) == (3, [before.member_id])
    assert entries(again) == log
    close(again)


@pytest.mark.slow
def test_full_disk_rejects_force_and_changes_nothing(tmp_path: Path) -> None:
    with small_file_system(tmp_path, 32) as disk:
        before = create_minority(disk / "data")
        _take_spare_blocks(disk / "data" / "member" / "snap")
        counts = os.statvfs(disk)
        (disk / "others").write_bytes(bytes(counts.f_bavail * counts.f_frsize))
        pid = os.fork()  # a page without a block would kill the process
        if pid == 0:
            try:
                forced(disk / "data")
            except StartError as rejection:
                os._exit(3 if "disk space" in rejection.text else 4)
            finally:
                os._exit(5)
        assert os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]) == 3
        (disk / "others").unlink()
        again = forced(disk / "data")
        check_alone(again, before)
        close(again)


def _take_spare_blocks(store_dir: Path) -> None:
    """The file ends with its content, like that of a store that was just received or defragmented."""
    backend = Backend.open(store_dir)
    job = backend.begin_defragment()
    job.run()
    job.txn.abort()
    _drop(backend)
    install(store_dir, job.path)
