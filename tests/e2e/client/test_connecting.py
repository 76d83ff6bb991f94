"""A member that is slow to reach, and one without a leader."""

from __future__ import annotations

import asyncio
import math
import select
import socket
import time
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace
from typing import Any

import pytest

from raftkv.client import AsyncClient, Client, Unavailable
from raftkv.client._endpoints import Endpoint
from raftkv.client._io import aio
from raftkv.client._io.blocking import Connection
from raftkv.pb import rpc_pb2
from raftkv.rpc.channel import MAX_PENDING_CALLS
from raftkv.rpc.codes import Code
from raftkv.rpc.grpc.request_heads import RequestHeads
from raftkv.rpc.http2.frames import ping, settings
from tests.support.fake_dns import LINK_LOCAL, NAME, blackholed_address, resolve_to

SLOW_S = 0.7
"""Until a connection gets on. Longer than a call may take."""


async def _pass_on(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    while data := await reader.read(65536):
        writer.write(data)
    writer.close()


def test_connecting_goes_on_when_a_call_has_ended(endpoint: str) -> None:
    accepted = 0
    has_ended = asyncio.Event()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        nonlocal accepted
        accepted += 1
        await asyncio.sleep(SLOW_S)
        there, back = await asyncio.open_connection(*endpoint.split(":"))
        await asyncio.gather(_pass_on(reader, back), _pass_on(there, writer))
        has_ended.set()

    async def use() -> None:
        server = await asyncio.start_server(serve, "127.0.0.1", 0)
        port = server.sockets[0].getsockname()[1]
        async with AsyncClient(f"127.0.0.1:{port}", timeout=SLOW_S / 2) as client:
            with pytest.raises(Unavailable, match="could not be reached in time"):
                await client.put("a", "1")
            await client.with_timeout(60).put("a", "2")
        server.close()
        await has_ended.wait()

    asyncio.run(use())
    assert accepted == 1


def test_any_number_of_calls_may_wait_for_the_first_connection(endpoint: str) -> None:
    async def use() -> None:
        async with AsyncClient(endpoint, timeout=60) as client:
            reads = (client.get("a", serializable=True) for _ in range(MAX_PENDING_CALLS + 1))
            assert not any(await asyncio.gather(*reads))

    asyncio.run(use())


@pytest.mark.parametrize("timeout", [1e12, math.inf])
def test_a_timeout_may_be_longer_than_the_kernel_can_count(endpoint: str, timeout: float) -> None:
    async def use() -> None:
        async with AsyncClient(endpoint, timeout=timeout) as client:
            await client.put("a", "1")

    asyncio.run(use())
    with Client(endpoint, timeout=timeout) as client:
        assert client.get("a").text == "1"
        assert client.with_timeout(timeout).get("a").text == "1"


def test_no_call_opens_a_closed_client_again_that_began_before(endpoint: str) -> None:
    async def use() -> None:
        async with AsyncClient(endpoint, timeout=60) as client:
            await client.put("a", "1")
            reading = asyncio.create_task(client.get("a"))
            await asyncio.sleep(0)
        with pytest.raises(Unavailable):
            await reading
        assert client._calls.cluster.member._channel is None
        assert await client.get("a") is not None
        await client.close()

    asyncio.run(use())


def test_no_call_is_sent_to_a_server_that_said_something_and_ended() -> None:
    """As when it is killed after a ping. A put would have an unknown outcome there."""
    with socket.create_server(("127.0.0.1", 0)) as server, ThreadPoolExecutor() as threads:
        endpoint = Endpoint(*server.getsockname(), path="", is_tls=False)
        connecting = threads.submit(Connection, endpoint, None, RequestHeads("test", "test", is_tls=False), 60.0)
        peer, _ = server.accept()
        with peer:
            peer.sendall(settings({}))
            connection = connecting.result()
            assert connection.is_usable
            peer.sendall(ping(b"12345678", ack=False))
            peer.shutdown(socket.SHUT_WR)
            end = select.poll()
            end.register(connection._socket, select.POLLRDHUP)
            end.poll()
            assert not connection.is_usable
            connection.close()


def test_a_cut_off_address_of_a_name_takes_only_a_part_of_the_time(
    endpoint: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    host, _, port = endpoint.rpartition(":")
    with blackholed_address() as cut_off, Client(f"{NAME}:{port}", timeout=3) as client:
        resolve_to(monkeypatch, [cut_off, (host, int(port))])
        began_s = time.monotonic()
        client.put("a", "1")
        assert time.monotonic() - began_s < 2.5


def test_a_link_local_address_keeps_its_zone(monkeypatch: pytest.MonkeyPatch) -> None:
    tried = []

    def connect(address: tuple[str, int], _timeout_s: float) -> None:
        tried.append(address)
        raise OSError("not in this test")

    monkeypatch.setattr(socket, "create_connection", connect)
    resolve_to(monkeypatch, [LINK_LOCAL])
    with Client(f"{NAME}:5", timeout=0.2) as client, pytest.raises(Unavailable):
        client.get("a")
    assert set(tried) == {("fe80::1%lo", 5)}


def test_a_log_goes_on_with_the_next_member(endpoint: str) -> None:
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))  # it does not listen, and no other process gets the port
        with Client([f"127.0.0.1:{closed.getsockname()[1]}", endpoint], timeout=60) as client:
            with pytest.raises(Unavailable):
                next(client.maintenance.log())
            assert not next(client.maintenance.log()).entries


@pytest.mark.parametrize(("require_leader", "metadata"), [(True, (("hasleader", "true"),)), (False, ())])
def test_a_member_without_a_leader_rejects_calls_or_keeps_them(
    monkeypatch: pytest.MonkeyPatch, require_leader: bool, metadata: Any
) -> None:
    """It does so by this metadata."""
    sent = []

    def unary_now(_path: bytes, _message: bytes, on_done: Any, ctx: Any, _timeout_s: float, metadata: Any) -> Any:
        sent.append(metadata)
        on_done(ctx, Code.OK, "", rpc_pb2.PutResponse().SerializeToString())
        return SimpleNamespace(id=1)

    channel = SimpleNamespace(unary_now=unary_now, close=lambda: None)
    monkeypatch.setattr(aio, "open_channel", lambda *_: channel)

    async def use() -> None:
        async with AsyncClient(require_leader=require_leader) as client:
            await client.put("a", "1")

    asyncio.run(use())
    assert sent == [metadata]
