"""etcd's WAL, with generated files: which entries are read, which count as committed, and what is rejected."""

from __future__ import annotations

import errno
import os
from collections.abc import Iterable, Sequence
from functools import partial
from pathlib import Path
from struct import pack
from typing import Any

import google_crc32c
import pytest
from google.protobuf.message import Message

from raftkv.pb import auth_pb2, rpc_pb2
from raftkv.pb.etcdfiles_pb2 import (
    ConfChange,
    ConfState,
    Entry,
    HardState,
    InternalRaftRequest,
    Metadata,
    Record,
    RequestHeader,
    SnapshotMark,
)
from raftkv.state.etcdfiles.database import EtcdDatabase
from raftkv.state.etcdfiles.directory import EtcdDirectory
from raftkv.state.etcdfiles.wal import EtcdLog
from raftkv.storage.backend.errors import CorruptionError
from raftkv.tools.snapshot.restore import restore
from tests.e2e.etcdfiles.support import EtcdFiles, copied, settings
from tests.support.stopped_member import booted

METADATA, ENTRY, STATE, CRC, SNAPSHOT = 1, 2, 3, 4, 5
KINDS = {Metadata: METADATA, Entry: ENTRY, HardState: STATE, SnapshotMark: SNAPSHOT}
NODE = Metadata(node_id=7)


def segment(directory: Path, messages: Iterable[Message], sequence: int = 0, index: int = 0, crc: int = 0) -> int:
    """Write one segment. Returns the checksum that the next one continues from."""
    directory.mkdir(exist_ok=True)
    raw = _framed(Record(type=CRC, crc=crc))
    for message in messages:
        data = message.SerializeToString()
        crc = google_crc32c.extend(crc, data)
        raw += _framed(Record(type=KINDS[type(message)], crc=crc, data=data))
    (directory / f"{sequence:016x}-{index:016x}.wal").write_bytes(raw + bytes(4096))
    return crc


def _framed(record: Record) -> bytes:
    raw = record.SerializeToString()
    padding = -len(raw) % 8
    return pack("<Q", len(raw) | (0x80 | padding) << 56 if padding else len(raw)) + raw + bytes(padding)


def entries(first: int, last: int, term: int = 1) -> list[Message]:
    return [Entry(term=term, index=index, data=b"%d" % index * 9) for index in range(first, last + 1)]


def terms(log: EtcdLog) -> dict[int, int]:
    return {entry.index: entry.term for entry in log.entries(log.first, log.last)}


def test_entries_are_replaced_by_later_ones(tmp_path: Path) -> None:
    crc = segment(tmp_path / "wal", [NODE, *entries(1, 6), HardState(commit=3), *entries(5, 5, term=2)])
    segment(tmp_path / "wal", [NODE, HardState(commit=4), *entries(6, 7, term=3)], 1, 6, crc)
    log = EtcdLog(tmp_path / "wal", 1)
    assert terms(log) == {1: 1, 2: 1, 3: 1, 4: 1, 5: 2, 6: 3, 7: 3}
    assert (log.commit, log.member_id) == (4, 7)
    assert terms(EtcdLog(tmp_path / "wal", 7)) == {6: 3, 7: 3}


def test_log_continues_after_a_snapshot(tmp_path: Path) -> None:
    received = [SnapshotMark(index=9, term=1), HardState(commit=9)]
    segment(tmp_path / "wal", [NODE, *entries(1, 3), *received, *entries(10, 11)])
    log = EtcdLog(tmp_path / "wal", 1)
    assert (log.first, log.last, log.snapshot) == (10, 11, 9)


