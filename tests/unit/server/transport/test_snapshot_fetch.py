"""Fetching a snapshot of a real store over a real connection: it arrives intact, or the fetch fails with a reason."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from typing import Any

import google_crc32c
import pytest

from raftkv.pb import peer_pb2
from raftkv.rpc.codes import Code, RpcError
from raftkv.rpc.listener import Listener
from raftkv.rpc.service import Routes, build_routes
from raftkv.server.transport import protocol as p
from raftkv.server.transport import snapshot_fetch as module
from raftkv.server.transport import snapshot_server
from raftkv.server.transport.protocol import Identity
from raftkv.server.transport.service import PeerService
from raftkv.server.transport.snapshot_fetch import fetch_snapshot
from raftkv.server.transport.snapshot_server import SnapshotServer
from raftkv.storage.backend.backend import Backend
from raftkv.storage.backend.schema import SCHEMA_VERSION, Meta, pack_consistent_index
from tests.support.async_waiting import until
from tests.support.patience import EXPIRES_S
from tests.unit.server.peers_support import (
    MINE,
    PEER_SERVER_LIMITS,
    PEERS,
    FakeHost,
    bound_socket,
    no_inspection,
    peer_service,
)

INDEX, TERM = 42, 3


class Sender:
    """A member with a store, whose responses the test can intercept.

    `before_read(number, call, message)` is called before each chunk, and returns True if it has handled the call.
    """

    def __init__(self, directory: Path) -> None:
        loop = asyncio.get_running_loop()
        self.backend = Backend.open(directory, map_size_bytes=64 << 20, reserve_step_bytes=64 << 10)
        txn = self.backend.begin_write()
        for number in range(40):
            self.backend.tables.current.put(txn, b"k%d" % number, bytes([number]) * 50_000)
        self.backend.tables.meta.put(txn, Meta.CONSISTENT_INDEX, pack_consistent_index(INDEX, TERM))
        self.backend.commit()
        self.ended: list[tuple[int, bool]] = []
        self.snapshots = SnapshotServer(loop, self.backend, lambda: b"conf", lambda *ended: self.ended.append(ended))
        self.before_read: Callable[[int, Any, bytes], bool] = lambda *_: False
        self.reads = 0
        host: Any = FakeHost()
        self.listener = Listener(loop, self._watched(peer_service(host, self.snapshots)), None, PEER_SERVER_LIMITS)
        self.sock = bound_socket()
        self.url = f"http://127.0.0.1:{self.sock.getsockname()[1]}"

    def _watched(self, service: PeerService) -> Routes:
        routes = dict(build_routes((service.service(no_inspection),)))
        read: Any = routes[p.READ_COPY].handler

        def watched(call: Any, message: bytes) -> None:
            self.reads += 1
            if not self.before_read(self.reads, call, message):
                read(call, message)

        routes[p.READ_COPY] = routes[p.READ_COPY]._replace(handler=watched)
        return routes

    def break_connections(self) -> None:
        """As if a cable had been pulled and put back."""
        for each in list(self.listener._protocols):
            each.abort()

    async def whole(self) -> bytes:
        snapshot = self.backend.begin_snapshot()
        try:
            parts = []
            at = 0
            while part := snapshot.read(at, 1 << 20):
                parts.append(part)
                at += len(part)
            return b"".join(parts)
        finally:
            snapshot.close()

    async def end(self) -> None:
        self.listener.close()
        await self.snapshots.stop()
        self.backend.close()


class Receiver:
    """Collects the chunks, which arrive from several threads."""

    def __init__(self, info: peer_pb2.OpenCopyResponse) -> None:
        self.content = bytearray(info.size_bytes)
        self.chunks: list[tuple[int, int]] = []
        self._lock = threading.Lock()
        self.failure: OSError | None = None

    def write(self, offset: int, data: bytes) -> None:
        assert threading.current_thread() is not threading.main_thread()
        if self.failure is not None:
            raise self.failure
        with self._lock:
            self.content[offset : offset + len(data)] = data
            self.chunks.append((offset, len(data)))


class Fetcher:
    def __init__(self, sender: Sender) -> None:
        self._sender = sender
        self.info: list[peer_pb2.OpenCopyResponse] = []
        self.receivers: list[Receiver] = []
        self.write_error: OSError | None = None
        self.progress: list[tuple[int, int]] = []

    def begin(self, info: peer_pb2.OpenCopyResponse) -> Receiver:
        self.info.append(info)
        self.receivers.append(Receiver(info))
        self.receivers[-1].failure = self.write_error
        return self.receivers[-1]

    async def fetch(
        self, min_index: int = INDEX, identity: Identity = PEERS, retry_for_s: float = 0.0
    ) -> peer_pb2.OpenCopyResponse:
        def progress(*done: int) -> None:
            self.progress.append(done)

        return await fetch_snapshot(
            identity, MINE.member_id, self._sender.url, min_index, self.begin, progress, retry_for_s=retry_for_s
        )

    @property
    def content(self) -> bytes:
        return bytes(self.receivers[-1].content)


@pytest.fixture
async def sender(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Sender]:
    """With small chunks, so that there are many, and short retries."""
    monkeypatch.setattr(module, "CHUNK_BYTES", 64 << 10)
    monkeypatch.setattr(module, "RETRY_S", 0.01)
    sender = Sender(tmp_path)
    await sender.listener.start(sender.sock)
    yield sender
    await sender.end()


@pytest.fixture
def fetcher(sender: Sender) -> Fetcher:
    return Fetcher(sender)


async def test_whole_snapshot_is_transferred(sender: Sender, fetcher: Fetcher) -> None:
    """RF-45."""
    expected = await sender.whole()
    assert len(expected) > 20 * module.CHUNK_BYTES
    info = await fetcher.fetch()
    assert (info.size_bytes, info.index, info.term, info.conf_state) == (len(expected), INDEX, TERM, b"conf")
    assert fetcher.info == [info]
    assert fetcher.content == expected
    offsets = sorted(offset for offset, _ in fetcher.receivers[0].chunks)
    assert offsets == list(range(0, len(expected), module.CHUNK_BYTES))
    assert fetcher.progress[-1] == (len(expected), len(expected))
    assert [done for done, _ in fetcher.progress] == sorted(done for done, _ in fetcher.progress)
    assert sender.ended == [(PEERS.member_id, True)]
    assert (len(sender.snapshots), sender.backend.pin_count) == (0, 0)


async def test_newer_store_format_is_rejected_before_transfer(
    sender: Sender, fetcher: Fetcher, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("raftkv.server.transport.snapshot_server.SCHEMA_VERSION", SCHEMA_VERSION + 1)
    with pytest.raises(RpcError, match=f"upgrade this member first: .* format {SCHEMA_VERSION}, "):
        await fetcher.fetch()
    assert not fetcher.info
    monkeypatch.setattr(module, "SCHEMA_VERSION", SCHEMA_VERSION + 1)
    await fetcher.fetch()


async def test_concurrent_writes_are_not_in_snapshot(sender: Sender, fetcher: Fetcher) -> None:
    expected = await sender.whole()

    def write(number: int, _call: Any, _message: bytes) -> bool:
        sender.backend.tables.current.put(sender.backend.begin_write(), b"new%d" % number, b"x" * 10_000)
        sender.backend.commit()
        return False

    sender.before_read = write
    await fetcher.fetch()
    assert fetcher.content[8192:] == expected[8192:]
    assert sender.reads > 20


@pytest.mark.parametrize("at", [1, 9, 30])
async def test_transfer_resumes_after_broken_connection(sender: Sender, fetcher: Fetcher, at: int) -> None:
    expected = await sender.whole()
    chunks = -(-len(expected) // module.CHUNK_BYTES)

    def break_once(number: int, _call: Any, _message: bytes) -> bool:
        if number == at:
            sender.break_connections()
        return False

    sender.before_read = break_once
    await fetcher.fetch()
    assert fetcher.content == expected
    assert len(fetcher.info) == 1, "the same snapshot is resumed"
    assert chunks < sender.reads <= chunks + module.CHUNKS_IN_FLIGHT
    assert await until(lambda: sender.ended, "the reads in progress") == [(PEERS.member_id, True)]


async def test_unresponsive_connection_is_replaced(
    sender: Sender, fetcher: Fetcher, monkeypatch: pytest.MonkeyPatch
) -> None:
    """After a network outage TCP may not notice for minutes."""
    send = module._Fetch._call

    async def with_impatient_reads(fetch: Any, path: bytes, request: bytes, *timeout_s: float) -> bytes:
        """Only a read is repeated when it expires."""
        return await send(fetch, path, request, *([EXPIRES_S] if path == p.READ_COPY else timeout_s))

    monkeypatch.setattr(module._Fetch, "_call", with_impatient_reads)
    expected = await sender.whole()
    dead: set[str] = set()

    def ignore(number: int, call: Any, _message: bytes) -> bool:
        if number == 5:
            dead.add(call.peer)
        return call.peer in dead

    sender.before_read = ignore
    await fetcher.fetch()
    assert fetcher.content == expected
    assert len(fetcher.info) == 1, "the same snapshot is resumed"


@pytest.mark.parametrize("corruption", ["changed", "short", "long", "empty", "no message"])
async def test_corrupt_chunk_is_requested_again(sender: Sender, fetcher: Fetcher, corruption: str) -> None:
    expected = await sender.whole()

    def send_corrupt(number: int, call: Any, message: bytes) -> bool:
        if number not in (2, 7):
            return False
        if corruption == "no message":
            call.reply(b"\xff")
            return True
        request = peer_pb2.ReadCopyRequest.FromString(message)
        data = expected[request.offset : request.offset + request.size_bytes]
        crc = google_crc32c.value(data)
        corrupted = {
            "changed": data[:100] + bytes([data[100] ^ 1]) + data[101:],
            "short": data[:-1],
            "long": data + b"\x00",
            "empty": b"",
        }[corruption]
        call.reply(peer_pb2.ReadCopyResponse(data=corrupted, crc32c=crc).SerializeToString())
        return True

    sender.before_read = send_corrupt
    await fetcher.fetch()
    assert fetcher.content == expected
    assert sender.ended == [(PEERS.member_id, True)]


async def test_fetch_fails_if_sender_is_gone(sender: Sender, fetcher: Fetcher, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "STALL_TIMEOUT_S", 0.2)

    def die(number: int, _call: Any, _message: bytes) -> bool:
        if number == 5:
            sender.listener.close()
        return True

    sender.before_read = die
    with pytest.raises(RpcError) as gone:
        await fetcher.fetch()
    assert gone.value.code is Code.UNAVAILABLE
    assert sender.ended == []


async def test_fetch_fails_if_chunk_stays_corrupt(
    sender: Sender, fetcher: Fetcher, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(module, "STALL_TIMEOUT_S", 0.1)

    def send_corrupt(_number: int, call: Any, _message: bytes) -> bool:
        call.reply(peer_pb2.ReadCopyResponse(data=b"x", crc32c=0).SerializeToString())
        return True

    sender.before_read = send_corrupt
    with pytest.raises(RpcError) as corrupt:
        await fetcher.fetch()
    assert corrupt.value.code is Code.DATA_LOSS
    assert sender.ended == [(PEERS.member_id, False)]


async def test_fetch_fails_if_sender_closed_snapshot(sender: Sender, fetcher: Fetcher) -> None:
    def forget(number: int, call: Any, message: bytes) -> bool:
        if number == 5:
            copy_id = peer_pb2.ReadCopyRequest.FromString(message).copy_id
            sender.snapshots._end_when_read(copy_id, received=False)
            sender.snapshots.read(call, peer_pb2.ReadCopyRequest(copy_id=copy_id))
        return number >= 5

    sender.before_read = forget
    with pytest.raises(RpcError, match="this snapshot is closed"):
        await fetcher.fetch()


async def test_write_error_fails_transfer_and_notifies_sender(sender: Sender, fetcher: Fetcher) -> None:
    fetcher.write_error = OSError(28, "no space")
    with pytest.raises(OSError, match="no space"):
        await fetcher.fetch()
    assert await until(lambda: sender.ended, "the reads in progress") == [(PEERS.member_id, False)]


async def test_lack_of_space_fails_transfer_before_first_chunk(sender: Sender, fetcher: Fetcher) -> None:
    def begin(_info: peer_pb2.OpenCopyResponse) -> Receiver:
        raise OSError(28, "no space")

    with pytest.raises(OSError, match="no space"):
        await fetch_snapshot(PEERS, MINE.member_id, sender.url, INDEX, begin)
    assert (sender.reads, sender.ended) == (0, [(PEERS.member_id, False)])


async def test_busy_sender_is_retried_until_deadline(
    sender: Sender, fetcher: Fetcher, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(snapshot_server, "MAX_SNAPSHOTS", 0)
    for retry_for_s in (0.0, 0.05):
        with pytest.raises(RpcError) as full:
            await fetcher.fetch(retry_for_s=retry_for_s)
        assert full.value.code is Code.RESOURCE_EXHAUSTED
    asyncio.get_running_loop().call_later(0.05, monkeypatch.setattr, snapshot_server, "MAX_SNAPSHOTS", 1)
    await fetcher.fetch(retry_for_s=10.0)
    assert fetcher.content == await sender.whole()


async def test_unsupported_url_is_not_dialled(fetcher: Fetcher) -> None:
    with pytest.raises(RpcError, match="quic"):
        await fetch_snapshot(PEERS, MINE.member_id, "quic://b:2380", INDEX, fetcher.begin)


async def test_member_of_another_cluster_is_rejected(sender: Sender, fetcher: Fetcher) -> None:
    """H-71."""
    with pytest.raises(RpcError, match=p.TEXT_OTHER_CLUSTER):
        await fetcher.fetch(identity=PEERS._replace(cluster_id=1))
    assert (fetcher.info, len(sender.snapshots)) == ([], 0)
