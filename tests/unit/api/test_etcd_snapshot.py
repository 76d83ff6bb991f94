"""Maintenance.Snapshot in etcd's format: the child process, the pipe, and clients that are slow or go away.

That etcd can read the file is checked in tests/e2e/etcdfiles.
"""

from __future__ import annotations

import asyncio
import hashlib
import os
import struct
from collections.abc import AsyncIterator

import pytest

from raftkv.api.grpc import etcd_snapshot
from raftkv.api.grpc.snapshot import Snapshots
from raftkv.api.grpc.snapshot_sender import SnapshotSender
from raftkv.pb import rpc_pb2
from raftkv.rpc.codes import Code
from raftkv.state.etcdfiles.bbolt.writer import file_start
from raftkv.storage.backend import BackendError
from tests.support.async_waiting import until
from tests.unit.api.support import FakeCall, FakeNode

FILE = file_start() + os.urandom(100_000)
DIGEST = hashlib.sha256(FILE).digest()


class Caller(FakeCall):
    """A call whose end reaches the stream, as in a server."""

    def __init__(self, service: Snapshots, room: int | None = None, **metadata: str) -> None:
        super().__init__(room, **metadata)
        self.stream = service.open(self)
        self.on_closed = self.stream.on_closed
        self.stream.on_message(b"")

    @property
    def answers(self) -> list[rpc_pb2.SnapshotResponse]:
        return [rpc_pb2.SnapshotResponse.FromString(message) for message in self.sent]

    @property
    def data(self) -> bytes:
        return b"".join(response.blob for response in self.answers)


class Child:
    """Stands in for the process: the test writes into the pipe."""

    def __init__(self, _copy: object) -> None:
        self.fd, self._target = os.pipe()
        self.killed = False
        self.failure: Exception | None = None
        made.append(self)

    def say(self, *parts: bytes | int) -> None:
        for part in parts:
            os.write(self._target, part if isinstance(part, bytes) else struct.pack("<Q", part))

    def end(self) -> None:
        os.close(self._target)

    def kill(self) -> None:
        self.killed = True
        self.end()

    def finish(self) -> None:
        os.close(self.fd)
        if self.failure is not None:
            raise self.failure


made: list[Child] = []


@pytest.fixture
async def service(fake_node: FakeNode) -> AsyncIterator[Snapshots]:
    """Checks afterwards that no process and no pinned transaction is left."""
    node, loop = fake_node, asyncio.get_running_loop()
    sender = SnapshotSender(node.backend, node.applier, node.durations.snapshot, node.counters, loop)
    yield Snapshots(sender)
    await until(lambda: sender.processes == 0)
    assert node.backend.pin_count == 0


@pytest.fixture
def child(monkeypatch: pytest.MonkeyPatch) -> None:
    made.clear()
    monkeypatch.setattr(etcd_snapshot, "SnapshotProcess", Child)


async def test_the_client_gets_the_file_and_its_hash(service: Snapshots, fake_node: FakeNode) -> None:
    """MT-10, MT-11, with the real process."""

    call = Caller(service)
    await until(lambda: call.finished or call.failure)
    assert call.failure is None
    file, digest = call.data[:-32], call.data[-32:]
    assert file.startswith(file_start())
    assert hashlib.sha256(file).digest() == digest
    left = len(file)
    for response in call.answers[:-1]:
        left -= len(response.blob)
        assert response.remaining_bytes == left
    assert fake_node.counters.backups == 1


@pytest.mark.parametrize(
    ("metadata", "is_of_etcd"),
    [
        ({}, True),
        ({"user-agent": "grpc-go/1.83"}, True),
        ({"raftkv-snapshot-format": "raftkv"}, False),
        ({"user-agent": "raftkv-snapshot"}, False),  # `raftkv snapshot save` of an earlier release
        ({"user-agent": "raftkv-snapshot", "raftkv-snapshot-format": "etcd"}, True),
    ],
)
async def test_the_client_chooses_the_format(
    service: Snapshots, metadata: dict[str, str], is_of_etcd: bool, fake_node: FakeNode
) -> None:
    call = Caller(service, **metadata)
    await until(lambda: call.finished or call.failure)
    assert call.data.startswith(file_start()) == is_of_etcd


