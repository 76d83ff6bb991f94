"""TLS settings, a TLS server, and several kinds of clients."""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Any

import grpc

from raftkv.rpc.channel import Channel
from raftkv.rpc.http_exchange import HttpExchange
from raftkv.rpc.limits import Limits
from raftkv.rpc.service import Call, Routes, Service, build_routes
from raftkv.rpc.tls.contexts import Tls, client_tls, server_tls
from raftkv.rpc.tls.settings import TlsSettings
from tests.support.certificates import Authority, Pair
from tests.support.patience import PATIENCE_S
from tests.unit.rpc.kit import EchoService, Server, listening

WHO = b"/test.Who/AmI"
LIMITS = Limits(drain_timeout_s=1.0)


def settings(authority: Authority, pair: Pair, **more: Any) -> TlsSettings:
    """Settings of a server that requires client certificates, unless `more` changes that."""
    more = {"wants_client_cert": True, "ca_file": str(authority.ca), "alpn": ("h2", "http/1.1")} | more
    return TlsSettings(cert_file=str(pair.cert), key_file=str(pair.key), **more)


def caller(authority: Authority, pair: Pair | None = None, **more: Any) -> Tls:
    """Settings of a client that trusts the authority."""
    files = {} if pair is None else {"cert_file": str(pair.cert), "key_file": str(pair.key)}
    return client_tls(TlsSettings(ca_file=str(authority.ca), **files, **more))


def context_of(authority: Authority, pair: Pair | None = None, alpn: tuple[str, ...] = ()) -> ssl.SSLContext:
    """Like `caller`, for the `ssl` module."""
    context = ssl.create_default_context(cafile=str(authority.ca))
    if pair is not None:
        context.load_cert_chain(pair.cert, pair.key)
    if alpn:
        context.set_alpn_protocols(list(alpn))
    return context


def credentials_of(authority: Authority, pair: Pair | None = None) -> grpc.ChannelCredentials:
    files = (None, None) if pair is None else (pair.key.read_bytes(), pair.cert.read_bytes())
    return grpc.ssl_channel_credentials(authority.ca.read_bytes(), *files)


@dataclass
class TlsServer(Server):
    """A server, and clients for it."""

    service: EchoService
    tls: Tls

    @asynccontextmanager
    async def channel(self, tls: Tls | None, **more: Any) -> AsyncIterator[Channel]:
        """A channel to the server."""
        channel = Channel(asyncio.get_running_loop(), "127.0.0.1", self.port, tls=tls, **more)
        try:
            yield channel
        finally:
            channel.close()

    async def who(self, tls: Tls, **more: Any) -> str:
        """The common name that a handler sees for a new connection. Raises RpcError."""
        async with self.channel(tls, **more) as channel:
            return (await channel.unary_future(WHO, b"", PATIENCE_S)).decode()

    async def open(self, context: ssl.SSLContext) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        return await asyncio.open_connection("127.0.0.1", self.port, ssl=context)


def routes_of(service: EchoService) -> Routes:
    who = Service("test.Who").unary("AmI", _who)
    return {**service.routes, **build_routes([who])}


def _who(call: Call, message: bytes) -> None:
    call.reply((call.tls_common_name or "nobody").encode())


def _page(exchange: HttpExchange) -> None:
    exchange.respond(200, (), f"page for {exchange.tls_common_name}".encode())


@asynccontextmanager
async def serving(
    tls_settings: TlsSettings, kind: str = "native", limits: Limits = LIMITS, *, allow_plaintext: bool = False
) -> AsyncIterator[TlsServer]:
    service, tls = EchoService(), server_tls(tls_settings)
    async with listening(routes_of(service), kind, limits, _page, tls, allow_plaintext=allow_plaintext) as server:
        yield TlsServer(server.port, server.stats, server.listener, service, tls)
