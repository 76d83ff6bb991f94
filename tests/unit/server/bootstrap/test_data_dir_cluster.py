"""Data directories of cluster members: their initial state, and recovery from an interrupted snapshot install."""

from __future__ import annotations

import struct
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftkv.config.loader import load
from raftkv.config.model import Config
from raftkv.pb import rpc_pb2
from raftkv.raft.codec.records import encode_conf_state
from raftkv.raft.types import ConfState, Entry, HardState
from raftkv.server.bootstrap.data_dir import Booted, Ids, boot
from raftkv.server.bootstrap.initial_cluster import GENESIS, InitialCluster, static_initial_cluster
from raftkv.state.apply.batch import Kind, encode_batch
from raftkv.state.membership.members import Member
from raftkv.storage.backend.snapshot.received import Expected, ReceivedSnapshot
from raftkv.storage.wal.records import ORIGIN, LogPosition
from raftkv.storage.wal.wal import Wal
from tests.support.stopped_member import close

U64 = st.integers(0, 2**64 - 1)


def config(directory: Path, name: str = "a", *argv: str) -> Config:
    """One of three members of a new cluster."""
    members = ",".join(f"{each}=http://127.0.0.1:{port}" for port, each in enumerate("abc", 1))
    url = f"http://127.0.0.1:{'abc'.index(name) + 1}"
    named = (f"--name={name}", f"--initial-advertise-peer-urls={url}", f"--initial-cluster={members}")
    return load([f"--data-dir={directory / name}", "--unsafe-no-fsync", *named, *argv], {})


def put(index: int, value: bytes) -> Entry:
    message = rpc_pb2.PutRequest(key=b"k", value=value).SerializeToString()
    return Entry(2, index, data=encode_batch(1, index, [(Kind.PUT, message)]))


def value_of(booted: Booted) -> bytes | None:
    state = booted.store.get(booted.backend.read(), b"k")
    return None if state is None else state.value


# --- identity ---------------------------------------------------------------------------------------------------------


@given(U64, U64, U64)
def test_wal_metadata_round_trips(member_id: int, cluster_id: int, data_id: int) -> None:
    ids = Ids(member_id, cluster_id, data_id)
    assert Ids.decode(ids.encode()) == ids


@given(U64, U64)
def test_format_1_metadata_has_no_data_id(member_id: int, cluster_id: int) -> None:
    assert Ids.decode(struct.pack(">BQQ", 1, member_id, cluster_id)) == Ids(member_id, cluster_id, 0)


@pytest.mark.parametrize(
    "raw", [b"", b"x", bytes(17), bytes(25), b"\x02" + bytes(16), b"\x01" + bytes(24), b"\x03" + bytes(24)]
)
def test_unknown_metadata_is_not_decoded(raw: bytes) -> None:
    assert Ids.decode(raw) is None


def test_member_with_format_1_metadata_starts(tmp_path: Path) -> None:
    """RF-72."""
    settings = config(tmp_path)
    booted = boot(settings)
    ids = booted.member_id, booted.cluster_id
    close(booted)
    for each in settings.wal_dir.iterdir():
        each.unlink()
    Wal.create(settings.wal_dir, struct.pack(">BQQ", 1, *ids), base=GENESIS, unsafe_no_fsync=True).close()
    old = boot(settings)
    assert (old.member_id, old.cluster_id, old.data_id) == (*ids, 0)
    close(old)


def test_each_data_directory_has_a_unique_stable_id(tmp_path: Path) -> None:
    """RF-72."""
    first, second = boot(config(tmp_path / "1")), boot(config(tmp_path / "2"))
    assert first.member_id == second.member_id
    assert 0 != first.data_id != second.data_id != 0
    close(first)
    close(second)
    again = boot(config(tmp_path / "1"))
    assert again.data_id == first.data_id
    close(again)


# --- initial state ----------------------------------------------------------------------------------------------------


def test_initial_members_start_with_the_same_state(tmp_path: Path) -> None:
    """Their logs start after entry 1, which no log contains, so a member that joins later gets a snapshot with the
    membership."""
    booted = [boot(config(tmp_path, name)) for name in "abc"]
    ids = tuple(sorted(each.member_id for each in booted))
    for each in booted:
        assert each.conf_state == ConfState(voters=ids)
        assert tuple(member.id for member in each.members) == ids
        assert (each.applier.index, each.applier.term) == (GENESIS.index, GENESIS.term) == (1, 1)
        assert (each.storage.first_index(), each.storage.last_index(), each.storage.term(1)) == (2, 1, 1)
        hard_state, conf_state = each.storage.initial_state()
        assert (hard_state, conf_state) == (HardState(0, 0, 1), each.conf_state)
        assert each.storage.snapshot().conf_state == each.conf_state
    assert len({each.member_id for each in booted}) == 3
    assert len({(each.applier.state_hash, each.cluster_id) for each in booted}) == 1
    for each in booted:
        close(each)
    again = boot(config(tmp_path, "b"))
    assert (again.conf_state, again.applier.index, again.storage.first_index()) == (ConfState(voters=ids), 1, 2)
    close(again)


