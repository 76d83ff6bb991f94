"""Maintenance.Snapshot in etcd's format: the child process, the pipe, and clients that are slow or disconnect.

That etcd can read the file is checked in tests/e2e/etcdfiles.
"""

from __future__ import annotations

import asyncio
import hashlib
import logging
import os
import struct
from collections.abc import AsyncIterator

import pytest

from raftkv.api.grpc import etcd_snapshot, snapshot_sender
from raftkv.api.grpc.snapshot import Snapshots
from raftkv.api.grpc.snapshot_sender import MAX_PROCESSES
from raftkv.fair_queue import FairQueue
from raftkv.pb import rpc_pb2
from raftkv.rpc.codes import Code
from raftkv.server.timeline.events import Events
from raftkv.state.etcdfiles.bbolt.writer import file_start
from raftkv.state.etcdfiles.snapshot import FORMAT_KEY, RAFTKV_FORMAT
from raftkv.storage.backend.backend import Backend
from raftkv.storage.backend.errors import BackendError
from tests.support.async_waiting import until
from tests.support.fakes import FakeCall
from tests.unit.api.support import FakeNode

FILE = file_start() + os.urandom(100_000)
DIGEST = hashlib.sha256(FILE).digest()


class Caller(FakeCall):
    """A call that notifies its stream when it closes, as in a server."""

    def __init__(self, service: Snapshots, capacity: int | None = None, **metadata: str) -> None:
        super().__init__(capacity, **metadata)
        self.stream = service.open(self)
        self.on_closed = self.stream.on_closed
        self.stream.on_message(b"")

    @property
    def responses(self) -> list[rpc_pb2.SnapshotResponse]:
        return [rpc_pb2.SnapshotResponse.FromString(message) for message in self.sent]

    @property
    def data(self) -> bytes:
        return b"".join(response.blob for response in self.responses)


class Child:
    """A fake child process: the test writes into the pipe."""

    def __init__(self, _copy: object) -> None:
        self.fd, self._target = os.pipe()
        self.killed = False
        self.failure: Exception | None = None
        children.append(self)

    def write(self, *parts: bytes | int) -> None:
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


children: list[Child] = []


@pytest.fixture
async def service(fake_node: FakeNode) -> AsyncIterator[Snapshots]:
    """Checks afterwards that no process and no pinned transaction is left."""
    node, loop = fake_node, asyncio.get_running_loop()
    node.loop, node.events = loop, Events(1, "a")
    yield Snapshots(node)
    await until(lambda: node.backend.pin_count == 0)


@pytest.fixture
def child(monkeypatch: pytest.MonkeyPatch) -> None:
    children.clear()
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
    for response in call.responses[:-1]:
        left -= len(response.blob)
        assert response.remaining_bytes == left
    assert fake_node.counters.backups == 1


@pytest.mark.parametrize(
    ("metadata", "is_etcd_format"),
    [
        ({}, True),
        ({"raftkv-snapshot-format": "raftkv"}, False),
        ({"raftkv-snapshot-format": "etcd"}, True),
    ],
)
async def test_the_client_chooses_the_format(
    service: Snapshots, metadata: dict[str, str], is_etcd_format: bool, fake_node: FakeNode
) -> None:
    call = Caller(service, **metadata)
    await until(lambda: call.finished or call.failure)
    assert call.data.startswith(file_start()) == is_etcd_format


