"""A port that has as many connections as allowed still serves its probes, and nothing else."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import suppress
from pathlib import Path
from ssl import SSLContext

import pytest

from raftkv.observability.limit_hits import HITS, Limit
from raftkv.rpc.http2 import frames
from raftkv.rpc.limits import Limits
from raftkv.rpc.listener import SPARE_CONNECTIONS
from raftkv.rpc.tls.contexts import server_tls
from tests.support.async_waiting import until
from tests.support.certificates import Authority
from tests.unit.rpc.kit import EchoService, Server, listening
from tests.unit.rpc.tls_kit import context_of, settings

EVENT_LOOPS = ["uvloop"]
LIMITS = Limits(max_connections=1, probe_paths=("/readyz",), handshake_timeout_s=600.0)


class FullPort:
    def __init__(self, server: Server, context: Callable[..., SSLContext | None]) -> None:
        self.server = server
        self.context = context
        self.writers: list[asyncio.StreamWriter] = []

    async def open(self, context: SSLContext | None) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        reader, writer = await asyncio.open_connection("127.0.0.1", self.server.port, ssl=context)
        self.writers.append(writer)
        return reader, writer

    async def get(self, path: str) -> int:
        reader, writer = await self.open(self.context())
        writer.write(f"GET {path} HTTP/1.1\r\nhost: h\r\n\r\n".encode())
        return int((await reader.readline()).split()[1])


@pytest.fixture(params=["plaintext", "tls"])
async def port(request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator[FullPort]:
    authority, is_tls = Authority(tmp_path), request.param == "tls"
    tls = server_tls(settings(authority, authority.server(), wants_client_cert=False, ca_file="")) if is_tls else None
    async with listening(EchoService().routes, "native", LIMITS, lambda each: each.respond(200, ()), tls) as server:
        port = FullPort(server, lambda *alpn: context_of(authority, alpn=alpn) if is_tls else None)
        assert await port.get("/other") == 200
        yield port
        for writer in port.writers:
            writer.transport.abort()


async def test_only_probes_are_served(port: FullPort) -> None:
    before = HITS.counts[Limit.CONNECTIONS]
    paths = ("/readyz", "/readyz/check?verbose", "/readyzzz", "/other")
    assert [await port.get(path) for path in paths] == [200, 200, 503, 503]
    assert port.server.stats.connections_refused == HITS.counts[Limit.CONNECTIONS] - before == len(paths)


@pytest.mark.slow
async def test_neither_idle_nor_served_connections_keep_a_probe_out(port: FullPort) -> None:
    for _ in range(2 * SPARE_CONNECTIONS):
        await port.open(None)
    for _ in range(2 * SPARE_CONNECTIONS):
        assert await port.get("/readyz") == 200
    assert port.server.listener.connections == 1 + SPARE_CONNECTIONS


async def test_a_free_place_serves_everything_again(port: FullPort) -> None:
    assert await port.get("/other") == 503
    port.writers[0].transport.abort()
    await until(lambda: port.server.listener.connections == 1)
    assert await port.get("/other") == 200


@pytest.mark.slow
async def test_grpc_client_gets_no_settings(port: FullPort) -> None:
    """With them it would send calls here, rather than to other members."""
    reader, writer = await port.open(port.context("h2"))
    writer.write(frames.PREFACE + frames.settings({}))
    for _ in range(SPARE_CONNECTIONS):
        await port.get("/readyz")
    with suppress(ConnectionError):
        assert await reader.read() == b""


@pytest.mark.parametrize("port", ["tls"], indirect=True)
async def test_probe_may_use_http2(port: FullPort) -> None:
    """As the kubelet does with HTTPS."""
    reader, writer = await port.open(port.context("h2"))
    head = b"\x82\x87\x04\x07/readyz\x01\x01h"  # GET, https, :path, :authority
    writer.write(frames.PREFACE + frames.settings({}) + len(head).to_bytes(3) + b"\x01\x05\x00\x00\x00\x01" + head)
    while (frame := await reader.readexactly(9))[3] != frames.HEADERS:
        await reader.readexactly(int.from_bytes(frame[:3]))
    status = await reader.readexactly(int.from_bytes(frame[:3]))
    assert status.startswith(b"\x88") or b"200" in status