def test_joining_member_starts_with_empty_raft_configuration(tmp_path: Path) -> None:
    """F-72, CL-06."""
    members = (Member(5, ("http://m5:1",), "five", data_id=55), Member(9, ("http://m9:1",), is_learner=True))
    booted = boot(config(tmp_path), InitialCluster(9, 0xC1, members, (3, 4), joins=True))
    assert (booted.member_id, booted.cluster_id) == (9, 0xC1)
    assert booted.conf_state == ConfState()
    assert tuple(booted.members) == members
    assert booted.members.removed == [3, 4]
    assert (booted.applier.index, booted.storage.first_index(), booted.storage.last_index()) == (
        ORIGIN.index,
        1,
        0,
    )
    close(booted)
    again = boot(config(tmp_path))
    assert (again.member_id, tuple(again.members), again.members.removed) == (9, members, [3, 4])
    close(again)


def test_initial_cluster_is_ignored_once_member_has_data(tmp_path: Path) -> None:
    """F-70."""
    first = boot(config(tmp_path))
    close(first)
    other = static_initial_cluster(config(tmp_path, "a", "--initial-cluster-token=other"))
    again = boot(config(tmp_path), other)
    assert again.member_id == first.member_id != other.member_id
    close(again)


# --- interrupted snapshot install -------------------------------------------------------------------------------------

SNAPSHOT_INDEX = 30


def receive(tmp_path: Path) -> Booted:
    """Member `a` has applied one put, and has received a complete, newer snapshot from member `b`."""
    sender = boot(config(tmp_path, "b"))
    sender.applier.apply([put(index, b"of the snapshot") for index in range(2, SNAPSHOT_INDEX + 1)])
    snapshot = sender.backend.begin_snapshot()
    receiver = boot(config(tmp_path, "a"))
    receiver.wal.stage(HardState(2, 0, 2), [put(2, b"its own")])
    receiver.wal.sync()
    receiver.applier.apply([put(2, b"its own")])
    received = ReceivedSnapshot(tmp_path / "a" / "member" / "snap", snapshot.size_bytes)
    at = 0
    while chunk := snapshot.read(at, 1 << 20):
        received.write(at, chunk)
        at += len(chunk)
    conf_state = encode_conf_state(sender.conf_state)
    received.finish(Expected(SNAPSHOT_INDEX, 2, sender.cluster_id, conf_state, receiver.member_id))
    snapshot.close()
    close(sender)
    return receiver


def left_over(tmp_path: Path) -> list[Path]:
    return list((tmp_path / "a" / "member" / "snap").glob("received-*"))


def test_snapshot_recorded_in_wal_is_installed_at_startup(tmp_path: Path) -> None:
    """RF-46. The member crashed after restarting its WAL at the snapshot, and before swapping the stores."""
    receiver = receive(tmp_path)
    receiver.wal.stage(HardState(2, 0, SNAPSHOT_INDEX), (), LogPosition(SNAPSHOT_INDEX, 2))
    receiver.wal.sync()
    close(receiver)
    assert len(left_over(tmp_path)) == 1

    booted = boot(config(tmp_path, "a"))

    assert (booted.applier.index, booted.applier.term, value_of(booted)) == (SNAPSHOT_INDEX, 2, b"of the snapshot")
    assert (booted.storage.first_index(), booted.storage.last_index()) == (SNAPSHOT_INDEX + 1, SNAPSHOT_INDEX)
    assert (booted.member_id, booted.data_id) == (receiver.member_id, receiver.data_id)
    assert len(booted.conf_state.voters) == 3
    assert left_over(tmp_path) == []
    close(booted)


def test_snapshot_not_recorded_in_wal_is_deleted_at_startup(tmp_path: Path) -> None:
    """RF-46."""
    close(receive(tmp_path))
    assert len(left_over(tmp_path)) == 1

    booted = boot(config(tmp_path, "a"))

    assert (booted.applier.index, value_of(booted), booted.storage.last_index()) == (2, b"its own", 2)
    assert left_over(tmp_path) == []
    close(booted)
