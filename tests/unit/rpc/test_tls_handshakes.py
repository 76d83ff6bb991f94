"""Many TLS handshakes concurrently, and random input instead of a handshake. Uses TLS layers without sockets."""

from __future__ import annotations

import asyncio
import ssl
import time
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
from cryptography import x509
from hypothesis import given
from hypothesis import settings as hypothesis_settings
from hypothesis import strategies as st

from raftkv.rpc.limits import Limits
from raftkv.rpc.stats import Stats
from raftkv.rpc.tls import handshakes
from raftkv.rpc.tls.contexts import Tls, server_tls
from raftkv.rpc.tls.handshakes import Handshakes
from raftkv.rpc.tls.layer import MAX_EARLY_BYTES, TlsLayer
from tests.support.async_waiting import until
from tests.support.certificates import Authority, Pair
from tests.unit.rpc.tls_kit import context_of, settings


class FakeTransport:
    """Records what is done to it."""

    def __init__(self) -> None:
        self.written = b""
        self.closed = False

    def write(self, data: bytes) -> None:
        assert not self.closed
        self.written += data

    def close(self) -> None:
        self.closed = True

    abort = close

    def is_closing(self) -> bool:
        return self.closed

    def get_extra_info(self, _name: str, default: Any = None) -> Any:
        return default


class Slow:
    """A layer whose handshake takes a few milliseconds."""

    def __init__(self, done: list[object], is_half_done: bool = False) -> None:
        self._done = done
        self.is_half_done = is_half_done

    def do_handshake(self) -> None:
        time.sleep(0.003)
        self._done.append(self)


def make_owner(loop: asyncio.AbstractEventLoop) -> tuple[Handshakes, Stats]:
    stats = Stats()
    return Handshakes(loop, Limits(), stats, asyncio.Protocol, lambda: True), stats


async def test_a_storm_of_handshakes_leaves_time_for_others() -> None:
    """A leader that does nothing else for a second sends no heartbeat, and is replaced."""
    owner, _ = make_owner(asyncio.get_running_loop())
    done: list[object] = []
    for _ in range(40):
        layer: Any = Slow(done)
        owner.on_handshake_due(layer)
    iterations = 0
    while len(done) < 40:
        before = len(done)
        await asyncio.sleep(0)
        iterations += 1
        assert len(done) - before <= handshakes.STEP_S / 0.003 + 1
    assert iterations >= 20


async def test_error_in_one_handshake_does_not_stop_the_others(monkeypatch: pytest.MonkeyPatch) -> None:
    loop = asyncio.get_running_loop()
    errors: list[dict[str, Any]] = []
    loop.set_exception_handler(lambda _loop, context: errors.append(context))
    owner, _ = make_owner(loop)
    done: list[object] = []
    layers: list[Any] = [Slow(done) for _ in range(3)]
    monkeypatch.setattr(layers[0], "do_handshake", lambda: 1 // 0)
    for layer in layers[:2]:
        owner.on_handshake_due(layer)
    await until(lambda: done == layers[1:2])
    owner.on_handshake_due(layers[2])
    await until(lambda: done == layers[1:])
    assert len(errors) == 1


async def test_half_done_handshakes_go_first() -> None:
    """If all handshakes of a storm advanced together, none would be done before the time limit."""
    owner, _ = make_owner(asyncio.get_running_loop())
    done: list[object] = []
    layers: list[Any] = [Slow(done, is_half_done=number == 9) for number in range(10)]
    for layer in layers:
        owner.on_handshake_due(layer)
    while len(done) < 10:
        await asyncio.sleep(0)
    assert done == [layers[9], *layers[:9]]


def in_server_role(tls: Tls) -> tuple[TlsLayer, FakeTransport, Handshakes, Stats]:
    loop = asyncio.new_event_loop()
    try:
        owner, stats = make_owner(loop)
        layer = owner.factory(tls, False)()
        transport: Any = FakeTransport()
        layer.connection_made(transport)
        return layer, transport, owner, stats
    finally:
        loop.close()


def test_random_input_raises_nothing(authority: Authority, server_pair: Pair) -> None:
    tls = server_tls(settings(authority, server_pair))

    @hypothesis_settings(deadline=None)
    @given(st.lists(st.binary(min_size=1, max_size=200), min_size=1, max_size=6), st.booleans())
    def check(chunks: list[bytes], has_tls_header: bool) -> None:
        layer, transport, owner, stats = in_server_role(tls)
        layer._owner = _Eager(owner)  # there is no running loop here
        if has_tls_header:
            chunks[0] = b"\x16\x03\x01\x00\x50\x01" + chunks[0]
        for chunk in chunks:
            layer.data_received(chunk)
        layer.connection_lost(None)
        assert (len(owner), stats.tls_handshakes, stats.tls_handshakes_failed) == (0, 0, 1)
        assert transport.closed

    check()


class _Eager:
    """Passes all calls to the real owner, but continues handshakes immediately."""

    def __init__(self, owner: Handshakes) -> None:
        self._owner = owner
        self.on_secured = owner.on_secured
        self.on_plain = owner.on_plain
        self.on_handshake_failed = owner.on_handshake_failed

    def on_handshake_due(self, layer: TlsLayer) -> None:
        layer.do_handshake()


def test_undecodable_certificate_closes_only_its_connection(
    authority: Authority, server_pair: Pair, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An exception here would break all handshakes of the port, now and later."""
    latin1 = x509.OtherName(x509.ObjectIdentifier("1.3.6.1.4.1.311.20.2.3"), b"\x0c\x04j\xf6rg")
    monkeypatch.setattr("raftkv.system.certificates.alternative_name", lambda _name: latin1)
    client = context_of(authority, authority.issue("odd", "odd"))
    layer, transport, owner, stats = in_server_role(server_tls(settings(authority, server_pair)))
    layer._owner = _Eager(owner)  # there is no running loop here
    incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
    session = client.wrap_bio(incoming, outgoing, server_hostname="localhost")
    with suppress(ssl.SSLWantReadError):
        session.do_handshake()
    layer.data_received(outgoing.read())
    incoming.write(transport.written)
    session.do_handshake()
    layer.data_received(outgoing.read())
    assert transport.closed
    assert (len(owner), stats.tls_handshakes_failed) == (0, 1)


def test_input_before_the_end_of_the_handshake_is_bounded(tmp_path: Path) -> None:
    """Even while the handshake is still queued."""
    authority = Authority(tmp_path)
    tls = server_tls(settings(authority, authority.server()))
    layer, transport, owner, stats = in_server_role(tls)
    layer._loop = _NeverLoop()
    owner._loop = layer._loop
    layer.data_received(b"\x16\x03\x01\x00\x50\x01")
    for _ in range(MAX_EARLY_BYTES // 65536):
        assert not transport.closed
        layer.data_received(bytes(65536))
    assert transport.closed
    assert (len(owner), stats.tls_handshakes_failed) == (0, 1)


class _NeverLoop:
    def call_soon(self, *_: Any) -> None: ...

    def time(self) -> float:
        return 100.0