def test_partly_received_snapshot_is_ignored(tmp_path: Path) -> None:
    """etcd writes the snapshot mark and then the commit index. Here it was stopped between the two."""
    begun = [NODE, *entries(1, 3), HardState(commit=3), SnapshotMark(index=9, term=1)]
    segment(tmp_path / "wal", begun)
    log = EtcdLog(tmp_path / "wal", 1)
    assert (log.first, log.last, log.snapshot) == (1, 3, 0)
    segment(tmp_path / "wal", [*begun, *entries(4, 5)])
    assert terms(EtcdLog(tmp_path / "wal", 1)).keys() == {1, 2, 3, 4, 5}
    segment(tmp_path / "wal", [*begun, HardState(commit=9)])
    log = EtcdLog(tmp_path / "wal", 1)
    assert (log.first, log.last, log.snapshot) == (10, 9, 9)


def test_torn_last_record_is_ignored(tmp_path: Path) -> None:
    segment(tmp_path / "wal", [NODE, *entries(1, 3), Entry(index=4, data=b"x" * 2000)])
    path = next((tmp_path / "wal").iterdir())
    whole = path.read_bytes().rstrip(b"\0")
    for torn in (whole[:-900], whole[:-1500] + bytes(1500 + 4096), whole[:-2020]):
        path.write_bytes(torn)
        assert EtcdLog(tmp_path / "wal", 1).last == 3


def test_corruption_before_the_end_is_rejected(tmp_path: Path) -> None:
    crc = segment(tmp_path / "wal", [NODE, *entries(1, 5)])
    segment(tmp_path / "wal", [NODE, *entries(6, 7)], 1, 6, crc)
    first, second = sorted((tmp_path / "wal").iterdir())
    intact = first.read_bytes()
    for at in (20, 60, 100, 150):
        first.write_bytes(intact[:at] + bytes([intact[at] ^ 1]) + intact[at + 1 :])
        with pytest.raises(CorruptionError, match=r"is corrupt|cannot be read"):
            EtcdLog(tmp_path / "wal", 1)
    first.write_bytes(intact)
    second.rename(second.with_name(second.name.replace("1-", "2-", 1)))
    with pytest.raises(CorruptionError, match="the previous WAL segment is missing"):
        EtcdLog(tmp_path / "wal", 1)


# --- together with a database -----------------------------------------------------------------------------------------


def with_log(files: EtcdFiles, tmp_path: Path, messages: Sequence[Message]) -> Path:
    """A data directory with this log."""
    data_dir = copied(files, tmp_path).data_dir
    next((data_dir / "member" / "wal").iterdir()).unlink()
    segment(data_dir / "member" / "wal", messages)
    return data_dir


def bootstrap_log(member_id: int, last: int) -> list[Entry]:
    """The log of a member that bootstrapped a single-node cluster."""
    change = ConfChange(type=ConfChange.ADD_NODE, node_id=member_id).SerializeToString()
    return [
        Entry(type=Entry.CONF_CHANGE, term=1, index=1, data=change),
        *(Entry(term=2, index=index) for index in range(2, last + 1)),
    ]


def test_entries_beyond_the_commit_index_are_applied(files: EtcdFiles, tmp_path: Path) -> None:
    """They may have been acknowledged. Only the membership is taken from those that are known to be committed."""
    with EtcdDirectory(files.data_dir) as directory:
        member_id, applied = directory.log.member_id, directory.applied
    empty = bootstrap_log(member_id, applied + 7)
    state = HardState(term=2, commit=applied + 3)
    other = ConfChange(type=ConfChange.ADD_NODE, node_id=99).SerializeToString()
    joined = [*empty[:-5], Entry(type=Entry.CONF_CHANGE, term=2, index=applied + 3, data=other), *empty[-4:]]
    joins = [*empty[:-2], Entry(type=Entry.CONF_CHANGE, term=2, index=applied + 6, data=other), empty[-1]]
    cases = {"alone": (empty, 7), "joined before": (joined, 3), "joins later": (joins, 6)}
    for case, (log, committed) in cases.items():
        (tmp_path / case).mkdir()
        data_dir = with_log(files, tmp_path / case, [Metadata(node_id=member_id), *log, state])
        made = restore(settings(tmp_path / case / "new"), data_dir)
        assert made.replayed == 7, case
        with EtcdDirectory(data_dir) as directory:
            assert directory.committed == applied + committed, case
        assert made.revision == files.dumps["snapshot"]["revision"]


