"""The listener writes the output of all connections once per loop iteration."""

from __future__ import annotations

import asyncio
import select
import socket
from collections.abc import Iterable
from typing import Any

import pytest

from raftkv.rpc.http2 import frames
from raftkv.rpc.http2.frames import DATA, END_HEADERS, END_STREAM, HEADERS, PREFACE, frame
from raftkv.rpc.http2.outbox import MAX_TAKE_BYTES
from raftkv.rpc.http_exchange import HttpExchange
from raftkv.rpc.listener import Listener
from tests.support.async_waiting import until
from tests.support.patience import PATIENCE_S
from tests.unit.rpc.kit import (
    EchoService,
    bound_socket,
    message,
    plain_block,
    request,
)

EVENT_LOOPS = ["asyncio", "uvloop"]
CLIENTS = 3


def readable(socks: list[socket.socket]) -> int:
    return len(select.select(socks, [], [], 0)[0])


async def test_error_on_one_connection_does_not_delay_responses_on_others(monkeypatch: pytest.MonkeyPatch) -> None:
    exchanges: list[HttpExchange] = []
    loop = asyncio.get_running_loop()
    listener = Listener(loop, {}, exchanges.append)
    sock, port = bound_socket()
    await listener.start(sock)
    clients = [socket.create_connection(("127.0.0.1", port), timeout=PATIENCE_S) for _ in range(CLIENTS)]
    for client in clients:
        client.sendall(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n")
    await until(lambda: len(exchanges) == CLIENTS)
    for exchange in exchanges:
        exchange.respond(200, (), b"body")
    monkeypatch.setattr(listener._with_output[0], "_transport", None)
    errors: list[BaseException] = []
    loop.set_exception_handler(lambda _loop, context: errors.append(context["exception"]))
    await until(lambda: readable(clients) >= CLIENTS - 1)
    assert [type(error) for error in errors] == [AttributeError]
    assert readable(clients) == CLIENTS - 1
    for client in clients:
        client.close()
    listener._servers[0].close()


class Wire(asyncio.Transport):
    """A transport with an unlimited buffer."""

    written_bytes = 0

    def writelines(self, list_of_data: Iterable[Any]) -> None:
        self.written_bytes += sum(map(len, list_of_data))

    def is_closing(self) -> bool:
        return False

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None: ...


async def test_long_response_is_written_in_bounded_parts() -> None:
    """One per loop iteration, so that other clients are served in between."""
    wire = Wire()
    protocol = Listener(asyncio.get_running_loop(), EchoService().routes)._make_protocol()
    protocol.connection_made(wire)
    protocol.data_received(PREFACE + frames.settings({4: 2**30}) + frames.window_update(0, 2**30))
    protocol.data_received(frame(HEADERS, END_HEADERS, 1, plain_block(request("/test.Echo/Size"))))
    protocol.data_received(frame(DATA, END_STREAM, 1, message(b"%d" % (20 * MAX_TAKE_BYTES))))
    for iteration in range(1, 10):
        await asyncio.sleep(0)
        assert wire.written_bytes < (iteration + 1) * MAX_TAKE_BYTES
