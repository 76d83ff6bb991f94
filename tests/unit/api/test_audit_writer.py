"""Formatting of audit records, and the bound on queued ones."""

import asyncio
import json
from math import nan
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.message import Message

from raftkv.api import record_sender
from raftkv.api.admission import RejectedStream
from raftkv.api.audit import recorder
from raftkv.api.audit.calls import AuditedCall, Subject, audited
from raftkv.api.audit.recorder import AuditRecorder
from raftkv.api.audit.requests import attempted, written
from raftkv.api.audit.writer import Lines, Writer
from raftkv.api.methods import method_rows
from raftkv.config.model import AuditConfig, LogRotation
from raftkv.pb import election_pb2, lock_pb2, rpc_pb2
from raftkv.rpc.service import Method, MethodKind
from raftkv.system.child_link import LOST, RECORDS
from tests.support.async_waiting import until
from tests.support.patience import PATIENCE_S

HEADER = rpc_pb2.ResponseHeader(cluster_id=(1 << 64) - 1, member_id=5, revision=1 << 40, raft_term=3)
RESPONSE = rpc_pb2.PutResponse(header=HEADER).SerializeToString()


def record(**changes: Any) -> Any:
    fields = {
        "at": 1766332800.25,
        "method": "etcdserverpb.KV/Put",
        "address": "10.0.0.7:5000",
        "certificate": None,
        "user": "",
        "code": 0,
        "error": "",
        "response": RESPONSE,
        "details": b"a",
    }
    return tuple({**fields, **changes}.values())


def test_line_has_every_field() -> None:
    line = Lines().line(record(certificate='api"1', user="änn", details={"keys": [b'"', (b"a", b"b")]}))
    assert json.loads(line) == {
        "time": "2025-12-21T16:00:00.250Z",
        "method": "etcdserverpb.KV/Put",
        "user": "änn",
        "certificate": 'api"1',
        "address": "10.0.0.7:5000",
        "keys": ['"', {"start": "a", "end": "b"}],
        "revision": 1 << 40,
        "result": "OK",
    }


@pytest.mark.parametrize("revision", [0, 1, 127, 128, (1 << 63) - 1])
@pytest.mark.parametrize("member_id", [1, 0x18, (1 << 64) - 1])
def test_revision_comes_from_response_header(revision: int, member_id: int) -> None:
    lines = Lines()
    for cluster_id in (1, 0x18):
        header = rpc_pb2.ResponseHeader(cluster_id=cluster_id, member_id=member_id, revision=revision, raft_term=2)
        response = rpc_pb2.PutResponse(header=header).SerializeToString()
        assert json.loads(lines.line(record(response=response))).get("revision", 0) == revision


ODD: dict[int, Any] = {
    FieldDescriptor.TYPE_BYTES: b"\xff",
    FieldDescriptor.TYPE_STRING: "a\n",
    FieldDescriptor.TYPE_DOUBLE: nan,
    FieldDescriptor.TYPE_BOOL: True,
}
"""By the type of a field. All others are numbers or enums."""


def with_odd_fields(message: Message, depth: int = 0) -> Message:
    for field in message.DESCRIPTOR.fields:
        value = getattr(message, field.name)
        is_list = hasattr(value, "extend")
        if field.message_type is not None:
            if depth < 4:
                with_odd_fields(value.add() if is_list else value, depth + 1)
            continue
        odd = ODD.get(field.type, 99)
        if is_list:
            value.append(odd)
        else:
            setattr(message, field.name, odd)
    return message


@pytest.mark.parametrize("name", method_rows(128))
def test_every_request_type_can_be_logged(name: str) -> None:
    """The member builds the record, so an error there would stop it."""
    kind = method_rows(128)[name].request
    message = with_odd_fields(kind()).SerializeToString()
    for details in (attempted(kind, message), written(kind, message, RESPONSE)):
        if details is not None:
            json.loads(Lines().line(record(method=name, details=details)), parse_constant=pytest.fail)


