"""A listener that holds connections until it gets its real routes."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from raftkv.rpc.http_exchange import HttpExchange
from raftkv.rpc.limits import Limits
from raftkv.rpc.listener import MAX_HELD_BYTES, Listener
from raftkv.rpc.tls.contexts import server_tls
from raftkv.scheduler import Scheduler
from tests.support.async_waiting import until
from tests.support.certificates import Authority
from tests.unit.rpc.tls_kit import context_of, settings

EVENT_LOOPS = ["asyncio", "uvloop"]
Stream = tuple[asyncio.StreamReader, asyncio.StreamWriter]


class Port:
    """Responds with 503 before `open`, and with 200 afterwards."""

    def __init__(self, authority: Authority | None) -> None:
        self.seen: list[bytes] = []
        self.served: list[str] = []
        self.exempt = b"POST /exempt "
        self._loop = asyncio.get_running_loop()
        self.listener = Listener(
            self._loop, {}, lambda each: each.respond(503, ()), Limits(drain_timeout_s=600.0), must_wait=self._must_wait
        )
        self.sock = socket.create_server(("127.0.0.1", 0))
        self.address = self.sock.getsockname()
        self.context = authority and context_of(authority, alpn=())
        self.writers: list[asyncio.StreamWriter] = []

    def _must_wait(self, received: bytes) -> bool:
        self.seen.append(received)
        return not received.startswith(self.exempt)

    def open(self) -> None:
        def handle(exchange: HttpExchange) -> None:
            self.served.append(exchange.path)
            exchange.respond(200, ())

        self.listener.switch({}, handle, Scheduler(self._loop, lambda error: pytest.fail(repr(error))))

    async def post(self, path: str, body: bytes = b"") -> Stream:
        """Returns when the listener has looked at the request."""
        reader, writer = await asyncio.open_connection(*self.address, ssl=self.context)
        self.writers.append(writer)
        writer.write(request(path, body))
        await until(lambda: any(each.startswith(f"POST {path} ".encode()) for each in self.seen))
        return reader, writer


def request(path: str, body: bytes = b"") -> bytes:
    return f"POST {path} HTTP/1.1\r\nhost: h\r\ncontent-length: {len(body)}\r\n\r\n".encode() + body


async def status(stream: Stream) -> int:
    return int((await stream[0].readuntil(b"\r\n\r\n")).split()[1])


@pytest.fixture(params=["plaintext", "tls"])
async def port(request: pytest.FixtureRequest, tmp_path: Path, fast_housekeeping: None) -> AsyncIterator[Port]:
    authority = Authority(tmp_path) if request.param == "tls" else None
    tls = authority and server_tls(settings(authority, authority.server(), wants_client_cert=False, ca_file=""))
    port = Port(authority)
    await port.listener.start(port.sock, tls)
    yield port
    for writer in port.writers:
        writer.transport.abort()
    port.listener.close()


async def test_a_held_request_is_served_after_the_switch(port: Port) -> None:
    small, large = await port.post("/small"), await port.post("/large", bytes(200 * MAX_HELD_BYTES))
    exempt = await port.post("/exempt")
    assert await status(exempt) == 503
    assert max(map(len, port.seen)) < 100 * MAX_HELD_BYTES
    port.open()
    assert [await status(small), await status(large)] == [200, 200]
    assert await exempt[0].read() == b"", "it would get the old responses for ever"


async def test_the_request_of_a_client_that_gave_up_is_not_executed(port: Port) -> None:
    (_, writer), kept = await port.post("/abandoned"), await port.post("/kept")
    writer.close()
    await until(lambda: port.listener.connections == 1)
    port.open()
    assert await status(kept) == 200
    assert port.served == ["/kept"]


async def test_a_held_connection_has_no_time_limit(port: Port) -> None:
    held = await port.post("/held")
    for protocol in list(port.listener._protocols):
        protocol.on_tick(asyncio.get_running_loop().time() + 1e6)
    port.open()
    assert await status(held) == 200


async def test_a_connection_that_becomes_exempt_gets_its_response(port: Port) -> None:
    held = await port.post("/probe")
    port.exempt = b"POST /probe "
    assert await status(held) == 503


async def test_held_connections_do_not_delay_a_stop(port: Port) -> None:
    reader, _ = await port.post("/held")
    await port.listener.drain()
    assert await reader.read() == b""


async def test_retiring_frees_the_address_and_keeps_what_the_kernel_has_accepted(port: Port) -> None:
    queued = socket.create_connection(port.address)  # the event loop has not seen it yet
    port.listener.retire()
    socket.create_server(port.address).close()
    name = "127.0.0.1" if port.context else None
    stream = await asyncio.open_connection(sock=queued, ssl=port.context, server_hostname=name)
    port.writers.append(stream[1])
    stream[1].write(request("/queued"))
    await until(lambda: port.seen)
    port.open()
    assert await status(stream) == 200
    assert await stream[0].read() == b""
