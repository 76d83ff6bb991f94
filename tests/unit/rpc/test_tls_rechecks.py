"""Access ends with a revocation, the removal of a CA, or the deletion of a name: also on connections that are open."""

from __future__ import annotations

import asyncio
import socket
import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Any

import pytest

from raftkv.rpc import resolver
from raftkv.rpc.channel import Channel
from raftkv.rpc.codes import RpcError
from raftkv.rpc.grpcio.server import GrpcioServer
from raftkv.rpc.tls.contexts import Tls, server_tls
from raftkv.rpc.tls.files import SETTLE_S
from tests.support.async_waiting import until
from tests.support.certificates import Authority, Pair, write
from tests.support.patience import PATIENCE_S
from tests.unit.rpc.kit import FAST_HOUSEKEEPING_S, EchoService
from tests.unit.rpc.tls_kit import WHO, TlsServer, caller, context_of, routes_of, serving, settings

ALL_SERVERS = pytest.mark.parametrize("kind", ["native", "grpcio"])
HOLD = b"/test.Echo/Hold"


@pytest.fixture(autouse=True)
def _fast(fast_housekeeping: None, monkeypatch: pytest.MonkeyPatch) -> None:
    for module in ("grpcio.tls", "tls.layer"):
        monkeypatch.setattr(f"raftkv.rpc.{module}.RECHECK_S", FAST_HOUSEKEEPING_S)


@asynccontextmanager
async def holding(server: TlsServer, tls: Tls) -> AsyncIterator[tuple[Channel, asyncio.Future[bytes]]]:
    """A connection with a call in flight."""
    async with server.channel(tls) as channel:
        before = len(server.service.held)
        call = channel.unary_future(HOLD, b"x", 60.0)
        await until(lambda: len(server.service.held) > before)
        yield channel, call


async def is_cut_off(call: asyncio.Future[bytes]) -> bool:
    with pytest.raises(RpcError) as caught:
        await call
    return caught.value.code.name == "UNAVAILABLE"


async def completes(server: TlsServer, call: asyncio.Future[bytes]) -> bool:
    """For the last call that was held."""
    server.service.held[-1][0].reply(b"done")
    return await call == b"done"


def with_chain(ca: Authority, name: str) -> Pair:
    pair = ca.client(name)
    write(pair.cert, pair.cert.read_bytes() + ca.ca.read_bytes())
    return pair


@ALL_SERVERS
@pytest.mark.parametrize("revoked", ["leaf", "sent CA", "trusted CA"])
async def test_a_revocation_ends_only_its_connections(
    authority: Authority, server_pair: Pair, kind: str, revoked: str
) -> None:
    below, cas = authority.subordinate("below"), authority.directory / "cas"
    lost = below.client("lost") if revoked == "trusted CA" else with_chain(below, "lost")
    write(cas, authority.ca.read_bytes() + (below.ca.read_bytes() if revoked == "trusted CA" else b""))
    first = below.revoke().read_bytes()
    async with (
        serving(settings(authority, server_pair, ca_file=str(cas), crl_file=str(below.crl)), kind) as server,
        holding(server, caller(authority, lost)) as (_, ended),
        holding(server, caller(authority, authority.client("kept"))) as (_, kept),
    ):
        write(below.crl, first + authority.revoke(lost.serial if revoked == "leaf" else below.serial).read_bytes())
        assert await is_cut_off(ended)
        with pytest.raises(RpcError):
            await server.who(caller(authority, lost))
        assert await completes(server, kept)


