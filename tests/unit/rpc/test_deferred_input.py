"""Input that waits for its flow's turn is processed by the scheduler, where an exception stops the member."""

import asyncio
from contextlib import suppress

import pytest

from raftkv import scheduler
from raftkv.rpc.http1.connection import Http1Connection
from raftkv.rpc.http2 import frames
from raftkv.rpc.listener import Listener
from tests.support.async_waiting import until
from tests.unit.rpc.kit import bound_socket, listening


async def test_bug_in_deferred_input_closes_only_its_connection(monkeypatch: pytest.MonkeyPatch) -> None:
    def receive_data(*_: object) -> None:
        raise ValueError("on purpose")

    monkeypatch.setattr(Http1Connection, "receive_data", receive_data)
    monkeypatch.setattr(scheduler, "FLOW_SHARE_S", 0.0)  # all input is deferred
    loop = asyncio.get_running_loop()
    failures: list[Exception] = []

    def stop(failure: Exception) -> None:
        failures.append(failure)
        listener.close()

    listener = Listener(loop, {}, scheduler=scheduler.Scheduler(loop, stop))
    sock, port = bound_socket()
    await listener.start(sock)
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    writer.write(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n")
    with suppress(ConnectionResetError):
        assert await reader.read() == b""
    writer.close()
    listener.close()
    assert (failures, listener.stats.handler_errors) == ([], 1)


async def test_client_is_not_timed_out_while_its_input_waits(monkeypatch: pytest.MonkeyPatch) -> None:
    """When a fleet connects at once, a turn may be further away than the timeout for the handshake."""
    turns = []
    monkeypatch.setattr(scheduler.Flow, "receive", lambda _flow, process_input: turns.append(process_input))
    loop = asyncio.get_running_loop()
    async with listening({}, scheduler=scheduler.Scheduler(loop, print)) as server:
        _, writer = await asyncio.open_connection("127.0.0.1", server.port)
        writer.write(frames.PREFACE + frames.settings({}) + frames.SETTINGS_ACK)
        await until(lambda: turns)
        (protocol,) = server.listener._protocols
        protocol.on_tick(loop.time() + 60)
        turns[0]()
        protocol.on_tick(loop.time() + 60)
        writer.close()
        assert server.stats.handshake_timeouts == 0


@pytest.mark.parametrize("end", ["drain", "close"])
async def test_request_that_still_waits_when_its_connection_is_closed_does_not_run(
    monkeypatch: pytest.MonkeyPatch, end: str
) -> None:
    """Its client would get no response to a write that has taken effect."""
    turns, exchanges = [], []
    monkeypatch.setattr(scheduler.Flow, "receive", lambda _flow, process_input: turns.append(process_input))
    loop = asyncio.get_running_loop()
    listener = Listener(loop, {}, exchanges.append, scheduler=scheduler.Scheduler(loop, print))
    sock, port = bound_socket()
    await listener.start(sock)
    _, writer = await asyncio.open_connection("127.0.0.1", port)
    writer.write(b"POST /v3/kv/put HTTP/1.1\r\nHost: x\r\nContent-Length: 2\r\n\r\n{}")
    await until(lambda: turns)
    getattr(listener, end)()
    turns[0]()
    writer.close()
    listener.close()
    assert exchanges == []
