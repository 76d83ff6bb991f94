"""The audit log (--audit-log): which calls it records, and what happens when it cannot be written."""

import json
import os
import signal
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from raftkv.client import Client, EtcdError, Key, Op, PermissionDenied
from raftkv.client._methods import WATCH
from raftkv.pb import rpc_pb2
from tests.support.children import children_of
from tests.support.processes import RAFTKV, Server
from tests.support.waiting import wait_until


def lines_of(path: Path) -> list[dict[str, Any]]:
    """Without a last one that is still being written."""
    return [json.loads(line) for line in path.read_bytes().split(b"\n")[:-1]]


class Member:
    """A member with an audit log."""

    def __init__(self, directory: Path, *flags: str) -> None:
        self.log = directory / "audit.log"
        self.server = Server(RAFTKV, directory, (f"--audit-log={self.log}", "--bcrypt-cost=4", *flags))

    def new_lines(self, count: int) -> list[dict[str, Any]]:
        """Wait for the next lines, and return them without time and address."""
        wait_until("the calls are in the audit log", lambda: len(lines_of(self.log)) >= self._read + count)
        found = lines_of(self.log)[self._read :]
        self._read += len(found)
        for line in found:
            assert line.pop("time").endswith("Z")
            assert line.pop("address").startswith("127.0.0.1:")
        return found

    _read = 0


def watch_rejected(client: Client, key: bytes) -> None:
    """`client.watch` would read the current revision first, and that call would be denied."""
    stream = client._calls.open_stream(WATCH, client._calls.cluster.member)
    create = rpc_pb2.WatchCreateRequest(key=key)
    stream.send(rpc_pb2.WatchRequest(create_request=create).SerializeToString())
    assert rpc_pb2.WatchResponse.FromString(stream.receive(60) or b"").canceled
    stream.cancel()


@pytest.fixture
def member(tmp_path: Path) -> Iterator[Member]:
    """One for each test, since the lines of a test's last calls may be written after its end."""
    member = Member(tmp_path)
    member.server.start()
    try:
        yield member
    finally:
        member.server.stop()


@pytest.fixture
def client(member: Member) -> Iterator[Client]:
    with Client(member.server.endpoint, timeout=60) as client:
        yield client


def test_writes_are_recorded_with_keys_and_revisions(member: Member, client: Client) -> None:
    first = client.put("a", "secret value").revision
    client.get("a")
    client.put(b"\xff", "1")
    client.txn().when(Key("a").exists()).then(Op.put("b", "1"), Op.get("a")).otherwise(Op.put("c", "1")).commit()
    client.txn().when(Key("a").missing()).then(Op.put("b", "1")).otherwise(Op.get("a")).commit()
    client.delete(prefix="b")
    client.delete(start="c")
    assert member.new_lines(5) == [
        {"method": "etcdserverpb.KV/Put", "keys": ["a"], "revision": first, "result": "OK"},
        {"method": "etcdserverpb.KV/Put", "keys": [{"base64": "/w=="}], "revision": first + 1, "result": "OK"},
        {"method": "etcdserverpb.KV/Txn", "keys": ["b"], "revision": first + 2, "result": "OK"},
        {
            "method": "etcdserverpb.KV/DeleteRange",
            "keys": [{"start": "b", "end": "c"}],
            "revision": first + 3,
            "result": "OK",
        },
        {
            "method": "etcdserverpb.KV/DeleteRange",
            "keys": [{"start": "c", "end": None}],
            "revision": first + 4,
            "result": "OK",
        },
    ]
    assert "secret value" not in member.log.read_text()


