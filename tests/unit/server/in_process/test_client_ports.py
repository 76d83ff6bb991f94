"""The client URLs of a real member, while its conditions close, hold and reopen them."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import AsyncIterator
from typing import NamedTuple

import pytest

from raftkv.api import client_ports, listeners
from raftkv.api.client_ports import ClientPorts
from raftkv.api.listeners import Purpose, Serving
from raftkv.config.loader import load
from raftkv.config.urls import Url
from raftkv.rpc.http_exchange import HttpExchange
from raftkv.server.conditions import Condition
from raftkv.server.security.tls import MemberTls
from tests.support.async_waiting import until
from tests.support.patience import PATIENCE_S
from tests.unit.server.in_process.support import InProcessCluster, InProcessMember

ANY = "http://127.0.0.1:0"


class Ports(NamedTuple):
    member: InProcessMember
    server: Serving
    grpc_port: int
    http_port: int

    async def close_and_take(self, port: int) -> socket.socket:
        """Another server takes this port while all are closed. Then the member reopens them."""
        await self.server.close_clients()
        taken = socket.create_server(("127.0.0.1", port))
        self.member.node.conditions.changed.emit(self.member.node.conditions.allowed)
        return taken


def respond(exchange: HttpExchange) -> None:
    exchange.respond(200, [], b"")


async def request(port: int, path: str = "/version") -> asyncio.Task[bytes]:
    """The task returns the status line."""
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    writer.write(f"GET {path} HTTP/1.1\r\nHost: localhost\r\n\r\n".encode())
    response = asyncio.create_task(asyncio.wait_for(reader.readline(), PATIENCE_S))
    response.add_done_callback(lambda _: writer.close())
    return response


@pytest.fixture
async def ports(cluster: InProcessCluster, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Ports]:
    monkeypatch.setattr(client_ports, "RETRY_S", 0.01)
    member = (await cluster.followers())[0]
    flags = [f"--listen-{each}-urls={ANY}" for each in ("client", "client-http", "peer")]
    config = load([*flags, "--advertise-client-urls=http://127.0.0.1:2379"], {})
    server = Serving(asyncio.get_running_loop(), config, listeners.bind(config), MemberTls())
    keeper = ClientPorts(server, member.node.conditions, member.node.lifecycle, pytest.fail)
    await keeper.serve({}, respond)
    yield Ports(member, server, *(Url.parse(server.urls(each)[0]).port for each in (Purpose.CLIENT, Purpose.HTTP)))
    await keeper.stop()
    await server.drain(briefly=True)


async def test_a_member_that_cannot_reopen_a_url_votes_and_serves_the_others(
    cluster: InProcessCluster, ports: Ports, caplog: pytest.LogCaptureFixture
) -> None:
    member, conditions = ports.member, ports.member.node.conditions
    assert conditions.allowed.ready
    with await ports.close_and_take(ports.grpc_port):
        await until(lambda: Condition.NOT_LISTENING in conditions, "it says so")
        assert not conditions.allowed.ready
        assert b"200" in await (await request(ports.http_port))
        await next(each for each in await cluster.followers() if each is not member).stop()
        await (await cluster.leader()).put(b"with its vote")
    await until(lambda: conditions.allowed.ready, "it has reopened the URL")
    assert ports.server.urls(Purpose.CLIENT) == [f"http://127.0.0.1:{ports.grpc_port}"]
    assert b"200" in await (await request(ports.http_port))
    assert caplog.messages.count("a client port cannot be reopened, retrying") == 1


async def test_requests_for_pages_on_their_own_url_are_held_too(ports: Ports) -> None:
    conditions = ports.member.node.conditions
    conditions.set(Condition.OUTVOTED, True)
    await until(lambda: not ports.server.serves_clients and Purpose.HTTP in ports.server._listeners, "it holds")
    await until(lambda: ports.server._listeners[Purpose.HTTP]._sockets, "it listens")
    held = await request(ports.http_port)
    for _ in range(3):  # each of these takes as long as a response to the first would
        assert b"200" in await (await request(ports.http_port, "/livez"))
    assert not held.done()
    conditions.set(Condition.OUTVOTED, False)
    assert b"200" in await held