@pytest.mark.usefixtures("child")
async def test_the_first_bytes_leave_while_the_size_is_unknown(
    service: Snapshots, fake_node: FakeNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(etcd_snapshot, "FIRST_BYTES_DELAY_S", 0.01)
    monkeypatch.setattr(etcd_snapshot, "LARGE_BYTES", 1)

    call = Caller(service)
    await until(lambda: made)
    made[0].say(5)
    await until(lambda: call.sent)
    assert call.data == file_start()
    made[0].say(len(FILE), FILE[:7])
    made[0].say(FILE[7:40])
    await until(lambda: len(call.sent) > 1)
    assert call.answers[1].remaining_bytes == len(FILE) - 40
    made[0].say(FILE[40:60_000])
    await until(lambda: len(call.data) == 60_000)
    made[0].say(FILE[60_000:], DIGEST)
    made[0].end()
    await until(lambda: call.finished)
    assert call.data == FILE + DIGEST


@pytest.mark.usefixtures("child")
async def test_the_pipe_waits_for_a_slow_client(service: Snapshots, fake_node: FakeNode) -> None:
    call = Caller(service, room=1)
    await until(lambda: made)
    made[0].say(5, len(FILE), FILE[:10])
    await until(lambda: call.sent)
    made[0].say(FILE[10:50_000])
    await asyncio.sleep(0.05)
    assert call.data == FILE[:10]
    call.room = None
    call.stream.on_writable()
    await until(lambda: call.data == FILE[:50_000])
    call.cancel()


@pytest.mark.usefixtures("child")
@pytest.mark.parametrize("said", [(), (5,), (5, len(FILE), FILE[:50_000])])
async def test_the_process_is_killed_when_the_client_goes(
    service: Snapshots, said: tuple[bytes | int, ...], fake_node: FakeNode
) -> None:
    call = Caller(service)
    if said:
        await until(lambda: made)
        made[0].say(*said)
        await asyncio.sleep(0.02)
    call.cancel()
    await until(lambda: made and made[0].killed)


async def test_a_real_process_ends_when_the_client_goes(service: Snapshots, fake_node: FakeNode) -> None:
    call = Caller(service)
    await asyncio.sleep(0.02)
    call.cancel()


@pytest.mark.usefixtures("child")
@pytest.mark.parametrize(
    ("failure", "text"),
    [
        (BackendError("the disk has a fault"), "failed to create snapshot: the disk has a fault"),
        (None, "failed to create snapshot: the snapshot ended after 50 of 100,032 bytes"),
    ],
)
async def test_a_process_that_fails_fails_the_call(
    service: Snapshots, failure: Exception | None, text: str, fake_node: FakeNode
) -> None:
    call = Caller(service)
    await until(lambda: made)
    made[0].say(5, len(FILE), FILE[:50])
    made[0].failure = failure
    made[0].end()
    await until(lambda: call.failure)
    assert call.failure == (Code.INTERNAL, text)
    assert fake_node.counters.backups == 0


@pytest.mark.usefixtures("child")
async def test_a_snapshot_with_a_part_of_a_large_change_is_rejected(service: Snapshots, fake_node: FakeNode) -> None:
    """The change began after the call, before the process opened the store."""

    call = Caller(service)
    await until(lambda: made)
    backend = fake_node.backend
    backend.begin_write().put(b"first part", b"", db=backend.tables.current)
    backend.hold(partially_applied=True)
    with backend._env.begin() as seen:
        torn = seen.id()
    backend.release()
    backend.commit()
    made[0].say(torn)
    await until(lambda: call.failure)
    assert call.failure is not None
    assert "a large write is being applied" in call.failure[1]


@pytest.mark.usefixtures("child")
async def test_more_snapshots_than_processes_are_rejected(service: Snapshots, fake_node: FakeNode) -> None:
    calls = [Caller(service) for _ in range(etcd_snapshot.MAX_CONCURRENT + 1)]
    assert calls[-1].failure is not None
    assert calls[-1].failure[0] is Code.RESOURCE_EXHAUSTED
    for call in calls[:-1]:
        assert call.failure is None
        call.cancel()
