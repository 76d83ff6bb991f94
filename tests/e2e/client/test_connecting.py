"""Connecting: slow and unreachable members, timeouts, and members without a leader."""

from __future__ import annotations

import asyncio
import math
import select
import socket
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest

from raftkv.client import AsyncClient, Client, Unavailable
from raftkv.client._endpoints import Endpoint
from raftkv.client._io import aio
from raftkv.client._io.connection import Connection
from raftkv.pb import rpc_pb2
from raftkv.rpc.channel import MAX_PENDING_CALLS
from raftkv.rpc.codes import Code
from raftkv.rpc.grpc.request_heads import RequestHeads
from raftkv.rpc.http2.frames import ping, settings
from tests.support.fake_dns import LINK_LOCAL, NAME, resolve_to
from tests.support.patience import EXPIRES_S


async def _forward(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    while data := await reader.read(65536):
        writer.write(data)
    writer.close()


async def test_connection_attempt_outlives_a_call_that_timed_out(endpoint: str) -> None:
    accepted = 0
    may_forward, has_closed = asyncio.Event(), asyncio.Event()

    async def proxy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        nonlocal accepted
        accepted += 1
        await may_forward.wait()
        upstream_reader, upstream_writer = await asyncio.open_connection(*endpoint.split(":"))
        await asyncio.gather(_forward(reader, upstream_writer), _forward(upstream_reader, writer))
        has_closed.set()

    server = await asyncio.start_server(proxy, "127.0.0.1", 0)
    async with AsyncClient(f"127.0.0.1:{server.sockets[0].getsockname()[1]}", timeout=EXPIRES_S) as client:
        with pytest.raises(Unavailable, match="could not be reached in time"):
            await client.put("a", "1")
        may_forward.set()
        await client.with_timeout(60).put("a", "2")
    server.close()
    await has_closed.wait()
    assert accepted == 1


async def test_any_number_of_calls_may_wait_for_the_first_connection(endpoint: str) -> None:
    async with AsyncClient(endpoint, timeout=60) as client:
        reads = (client.get("a", serializable=True) for _ in range(MAX_PENDING_CALLS + 1))
        assert not any(await asyncio.gather(*reads))


@pytest.mark.parametrize("timeout", [1e12, math.inf])
async def test_huge_timeout_is_capped(endpoint: str, timeout: float) -> None:
    async with AsyncClient(endpoint, timeout=timeout) as client:
        await client.put("a", "1")
    with Client(endpoint, timeout=timeout) as client:
        assert client.get("a").text == "1"
        assert client.with_timeout(timeout).get("a").text == "1"


async def test_call_in_flight_does_not_reopen_a_closed_client(endpoint: str) -> None:
    async with AsyncClient(endpoint, timeout=60) as client:
        await client.put("a", "1")
        reading = asyncio.create_task(client.get("a"))
        await asyncio.sleep(0)
    with pytest.raises(Unavailable):
        await reading
    assert not client._calls.cluster.member._lanes
    assert await client.get("a") is not None
    await client.close()


def test_connection_that_the_server_closed_is_not_reused() -> None:
    """As when the server is killed after a ping. A put on that connection would have an unknown outcome."""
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
            end.register(connection.socket, select.POLLRDHUP)
            end.poll()
            assert not connection.is_usable
            connection.close()


def test_each_address_of_a_name_gets_a_share_of_the_timeout(endpoint: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """A link-local address keeps its zone."""
    host, _, port = endpoint.rpartition(":")
    create_connection, tried = socket.create_connection, []

    def connect(address: tuple[str, int], timeout_s: float) -> socket.socket:
        tried.append((address, timeout_s))
        if address[0] != host:
            raise OSError("unreachable")
        return create_connection(address, timeout_s)

    monkeypatch.setattr(socket, "create_connection", connect)
    resolve_to(monkeypatch, [LINK_LOCAL, (host, int(port))])
    with Client(f"{NAME}:{port}", timeout=60) as client:
        client.put("a", "1")
    assert tried == [(("fe80::1%lo", 5), 30), ((host, int(port)), 30)]


def test_log_stream_fails_over_to_the_next_member(closed_endpoint: str, endpoint: str) -> None:
    with Client([closed_endpoint, endpoint], timeout=60) as client:
        with pytest.raises(Unavailable):
            next(client.maintenance.log())
        assert not next(client.maintenance.log()).entries


@pytest.mark.parametrize(("require_leader", "metadata"), [(True, (("hasleader", "true"),)), (False, ())])
async def test_require_leader_sets_the_hasleader_metadata(
    monkeypatch: pytest.MonkeyPatch, require_leader: bool, metadata: Any
) -> None:
    sent = []

    def unary(_path: bytes, _message: bytes, on_done: Any, ctx: Any, _timeout_s: float, metadata: Any) -> Any:
        sent.append(metadata)
        on_done(ctx, Code.OK, "", rpc_pb2.PutResponse().SerializeToString())
        return SimpleNamespace(id=1)

    channel = Mock(unary=unary)
    monkeypatch.setattr(aio, "open_channel", lambda *_: channel)

    async with AsyncClient(require_leader=require_leader) as client:
        await client.put("a", "1")
    assert sent == [metadata]