def test_rejected_calls_are_recorded_with_user_but_without_password(member: Member, client: Client) -> None:
    auth = client.auth
    auth.add_user("root", "root's password")
    auth.grant_role("root", "root")
    auth.add_role("reader")
    auth.grant_permission("reader", "read", prefix="x/")
    auth.add_user("ann", "ann's password")
    auth.grant_role("ann", "reader")
    auth.enable()
    changes = {line["method"].partition("/")[2]: line.get("request") for line in member.new_lines(7)}
    assert changes["RoleGrantPermission"] == {
        "name": "reader",
        "perm": {"permType": "READ", "key": "x/", "range_end": "x0"},
    }
    assert changes["UserAdd"] == {"name": "ann"}
    endpoint = member.server.endpoint
    with Client(endpoint, user="ann", password="ann's password", timeout=60) as ann:
        assert ann.get("x/1") is None
        with pytest.raises(PermissionDenied):
            ann.put("x/1", "1")
        with pytest.raises(PermissionDenied):
            ann.range(prefix="y/")
        watch_rejected(ann, b"y/1")
    watch_rejected(client, b"y/1")
    with Client(endpoint, user="ann", password="wrong", timeout=60) as wrong, pytest.raises(EtcdError):
        wrong.get("x/1")
    with Client(endpoint, user="root", password="root's password", timeout=60) as root:
        root.auth.disable()
    denials = member.new_lines(6)
    denied = {"user": "ann", "result": "PERMISSION_DENIED", "error": "etcdserver: permission denied"}
    watches = [denials.pop(2), denials.pop(2)]
    assert denials[:2] == [
        {"method": "etcdserverpb.KV/Put", "keys": ["x/1"], **denied},
        {"method": "etcdserverpb.KV/Range", "keys": [{"start": "y/", "end": "y0"}], **denied},
    ]
    assert [(line["method"], line["keys"], line.get("user"), line["result"]) for line in watches] == [
        ("etcdserverpb.Watch/Watch", ["y/1"], "ann", "PERMISSION_DENIED"),
        ("etcdserverpb.Watch/Watch", ["y/1"], None, "INVALID_ARGUMENT"),
    ]
    assert [(line["method"], line["result"]) for line in denials[2:]] == [
        ("etcdserverpb.Auth/Authenticate", "INVALID_ARGUMENT"),
        ("etcdserverpb.Auth/AuthDisable", "OK"),
    ]
    assert "password" not in member.log.read_text().replace("invalid user ID or password", "")


def test_backup_stream_is_recorded_when_it_starts(member: Member, client: Client) -> None:
    """It exposes all data, and the stream is unbounded."""
    chunks = client.maintenance.log()
    next(chunks)
    assert member.new_lines(1) == [{"method": "raftkvpb.Backup/Entries", "result": "OK"}]
    revision = client.put("k", "v").revision
    next(chunks)
    chunks.close()
    assert member.new_lines(1) == [
        {"method": "etcdserverpb.KV/Put", "keys": ["k"], "revision": revision, "result": "OK"}
    ]


def test_pending_records_are_written_on_shutdown(tmp_path: Path) -> None:
    member = Member(tmp_path, '--audit-log-rotation-config-json={"maxsize": 1}')
    member.server.start()
    try:
        with Client(member.server.endpoint, timeout=60) as client:
            revisions = [client.put("k", str(number)).revision for number in range(200)]
        assert member.server.terminate() == 0
        assert [line["revision"] for line in lines_of(member.log)] == revisions
    finally:
        member.server.stop()


def test_killed_writer_is_restarted(member: Member, client: Client) -> None:
    [writer] = children_of(member.server.pid, "audit")
    os.kill(writer, signal.SIGKILL)
    before = len(lines_of(member.log))
    wait_until("calls are written again", lambda: client.put("again", "1") and len(lines_of(member.log)) > before, 60)
    member.new_lines(1)


def test_unwritable_audit_log_fails_startup(tmp_path: Path) -> None:
    server = Server(RAFTKV, tmp_path, (f"--audit-log={tmp_path}/none/audit.log",))
    server.skips_search = False
    server.spawn()
    try:
        assert server.wait_exit() == 1
        assert "the audit log" in server.log_text()
        assert "No such file or directory" in server.log_text()
        assert not server.data_dir.exists()
    finally:
        server.stop()
