"""A single member runs out of quota or disk space (AL-20 to AL-28).

Writes are rejected with NOSPACE, reads keep working, and no acknowledged write is lost.
"""

import shutil
import subprocess
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from pathlib import Path
from random import Random
from typing import Final

import grpc
import pytest

from raftkv.pb import rpc_pb2
from tests.cluster.load import value_of
from tests.support.cli import run_cli
from tests.support.grpc_calls import Calls, connect
from tests.support.member_client import NO_SPACE, outcome, rejection_of
from tests.support.processes import Program, Server
from tests.support.small_disk import small_file_system
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.crash, pytest.mark.slow]

_REPEATS: Final = 512
_DISK_MIB: Final = 384
_LARGER_DISK_MIB: Final = 1024
_QUOTA_BYTES: Final = 32 << 20
_TIMEOUT_S: Final = 30
_FULL_S: Final = 120
"""Enough to fill the disk a second time."""


def _value(key: bytes) -> bytes:
    """A deterministic, incompressible value."""
    return Random(key).randbytes(_REPEATS * len(value_of(key)))


def _fill(calls: Calls, acknowledged: dict[bytes, int]) -> None:
    """Put large values until one is rejected with NOSPACE. Records key -> revision in `acknowledged`."""
    for number in range(len(acknowledged), 100_000):
        key = b"fill/%06d" % number
        try:
            response = calls.KV.Put(rpc_pb2.PutRequest(key=key, value=_value(key)), timeout=_TIMEOUT_S)
        except grpc.RpcError as error:
            if rejection_of(error) != NO_SPACE:
                raise
            return
        acknowledged[key] = response.header.revision
    raise AssertionError("no write was rejected")


def _check_all_there(calls: Calls, acknowledged: dict[bytes, int]) -> None:
    for key, revision in acknowledged.items():
        (kv,) = calls.KV.Range(rpc_pb2.RangeRequest(key=key), timeout=_TIMEOUT_S).kvs
        assert (_value(key), revision) == (kv.value, kv.mod_revision)


def _check_rejects_writes(calls: Calls, acknowledged: dict[bytes, int]) -> None:
    """Check that each kind of write is rejected and that the alarm is raised.

    The first rejection precedes the alarm, and a checkpoint may free WAL space. So an accepted write is not a failure:
    the space is filled again.
    """
    put = rpc_pb2.PutRequest(key=b"small", value=b"v")
    for call, request in (
        (calls.KV.Put, put),
        (calls.KV.Txn, rpc_pb2.TxnRequest(success=[rpc_pb2.RequestOp(request_put=put)])),
        (calls.Lease.LeaseGrant, rpc_pb2.LeaseGrantRequest(TTL=60)),
    ):
        _wait_rejected(partial(call, request, timeout=_TIMEOUT_S), calls, acknowledged)
    wait_until("the alarm is raised", lambda: _alarms(calls) == [rpc_pb2.NOSPACE])


def _wait_rejected(write: Callable[[], object], calls: Calls, acknowledged: dict[bytes, int]) -> None:
    def is_rejected() -> bool:
        if outcome(write) == NO_SPACE:
            return True
        _fill(calls, acknowledged)
        return False

    wait_until("the write is rejected", is_rejected, _FULL_S)


def _alarms(calls: Calls) -> list[int]:
    return [each.alarm for each in calls.Maintenance.Alarm(rpc_pb2.AlarmRequest(), timeout=_TIMEOUT_S).alarms]


def _clear_alarm(calls: Calls, program: Program) -> None:
    """Clear the alarm once there is space. etcd's must be disarmed; raftkv's clears automatically."""
    if program.kind == "etcd":
        (alarm,) = calls.Maintenance.Alarm(rpc_pb2.AlarmRequest(), timeout=_TIMEOUT_S).alarms
        disarm = rpc_pb2.AlarmRequest(
            action=rpc_pb2.AlarmRequest.DEACTIVATE, memberID=alarm.memberID, alarm=alarm.alarm
        )
        calls.Maintenance.Alarm(disarm, timeout=_TIMEOUT_S)
    else:
        wait_until("the alarm is cleared", lambda: not _alarms(calls))


@pytest.fixture
def small_disk(tmp_path: Path) -> Iterator[Path]:
    """A small file system."""
    with small_file_system(tmp_path, _DISK_MIB):
        yield tmp_path