@ALL_SERVERS
async def test_after_a_ca_rotation_clients_reconnect_with_their_new_certificate(
    authority: Authority, server_pair: Pair, tmp_path: Path, tls_clock: Any, kind: str
) -> None:
    new, cas = Authority(tmp_path / "new"), tmp_path / "cas"  # with the same subject
    write(cas, authority.ca.read_bytes() + new.ca.read_bytes())
    renewing, stale, renewed = authority.client("before"), authority.client("stale"), new.client("after")
    async with (
        serving(settings(authority, server_pair, ca_file=str(cas)), kind) as server,
        holding(server, caller(authority, renewing)) as (channel, ended),
        holding(server, caller(authority, with_chain(new.subordinate("below"), "kept"))) as (_, kept),
    ):
        idle, writer = await server.open(context_of(authority, stale, ("h2",)))
        write(renewing.key, renewed.key.read_bytes())
        write(renewing.cert, renewed.cert.read_bytes())
        write(cas, new.ca.read_bytes())
        assert await channel.unary_future(WHO, b"", PATIENCE_S) == b"before"
        with pytest.raises(RpcError):
            await server.who(caller(authority, stale))
        tls_clock.now += SETTLE_S
        assert await is_cut_off(ended)
        assert await channel.unary_future(WHO, b"", PATIENCE_S) == b"after"
        assert await completes(server, kept)
        with suppress(OSError):
            await idle.read()
        writer.close()


@ALL_SERVERS
@pytest.mark.parametrize("save", [write, Path.write_bytes], ids=["renamed", "in place"])
async def test_the_next_handshake_rejects_a_removed_ca(
    authority: Authority, server_pair: Pair, tmp_path: Path, tls_clock: Any, kind: str, save: Any
) -> None:
    """Also if the server has read the file earlier, for a call or for its open connections. The clock stands still."""
    new, cas = Authority(tmp_path / "new", "new"), tmp_path / "cas"
    write(cas, authority.ca.read_bytes())
    old = caller(authority, authority.client("old"))
    async with (
        serving(settings(authority, server_pair, ca_file=str(cas), crl_file=str(authority.revoke(1))), kind) as server,
        holding(server, old) as (channel, kept),
    ):
        save(cas, new.ca.read_bytes())
        assert await channel.unary_future(WHO, b"", PATIENCE_S) == b"old"
        await until(lambda: server.tls.reloads)
        with pytest.raises(RpcError):
            await server.who(old)
        assert await server.who(caller(authority, new.client("new"))) == "new"
        assert await completes(server, kept)


@ALL_SERVERS
async def test_connections_of_an_expired_ca_end_only_when_that_ca_is_removed(
    authority: Authority, server_pair: Pair, tmp_path: Path, tls_clock: Any, monkeypatch: pytest.MonkeyPatch, kind: str
) -> None:
    """They could not connect again, and they may be all that keeps the cluster running during the renewal."""
    other, new, cas = Authority(tmp_path / "other", "other"), Authority(tmp_path / "new", "new"), tmp_path / "cas"
    write(cas, authority.ca.read_bytes() + other.ca.read_bytes())
    async with (
        serving(settings(authority, server_pair, ca_file=str(cas)), kind) as server,
        holding(server, caller(authority, other.client("lost"))) as (_, ended),
        holding(server, caller(authority, authority.client("expired"))) as (channel, kept),
    ):
        monkeypatch.setattr("raftkv.rpc.tls.chains.is_current", lambda each: each.serial_number != authority.serial)

        async def trust(*trusted: Authority) -> None:
            write(cas, b"".join(each.ca.read_bytes() for each in trusted))
            await server.who(caller(authority, new.client("new")))  # the file has been read
            tls_clock.now += SETTLE_S

        await trust(authority, new)
        assert await is_cut_off(ended)
        assert await channel.unary_future(WHO, b"", PATIENCE_S) == b"expired"
        assert not kept.done()
        await trust(new)
        assert await is_cut_off(kept)