def test_voters_are_taken_from_the_wal(files: EtcdFiles, tmp_path: Path) -> None:
    """After a restore with etcdctl 3.4 the database still has the members of the old cluster."""
    with EtcdDirectory(files.data_dir) as directory:
        member_id, applied = directory.log.member_id, directory.applied
    node, log = Metadata(node_id=member_id), bootstrap_log(member_id, applied + 2)
    mark = SnapshotMark(index=applied - 5, conf_state=ConfState(voters=[member_id]))
    later = [mark, *log[-9:], HardState(commit=applied)]
    for number, messages in enumerate(([node, *log], [node, *later])):
        (tmp_path / str(number)).mkdir()
        data_dir = with_log(files, tmp_path / str(number), messages)
        database = data_dir / "member" / "snap" / "db"
        other = str(member_id)[::-1].replace("0", "1")
        database.write_bytes(database.read_bytes().replace(b"%d" % member_id, other.encode()))
        with EtcdDirectory(data_dir) as directory:
            assert directory.database.voters() == {int(other)}
            assert (directory.applied, directory.committed) == (applied, applied + 2)


def test_mismatched_database_and_wal_are_rejected(files: EtcdFiles, tmp_path: Path) -> None:
    for number, log in enumerate((entries(1, 5), entries(1000, 1001))):
        (tmp_path / str(number)).mkdir()
        data_dir = with_log(files, tmp_path / str(number), [NODE, *log])
        with pytest.raises(CorruptionError, match=r"they do not belong together|entries are missing"):
            EtcdDirectory(data_dir)


def test_last_segment_may_be_empty(files: EtcdFiles, tmp_path: Path) -> None:
    """etcd starts a new segment as soon as one is full."""
    with EtcdDirectory(files.data_dir) as directory:
        node, applied = Metadata(node_id=directory.log.member_id), directory.applied
    log = [node, *entries(1, applied), HardState(term=2, commit=applied)]
    data_dir = with_log(files, tmp_path, log)
    crc = segment(data_dir / "member" / "wal", log)
    segment(data_dir / "member" / "wal", [node], 1, applied + 1, crc)
    with EtcdDirectory(data_dir) as directory:
        assert (directory.applied, directory.log.last) == (applied, applied)


def test_database_received_from_a_peer_is_used(files: EtcdFiles, tmp_path: Path) -> None:
    """etcd was stopped before it had moved the database into place."""
    with EtcdDirectory(files.data_dir) as directory:
        applied = directory.applied
    mark = [NODE, SnapshotMark(index=applied, term=2), HardState(term=2, commit=applied)]
    data_dir = with_log(files, tmp_path, mark)
    snap = data_dir / "member" / "snap"
    raw = (snap / "db").read_bytes()
    (snap / "db").write_bytes(raw.replace(pack(">Q", applied), pack(">Q", applied - 5)))
    with pytest.raises(CorruptionError, match=rf"{applied:016x}.snap.db, which should continue it, is missing"):
        EtcdDirectory(data_dir)
    (snap / f"{applied:016x}.snap.db").write_bytes(raw)
    with EtcdDirectory(data_dir) as directory:
        assert (directory.applied, directory.committed) == (applied, applied)