PUT = rpc_pb2.PutRequest(key=b"a", value=b"v").SerializeToString()


@pytest.mark.parametrize(
    ("message", "key"),
    [
        (PUT, b"a"),
        (rpc_pb2.PutRequest(key=b"a").SerializeToString(), b"a"),
        (rpc_pb2.PutRequest(key=b"a" * 200, value=b"v" * 200).SerializeToString(), b"a" * 200),
        (PUT + rpc_pb2.PutRequest(key=b"b").SerializeToString(), b"b"),
        (rpc_pb2.PutRequest(key=b"a").SerializeToString() + rpc_pb2.PutRequest(key=b"b").SerializeToString(), b"b"),
    ],
    ids=["plain", "without a value", "long", "followed by another key", "two keys"],
)
def test_the_key_of_a_put_is_the_one_that_is_written(message: bytes, key: bytes) -> None:
    """In protobuf a field may be repeated, and the last one wins."""
    records: list[Any] = []
    sink: Any = SimpleNamespace(add=records.append)
    call: Any = SimpleNamespace(identity=None, peer="", tls_common_name=None, reply=lambda _: None)
    AuditedCall(Subject("etcdserverpb.KV/Put", method_rows(128)["etcdserverpb.KV/Put"], sink), call, message).reply(
        RESPONSE
    )
    assert [record[-1] for record in records] == [key]


@pytest.mark.parametrize(("succeeded", "keys"), [(True, [b"a"]), (False, [b"b"])])
def test_large_txn_response_records_the_branch_that_ran(succeeded: bool, keys: list[bytes]) -> None:
    """It comes in parts, of which the first is only the header."""
    records: list[Any] = []
    sink: Any = SimpleNamespace(add=records.append)
    call: Any = SimpleNamespace(identity=None, peer="", tls_common_name=None, reply_in_parts=lambda *_: None)
    first, second = (rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=key)) for key in (b"a", b"b"))
    request = rpc_pb2.TxnRequest(success=[first], failure=[second]).SerializeToString()
    rest = rpc_pb2.TxnResponse(succeeded=succeeded, responses=[rpc_pb2.ResponseOp()] * 100).SerializeToString()
    subject = Subject("etcdserverpb.KV/Txn", method_rows(128)["etcdserverpb.KV/Txn"], sink)
    AuditedCall(subject, call, request).reply_in_parts([RESPONSE, rest], lambda _: None)
    assert [record[-1] for record in records] == [{"keys": keys}]


def test_snapshot_is_recorded_even_if_client_disconnects_early() -> None:
    """The client may have most of the data by then."""
    records: list[Any] = []
    sink: Any = SimpleNamespace(add=records.append)

    def send_some(call: Any) -> RejectedStream:
        for _ in range(3):
            call.send(b"data")
        return RejectedStream()

    method = Method("/etcdserverpb.Maintenance/Snapshot", MethodKind.SERVER_STREAM, send_some)
    [wrapped] = audited({b"": method}, method_rows(128), sink).values()
    call: Any = SimpleNamespace(identity=None, peer="", tls_common_name=None, send=lambda _: True)
    wrapped.handler(call)
    assert [record[1] for record in records] == ["etcdserverpb.Maintenance/Snapshot"]


LEADER = election_pb2.LeaderKey(name=b"n", key=b"n/5", lease=5)


@pytest.mark.parametrize(
    ("request_", "response"),
    [
        (lock_pb2.LockRequest(name=b"n", lease=5), lock_pb2.LockResponse(header=HEADER, key=b"n/5")),
        (lock_pb2.UnlockRequest(key=b"n/5"), lock_pb2.UnlockResponse(header=HEADER)),
        (election_pb2.CampaignRequest(name=b"n"), election_pb2.CampaignResponse(header=HEADER, leader=LEADER)),
        (election_pb2.ProclaimRequest(leader=LEADER), election_pb2.ProclaimResponse(header=HEADER)),
        (election_pb2.ResignRequest(leader=LEADER), election_pb2.ResignResponse(header=HEADER)),
    ],
    ids=lambda message: type(message).__name__,
)
def test_lock_and_election_calls_record_their_key(request_: Message, response: Message) -> None:
    """So that `raftkv history` can show who created or deleted it."""
    details = written(type(request_), request_.SerializeToString(), response.SerializeToString())
    assert details is not None
    assert details["keys"] == [b"n/5"]
    assert details["request"]