@ALL_SERVERS
async def test_broken_files_reject_nobody(authority: Authority, server_pair: Pair, tls_clock: Any, kind: str) -> None:
    alice, cas = caller(authority, authority.client("alice")), authority.directory / "cas"
    write(cas, authority.ca.read_bytes())
    async with (
        serving(settings(authority, server_pair, ca_file=str(cas), crl_file=str(authority.revoke(1))), kind) as server,
        holding(server, alice) as (_, kept),
    ):
        for path in (cas, server_pair.key, server_pair.cert):
            path.write_bytes(b"")
            authority.revoke(len(path.name))  # so that the context is built again
            tls_clock.now += SETTLE_S
            assert await server.who(alice) == "alice"
        assert await completes(server, kept)


async def test_grpcio_ends_connections_on_a_unix_socket(
    authority: Authority, server_pair: Pair, tmp_path: Path
) -> None:
    service, lost, path = EchoService(), authority.client("lost"), str(tmp_path / "s")
    server = GrpcioServer(routes_of(service))
    server.add_port(f"unix:{path}", server_tls(settings(authority, server_pair, crl_file=str(authority.revoke()))))
    await server.start()
    channel = Channel(asyncio.get_running_loop(), "", 0, path=path, tls=caller(authority, lost))
    try:
        call = channel.unary_future(HOLD, b"x", 60.0)
        await until(lambda: service.held)
        authority.revoke(lost.serial)
        assert await is_cut_off(call)
    finally:
        channel.close()
        await server.close()


async def test_a_member_stops_sending_to_a_revoked_peer(authority: Authority, server_pair: Pair) -> None:
    tls = caller(authority, authority.client("m1"), crl_file=str(authority.revoke()), rechecks_servers=True)
    async with serving(settings(authority, server_pair)) as server, holding(server, tls) as (_, call):
        authority.revoke(server_pair.serial)
        assert await is_cut_off(call)


@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
async def test_a_revoked_client_cannot_resume_a_session(
    authority: Authority, server_pair: Pair, version: ssl.TLSVersion
) -> None:
    lost = authority.client("lost")
    context = context_of(authority, lost)
    context.maximum_version = version

    def get(port: int, session: ssl.SSLSession | None) -> tuple[bool, ssl.SSLSession | None]:
        plain = socket.create_connection(("127.0.0.1", port), PATIENCE_S)
        with context.wrap_socket(plain, server_hostname="localhost", session=session) as sock:
            response = b""
            with suppress(OSError):
                sock.sendall(b"GET / HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")
                response = sock.recv(100)
            return bool(response), sock.session

    async with serving(settings(authority, server_pair, crl_file=str(authority.revoke(1)))) as server:
        session = None
        for is_accepted in (True, True, False, False):
            is_served, session = await asyncio.to_thread(get, server.port, session)
            assert is_served is is_accepted
            if is_accepted and session is not None and server.stats.tls_handshakes == 2:
                authority.revoke(lost.serial)


async def test_a_peer_that_was_accepted_by_a_deleted_name_is_disconnected(
    authority: Authority, server_pair: Pair, monkeypatch: pytest.MonkeyPatch
) -> None:
    addresses, denials = ["127.0.0.1"], []
    monkeypatch.setattr("raftkv.rpc.tls.checks.addresses_of", lambda _name: addresses)
    monkeypatch.setattr("raftkv.rpc.tls.checks.names_of", lambda _address: [])
    monkeypatch.setattr("raftkv.rpc.tls.checks.dns_denies", lambda name: denials.append(name) or True)
    monkeypatch.setattr(resolver, "RETRY_S", 0.01)
    monkeypatch.setattr(resolver, "FRESH_RESULT_S", 60.0)
    member = caller(authority, authority.issue("member", "m2", names=["m2.test"]))
    async with serving(settings(authority, server_pair, checks_address=True)) as server:
        assert await server.who(member) == "m2"
        addresses.clear()
        async with holding(server, member) as (_, call):
            await until(lambda: len(denials) > 2)
            assert not call.done()
            monkeypatch.setattr(resolver, "MAX_DENIED_S", 0.0)
            assert await is_cut_off(call)
        with pytest.raises(RpcError):
            await server.who(member)