def test_full_disk_rejects_writes_and_loses_nothing(
    subject_program: Program, small_disk: Path, tmp_path_factory: pytest.TempPathFactory
) -> None:
    if subject_program.kind == "etcd":
        pytest.skip("the real etcd stops when the disk is full")
    server = Server(subject_program, tmp_path_factory.mktemp("full-disk"), data_dir=small_disk / "data")
    acknowledged: dict[bytes, int] = {}
    try:
        server.start()
        with connect(server.endpoint) as channel:
            calls = Calls(channel)
            _fill(calls, acknowledged)
            _check_rejects_writes(calls, acknowledged)
            _check_all_there(calls, acknowledged)
        server.kill9()
        server.start()
        with connect(server.endpoint) as channel:
            calls = Calls(channel)
            _check_rejects_writes(calls, acknowledged)
            _check_all_there(calls, acknowledged)
        server.terminate()
        subprocess.run(["mount", "-o", f"remount,size={_LARGER_DISK_MIB}m", str(small_disk)], check=True)
        server.start()
        with connect(server.endpoint) as channel:
            calls = Calls(channel)
            _clear_alarm(calls, subject_program)
            calls.KV.Put(rpc_pb2.PutRequest(key=b"after", value=_value(b"after")), timeout=_TIMEOUT_S)
            _check_all_there(calls, acknowledged)
    finally:
        server.stop()


@pytest.mark.parametrize(("kind", "is_online"), [("tmpfs", True), ("ext4", True), ("ext4", False)])
def test_a_store_that_has_filled_its_disk_can_be_shrunk(
    subject_program: Program, tmp_path: Path, tmp_path_factory: pytest.TempPathFactory, kind: str, is_online: bool
) -> None:
    """The only space for the copy is what the store has reserved for itself."""
    if subject_program.kind == "etcd":
        pytest.skip("the real etcd stops when the disk is full")
    with small_file_system(tmp_path, _DISK_MIB, kind) as disk:
        server = Server(subject_program, tmp_path_factory.mktemp("shrunk"), data_dir=disk / "data")
        acknowledged: dict[bytes, int] = {}
        try:
            server.start()
            with connect(server.endpoint) as channel:
                calls = Calls(channel)
                _fill(calls, acknowledged)
                wait_until("the alarm is raised", lambda: _alarms(calls))
                kept = dict(list(acknowledged.items())[:20])
                others = rpc_pb2.DeleteRangeRequest(key=max(kept) + b"\0", range_end=b"fill0")
                revision = calls.KV.DeleteRange(others, timeout=_TIMEOUT_S).header.revision
                calls.KV.Compact(rpc_pb2.CompactionRequest(revision=revision, physical=True), timeout=_TIMEOUT_S)
                with suppress(OSError), (disk / "other").open("wb", buffering=0) as other:
                    while shutil.disk_usage(disk).free > 2 << 20:
                        other.write(bytes(1 << 20))
                if is_online:
                    calls.Maintenance.Defragment(rpc_pb2.DefragmentRequest(), timeout=_TIMEOUT_S)
            if not is_online:
                server.terminate()
                assert run_cli(("defrag", f"--data-dir={disk / 'data'}")).returncode == 0
                server.start()
            (disk / "other").unlink()
            with connect(server.endpoint) as channel:
                calls = Calls(channel)
                # Not by the alarm: the compaction may have ended it before the disk was filled again.
                after = rpc_pb2.PutRequest(key=b"after", value=_value(b"after"))
                wait_until("it has noticed the free space", lambda: calls.KV.Put(after, timeout=_TIMEOUT_S))
                _check_all_there(calls, kept)
        finally:
            server.stop()


def test_quota_rejects_writes_until_space_is_freed(
    subject_program: Program, tmp_path_factory: pytest.TempPathFactory
) -> None:
    flags = (f"--quota-backend-bytes={_QUOTA_BYTES}",)
    server = Server(subject_program, tmp_path_factory.mktemp("quota"), flags)
    acknowledged: dict[bytes, int] = {}
    try:
        server.start()
        with connect(server.endpoint) as channel:
            calls = Calls(channel)
            _fill(calls, acknowledged)
            _check_rejects_writes(calls, acknowledged)
            _check_all_there(calls, acknowledged)
        server.kill9()
        server.start()
        with connect(server.endpoint) as channel:
            calls = Calls(channel)
            _check_rejects_writes(calls, acknowledged)
            _check_all_there(calls, acknowledged)
            # The procedure of AL-27. Deletes are always allowed (AL-26).
            everything = rpc_pb2.DeleteRangeRequest(key=b"fill/", range_end=b"fill0")
            revision = calls.KV.DeleteRange(everything, timeout=_TIMEOUT_S).header.revision
            calls.KV.Compact(rpc_pb2.CompactionRequest(revision=revision, physical=True), timeout=_TIMEOUT_S)
            if subject_program.kind == "etcd":
                calls.Maintenance.Defragment(rpc_pb2.DefragmentRequest(), timeout=_TIMEOUT_S)
            _clear_alarm(calls, subject_program)
            calls.KV.Put(rpc_pb2.PutRequest(key=b"after", value=_value(b"after")), timeout=_TIMEOUT_S)
    finally:
        server.stop()
