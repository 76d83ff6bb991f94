"""Audit lines and their total size are bounded, and still say who did what."""

from __future__ import annotations

import asyncio
import json
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from google.protobuf.message import Message

from raftkv.api import record_sender
from raftkv.api.audit import recorder, rejections, writer
from raftkv.api.audit.calls import AuditedCall, Subject
from raftkv.api.audit.search import Search
from raftkv.api.audit.writer import Lines, Writer
from raftkv.api.methods import method_rows
from raftkv.config.loader import load
from raftkv.pb import rpc_pb2
from raftkv.rpc.codes import Code
from raftkv.state.auth.identity import Identity
from raftkv.system.child_link import RECORDS
from tests.support.fakes import FakeCall

ROWS = method_rows(128)
REVISION = 7
HEADER = rpc_pb2.ResponseHeader(cluster_id=1, member_id=2, revision=REVISION)
RESPONSE = rpc_pb2.PutResponse(header=HEADER).SerializeToString()
SUCCEEDED = rpc_pb2.TxnResponse(header=HEADER, succeeded=True).SerializeToString()
WORST = "\x01" * 2000
"""JSON needs six bytes for each of these."""
LONG = b"k" * 5000


def record_of(method: str, request: Message, *, is_rejected: bool = False, user: str = "ann") -> Any:
    records: list[Any] = []
    sink: Any = SimpleNamespace(add=records.append)
    call: Any = FakeCall()
    call.identity, call.tls_common_name = Identity(user, 1), user
    audited = AuditedCall(Subject(method, ROWS[method], sink), call, request.SerializeToString())
    if is_rejected:
        audited.fail(Code.PERMISSION_DENIED, WORST)
    else:
        audited.reply(SUCCEEDED if method.endswith("Txn") else RESPONSE)
    return records[0] if records else None


def inflated(message: Message, depth: int = 0) -> Message:
    for field in message.DESCRIPTOR.fields:
        value = getattr(message, field.name)
        is_list = hasattr(value, "extend")
        if field.message_type is not None:
            for _ in range((50 if is_list else 1) if depth < 2 else 0):
                if field.name != "request_txn":
                    inflated(value.add() if is_list else value, depth + 1)
            continue
        large = {field.TYPE_BYTES: WORST.encode(), field.TYPE_STRING: WORST}.get(field.type, 1)
        if is_list:
            value.extend([large] * 200)
        else:
            setattr(message, field.name, large)
    return message


@pytest.mark.parametrize("method", ROWS)
def test_lines_are_bounded(method: str) -> None:
    request = inflated(ROWS[method].request())
    for is_rejected, max_bytes in ((True, 16 << 10), (False, 256 << 10)):
        record = record_of(method, request, is_rejected=is_rejected, user=WORST)
        if record is not None:
            line = Lines().line(record)
            assert len(line.encode()) <= max_bytes
            assert json.loads(line)["method"] == method


def txn(*keys: bytes) -> rpc_pb2.TxnRequest:
    return rpc_pb2.TxnRequest(success=[rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=key)) for key in keys])


@pytest.mark.parametrize(
    ("method", "request_", "key", "is_author"),
    [
        ("Put", rpc_pb2.PutRequest(key=LONG), LONG, True),
        ("Put", rpc_pb2.PutRequest(key=LONG), LONG + b"k", False),
        ("Put", rpc_pb2.PutRequest(key=LONG), b"x" + LONG[1:], False),
        ("Put", rpc_pb2.PutRequest(key=b"\xff" + LONG), b"\xff" + LONG, True),
        ("DeleteRange", rpc_pb2.DeleteRangeRequest(key=LONG + b"a", range_end=LONG + b"c"), LONG + b"b", True),
        ("DeleteRange", rpc_pb2.DeleteRangeRequest(key=LONG + b"a", range_end=LONG + b"c"), b"l", False),
        ("DeleteRange", rpc_pb2.DeleteRangeRequest(key=LONG + b"a", range_end=LONG + b"c"), b"a", False),
        ("Txn", txn(b"a", b"b"), b"b", True),
        ("Txn", txn(b"a", b"b"), b"c", False),
        ("Txn", txn(*(LONG + bytes([each]) for each in range(100)), b"last"), b"last", True),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_history_finds_authors(method: str, request_: Message, key: bytes, is_author: bool, tmp_path: Path) -> None:
    (tmp_path / "log").write_text(Lines().line(record_of(f"etcdserverpb.KV/{method}", request_)) + "\n")
    search = Search(key, {REVISION: False})
    search.read(tmp_path / "log")
    assert [author.user for author in search.found.values()] == ["ann"] * is_author


def test_long_key_is_cut_between_characters() -> None:
    record = record_of("etcdserverpb.KV/Put", rpc_pb2.PutRequest(key="€".encode() * 1000))
    assert json.loads(Lines().line(record))["keys"] == [{"prefix": "€" * 341, "bytes": 3000}]


def test_flood_of_rejections_is_summarised_and_writes_are_not(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(rejections, "BURST_BYTES", 10_000)
    monkeypatch.setattr(rejections, "MAX_SOURCES", 2)
    monkeypatch.setattr(writer, "monotonic", lambda: 0.0)
    written = bytearray()
    output: Any = SimpleNamespace(write=written.extend)
    log = Writer(output, lambda _lost: None)
    put = "etcdserverpb.KV/Put", rpc_pb2.PutRequest(key=b"k")
    denied = [record_of(*put, is_rejected=True, user=user) for user in ("eve", "bob", "cy", "di")]
    log.write([(RECORDS, 0, [denied[0]] * 500 + denied[1:] + [record_of(*put)])])
    log.write_summaries()
    log.write_summaries()

    *full, write, eve, bob, others = map(json.loads, written.splitlines())
    assert len(written) < 11_000
    assert (write["user"], write["result"]) == ("ann", "OK")
    assert (eve["user"], eve["address"], eve["result"]) == ("eve", "192.0.2.1", "PERMISSION_DENIED")
    assert (len(full) + eve["rejected"], bob["rejected"], others["rejected"]) == (500, 1, 2)


@pytest.mark.slow
async def test_the_queue_is_bounded_and_files_are_kept(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    config = load([f"--audit-log={tmp_path / 'log'}"], {}).audit
    assert config is not None
    assert (config.rotation.max_size_bytes, config.rotation.max_backups) == (100 << 20, 0)
    monkeypatch.setattr(record_sender, "MAX_WAITING_BYTES", 10_000)
    audit = recorder.AuditRecorder(asyncio.get_running_loop(), config)
    link, audit._link = audit._link, None
    for _ in range(100):
        audit.add(record_of("etcdserverpb.KV/Put", rpc_pb2.PutRequest(key=LONG)))
        await asyncio.sleep(0)
    assert 90 <= audit.lost < 99
    audit._link = link
    await audit.close()


def test_every_method_is_audited_unless_it_only_reads() -> None:
    reads = ("Range", "RangeStream", "Watch", "KeepAlive", "TimeToLive", "Leases", "List", "Get", "Status", "Hash")
    reads += ("HashKV", "Snapshot", "Authenticate", "/Leader", "Observe", "Entries")
    for name, row in ROWS.items():
        is_read = name.startswith(("grpc.", "raftkvpb.Inspect/", "raftkvpb.History/")) or name.endswith(reads)
        assert row.is_write is (not is_read or name.endswith("DeleteRange")), name