@pytest.mark.usefixtures("child")
async def test_first_bytes_are_sent_before_the_size_is_known(
    service: Snapshots, fake_node: FakeNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(etcd_snapshot, "FIRST_BYTES_DELAY_S", 0.01)
    monkeypatch.setattr(etcd_snapshot, "LARGE_BYTES", 1)

    call = Caller(service)
    await until(lambda: children)
    children[0].write(5)
    await until(lambda: call.sent)
    assert call.data == file_start()
    children[0].write(len(FILE), FILE[:7])
    children[0].write(FILE[7:40])
    await until(lambda: len(call.sent) > 1)
    assert call.responses[1].remaining_bytes == len(FILE) - 40
    children[0].write(FILE[40:60_000])
    await until(lambda: len(call.data) == 60_000)
    children[0].write(FILE[60_000:], DIGEST)
    children[0].end()
    await until(lambda: call.finished)
    assert call.data == FILE + DIGEST


@pytest.mark.usefixtures("child")
async def test_the_pipe_waits_for_a_slow_client(service: Snapshots, fake_node: FakeNode) -> None:
    call = Caller(service, capacity=1)
    await until(lambda: children)
    children[0].write(5, len(FILE), FILE[:10])
    await until(lambda: call.sent)
    children[0].write(FILE[10:50_000])
    await asyncio.sleep(0.05)
    assert call.data == FILE[:10]
    call.capacity = None
    call.stream.on_writable()
    await until(lambda: call.data == FILE[:50_000])
    call.cancel()


@pytest.mark.usefixtures("child")
@pytest.mark.parametrize("written", [(), (5,), (5, len(FILE), FILE[:50_000])])
async def test_process_is_killed_when_the_client_disconnects(
    service: Snapshots, written: tuple[bytes | int, ...], fake_node: FakeNode
) -> None:
    call = Caller(service)
    if written:
        await until(lambda: children)
        children[0].write(*written)
        await asyncio.sleep(0.02)
    call.cancel()
    await until(lambda: children and children[0].killed)


async def test_real_process_exits_when_the_client_disconnects(service: Snapshots, fake_node: FakeNode) -> None:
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
    await until(lambda: children)
    children[0].write(5, len(FILE), FILE[:50])
    children[0].failure = failure
    children[0].end()
    await until(lambda: call.failure)
    assert call.failure == (Code.INTERNAL, text)
    assert fake_node.counters.backups == 0


@pytest.mark.usefixtures("child")
async def test_process_that_opens_a_partial_entry_is_replaced(service: Snapshots, fake_node: FakeNode) -> None:
    """The write started after the call, before the process opened the store."""
    call, backend = Caller(service), fake_node.backend
    await until(lambda: children)
    partial = apply_partially(backend)
    children[0].write(partial, 3, b"bad")
    await until(lambda: backend.waiting_snapshots == 2)  # it retries, and waits for the entry
    assert [each.killed for each in children] == [True]
    backend.release()
    await until(lambda: len(children) == 2)
    assert backend.waiting_snapshots == 1
    children[1].write(partial + 1, len(FILE), FILE[:50_000])
    await until(lambda: call.sent)
    assert (call.failure, backend.waiting_snapshots) == (None, 0)
    assert FILE.startswith(call.data)
    call.cancel()


@pytest.mark.usefixtures("child")
async def test_long_entry_during_the_download_does_not_matter(service: Snapshots, fake_node: FakeNode) -> None:
    call = Caller(service)
    await until(lambda: children)
    children[0].write(1, len(FILE), FILE[:50_000])
    await until(lambda: len(call.data) == 50_000)
    apply_partially(fake_node.backend)
    children[0].write(FILE[50_000:], DIGEST)
    children[0].end()
    await until(lambda: call.finished or call.failure)
    assert (call.failure, call.data) == (None, FILE + DIGEST)


@pytest.mark.parametrize("snapshot_format", ["etcd", "raftkv"])
async def test_request_waits_for_a_partial_entry(service: Snapshots, fake_node: FakeNode, snapshot_format: str) -> None:
    backend = fake_node.backend
    apply_partially(backend)
    call, impatient = (Caller(service, **{"raftkv-snapshot-format": snapshot_format}) for _ in range(2))
    impatient.cancel()
    await until(lambda: backend.waiting_snapshots == 1)
    assert (call.failure, backend.pin_count) == (None, 0)
    backend.release()
    await until(lambda: call.finished or call.failure)
    assert (call.failure, backend.waiting_snapshots) == (None, 0)


def apply_partially(backend: Backend) -> int:
    """Returns the id of the transaction that has a part of an entry."""
    backend.begin_write()
    backend.hold(partially_applied=True)
    with backend._env.begin() as seen:
        return seen.id()


@pytest.mark.usefixtures("child")
async def test_snapshots_beyond_the_limit_wait(service: Snapshots, fake_node: FakeNode) -> None:
    first, *calls = [Caller(service) for _ in range(MAX_PROCESSES + 1)]
    await until(lambda: len(children) >= MAX_PROCESSES)
    assert fake_node.backend.pin_count == MAX_PROCESSES
    first.cancel()
    await until(lambda: len(children) == MAX_PROCESSES + 1)
    for call in reversed(calls):
        assert call.failure is None
        call.cancel()


async def test_snapshots_in_raftkv_format_wait_too(service: Snapshots, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(service._sender, "files", FairQueue(1, 10))
    first, gone, last = [Caller(service, None, **{FORMAT_KEY: RAFTKV_FORMAT}) for _ in range(3)]
    gone.cancel()
    await until(lambda: last.finished)
    assert (first.finished, gone.sent, last.data) == (True, [], first.data)


@pytest.mark.parametrize(("took_s", "lines"), [(29.0, 0), (31.0, 1)])
async def test_slow_snapshot_is_logged(
    service: Snapshots,
    fake_node: FakeNode,
    took_s: float,
    lines: int,
    caplog: pytest.LogCaptureFixture,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """MT-15."""
    clock = iter((100.0, 100.0 + took_s))
    monkeypatch.setattr(snapshot_sender, "perf_counter", lambda: next(clock))
    caplog.set_level(logging.WARNING)
    call = Caller(service)
    await until(lambda: call.finished or call.failure)
    assert [record.message for record in caplog.records].count(
        "slow snapshot download kept the database from reusing free pages"
    ) == lines