def test_values_are_never_logged() -> None:
    """Not even a candidate's, which is stored like the value of a put."""
    request = election_pb2.CampaignRequest(name=b"n", value=b"secret")
    assert attempted(election_pb2.CampaignRequest, request.SerializeToString()) == {"request": {"name": b"n"}}


class FullDisk:
    def __init__(self) -> None:
        self.is_full = True
        self.text = ""

    def write(self, line: bytes) -> None:
        if self.is_full:
            raise OSError(28, "No space left on device")
        self.text += line.decode()

    def close(self) -> None: ...

    def abandon(self) -> None: ...


def test_lines_lost_to_a_full_disk_are_counted() -> None:
    disk = FullDisk()
    reported: list[int] = []
    log = Writer(disk, reported.append)
    log.write([(RECORDS, 0, [record(), record()]), (RECORDS, 0, [record()])])
    disk.is_full = False
    log.write([(RECORDS, 0, [record()]), (LOST, 7, None)])
    assert reported == [3]
    assert [json.loads(line).get("lost") for line in disk.text.splitlines()] == [3, None, 7]


ROTATION = LogRotation(1 << 20, 0, 0, local_time=False, compress=False)


@pytest.mark.slow
async def test_failed_start_of_writer_is_retried(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setattr(record_sender, "RESTART_S", 0.01)
    start, failed = record_sender.subprocess.Popen, []

    def fail_once(*arguments: Any, **options: Any) -> Any:
        if not failed:
            failed.append(arguments)
            raise OSError(11, "Resource temporarily unavailable")
        return start(*arguments, **options)

    audit = AuditRecorder(asyncio.get_running_loop(), AuditConfig(str(tmp_path / "log"), ROTATION))
    monkeypatch.setattr(record_sender.subprocess, "Popen", fail_once)
    assert audit._process is not None
    audit._process.kill()
    await until(lambda: bool(failed))
    audit.add(record())
    await until(lambda: audit.on_tick(0) or (tmp_path / "log").read_text())
    await audit.close()

    assert len((tmp_path / "log").read_text().splitlines()) == 1


@pytest.mark.slow
async def test_records_beyond_queue_limit_are_dropped_and_counted(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    """While the writer is down or hung."""
    monkeypatch.setattr(record_sender, "MAX_WAITING", 1000)
    monkeypatch.setattr(recorder, "EXIT_TIMEOUT_S", PATIENCE_S)  # the writer is still starting when it is closed
    config = AuditConfig(str(tmp_path / "log"), ROTATION)
    audit = AuditRecorder(asyncio.get_running_loop(), config)
    link, audit._link = audit._link, None
    for _ in range(5000):
        audit.add(record())
        if len(audit._new) == 100:
            await asyncio.sleep(0)
    assert (audit.records, audit.lost) == (5000, 4000)
    audit._link = link
    await audit.close()
    lines = [json.loads(line) for line in (tmp_path / "log").read_text().splitlines()]
    assert (len(lines), lines[-1]["lost"]) == (1001, 4000)


@pytest.mark.slow
async def test_large_rotated_files_are_kept_and_reported(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    rotated = tmp_path / "log-2025-01-01T00-00-00.000"
    with rotated.open("wb") as file:
        file.truncate(recorder.LARGE_BYTES)
    audit = AuditRecorder(asyncio.get_running_loop(), AuditConfig(str(tmp_path / "log"), ROTATION))
    await until(lambda: "set maxbackups" in caplog.text)
    await audit.close()
    assert rotated.exists()