def test_unreadable_v2_data_is_not_treated_as_missing(
    files: EtcdFiles, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An etcd with only v2 keys must be rejected, because the new store would be empty."""
    with EtcdDirectory(files.data_dir) as directory:
        member_id, applied = directory.log.member_id, directory.applied
    data_dir = with_log(files, tmp_path, [Metadata(node_id=member_id), *bootstrap_log(member_id, applied)])
    real = {"listdir": os.listdir, "scandir": os.scandir}

    def fail_for_snapshots(how: str, place: Any) -> Any:
        if Path(place).name == "snap":
            raise OSError(errno.EIO, os.strerror(errno.EIO))
        return real[how](place)

    monkeypatch.setattr(EtcdDatabase, "history", lambda _database: iter(()))
    for how in real:
        monkeypatch.setattr(os, how, partial(fail_for_snapshots, how))
    with pytest.raises(OSError, match="Input/output error"):
        EtcdDirectory(data_dir)


def request_entry(index: int, request: dict[str, Message]) -> Entry:
    """`request`: field of an InternalRaftRequest -> what is in it."""
    fields: dict[str, Any] = {
        name: each if name == "header" else each.SerializeToString() for name, each in request.items()
    }
    return Entry(term=2, index=index, data=InternalRaftRequest(**fields).SerializeToString())


def test_internal_requests_need_no_permission(files: EtcdFiles, tmp_path: Path) -> None:
    """With authentication enabled, etcd still compacts and raises alarms. A client's permission for these, and for a
    lease grant, was checked before the request entered the log."""
    with EtcdDirectory(files.data_dir) as directory:
        member_id, applied = directory.log.member_id, directory.applied
    newest = files.dumps["snapshot"]["revision"]
    put = rpc_pb2.PutRequest(key=b"leased", lease=99)
    requests: list[dict[str, Message]] = [
        {"auth_role_add": rpc_pb2.AuthRoleAddRequest(name="root")},
        {"auth_user_add": rpc_pb2.AuthUserAddRequest(name="root", options=auth_pb2.UserAddOptions(no_password=True))},
        {"auth_user_grant_role": rpc_pb2.AuthUserGrantRoleRequest(user="root", role="root")},
        {"auth_enable": rpc_pb2.AuthEnableRequest()},
        {"lease_grant": rpc_pb2.LeaseGrantRequest(ID=99, TTL=60)},
        {"put": put, "header": RequestHeader(username="root", auth_revision=1000)},
        {"put": put},  # a client without a user
        {"compaction": rpc_pb2.CompactionRequest(revision=newest)},
        {"alarm": rpc_pb2.AlarmRequest(action=rpc_pb2.AlarmRequest.ACTIVATE, memberID=7, alarm=rpc_pb2.NOSPACE)},
    ]
    log: list[Message] = [*bootstrap_log(member_id, applied)]
    log += [request_entry(index, request) for index, request in enumerate(requests, applied + 1)]
    config = settings(tmp_path / "new")
    made = restore(config, with_log(files, tmp_path, [Metadata(node_id=member_id), *log]))
    assert (made.revision, made.compacted_revision) == (newest + 1, newest)
    with booted(config) as member:
        assert 99 in member.machines.lessor
        assert member.machines.alarms.active() == [(7, rpc_pb2.NOSPACE)]


@pytest.mark.parametrize(
    ("forged", "text"),
    [
        ({"put": rpc_pb2.PutRequest(value=b"v")}, "a request has no key"),
        ({"txn": rpc_pb2.TxnRequest(compare=[rpc_pb2.Compare()])}, "a request has no key"),
        ({"txn": rpc_pb2.TxnRequest(success=[rpc_pb2.RequestOp()])}, "a transaction has an empty operation"),
    ],
)
def test_malformed_requests_are_rejected(
    forged: dict[str, Message], text: str, files: EtcdFiles, tmp_path: Path
) -> None:
    with EtcdDirectory(files.data_dir) as directory:
        member_id, applied = directory.log.member_id, directory.applied
    log = [*bootstrap_log(member_id, applied), request_entry(applied + 1, forged)]
    data_dir = with_log(files, tmp_path, [Metadata(node_id=member_id), *log])
    with pytest.raises(CorruptionError, match=text):
        restore(settings(tmp_path / "new"), data_dir)
    assert not (tmp_path / "new").exists()
