"""Every way to call a server reports why there was no connection, whatever the text of the error."""

from __future__ import annotations

import asyncio
import socket
import ssl
from collections.abc import AsyncIterator
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from raftkv.client import Client
from raftkv.client._endpoints import parse_endpoints
from raftkv.client._errors import Unavailable, cause_in, has_timed_out, is_absent
from raftkv.client._io.aio import AsyncMember
from raftkv.client._io.blocking import Member
from raftkv.rpc.causes import Cause, cause_of, is_not_sent, not_sent
from raftkv.rpc.channel import Channel
from raftkv.rpc.codes import Code, RpcError
from raftkv.rpc.tls.contexts import client_tls
from raftkv.rpc.tls.settings import TlsSettings
from tests.support.certificates import Authority

PATH, TIMEOUT_S = b"/a.B/C", 60.0


@pytest.fixture(params=[Cause.REFUSED, Cause.CERTIFICATE])
async def failing(request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator[tuple[int, Cause]]:
    """A port, and how a connection with TLS to it fails."""
    with socket.socket() as sock:
        sock.bind(("127.0.0.1", 0))
        if request.param is Cause.REFUSED:
            yield sock.getsockname()[1], request.param
            return
        pair, context = Authority(tmp_path).server(), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(pair.cert, pair.key)
        server = await asyncio.get_running_loop().create_server(asyncio.Protocol, sock=sock.dup(), ssl=context)
        yield sock.getsockname()[1], request.param
        server.close()


@pytest.mark.parametrize("way", ["channel", "call", "stream", "blocking call", "blocking stream"])
async def test_the_cause_reaches_the_caller(failing: tuple[int, Cause], way: str) -> None:
    (port, cause), tls = failing, client_tls(TlsSettings())
    (endpoint,) = parse_endpoints(f"https://127.0.0.1:{port}", prefers_tls=True)
    channel = Channel(asyncio.get_running_loop(), "127.0.0.1", port, tls=tls, connect_timeout_s=TIMEOUT_S)
    member, blocking = AsyncMember(endpoint, tls, TIMEOUT_S), Member(endpoint, tls, TIMEOUT_S)
    ways = {
        "channel": lambda: channel.unary_future(PATH, b""),
        "call": lambda: member.unary(PATH, b"", TIMEOUT_S, ()),
        "stream": lambda: member.stream(PATH, ()).receive(TIMEOUT_S),
        "blocking call": lambda: asyncio.to_thread(blocking.unary, PATH, b"", TIMEOUT_S, ()),
        "blocking stream": lambda: asyncio.to_thread(blocking.stream(PATH, ()).receive, TIMEOUT_S),
    }
    with pytest.raises(RpcError) as raised:
        await ways[way]()
    channel.close()
    blocking.close()
    await member.close()
    assert raised.value.cause is cause
    assert is_not_sent(raised.value.text)


@pytest.mark.parametrize(
    ("reason", "cause"),
    [
        ("TLSV1_ALERT_UNKNOWN_CA", Cause.CERTIFICATE),
        ("SSLV3_ALERT_CERTIFICATE_EXPIRED", Cause.CERTIFICATE),
        ("WRONG_VERSION_NUMBER", Cause.TLS),
        ("UNEXPECTED_EOF_WHILE_READING", Cause.TLS_DROPPED),
    ],
)
def test_errors_of_openssl(reason: str, cause: Cause) -> None:
    error = ssl.SSLError()
    error.reason = reason
    assert cause_of(error) is cause


@pytest.mark.parametrize("cause", Cause)
def test_the_text_decides_nothing(cause: Cause) -> None:
    failure = Unavailable("connecting to a: TLS: timed out")
    failure.__cause__ = RpcError(Code.UNAVAILABLE, failure.text, cause)
    assert is_absent(failure) is (cause not in (Cause.NONE, Cause.CERTIFICATE, Cause.TLS))
    assert has_timed_out(failure) is (cause is Cause.TIMED_OUT)


@pytest.mark.parametrize(
    ("stream_id", "text", "cause"),
    [(0, "Connection refused", Cause.REFUSED), (1, "did not respond in time", Cause.NONE)],
)
def test_a_keep_alive_that_is_cut_short_reports_the_earlier_failure_unless_it_was_sent(
    monkeypatch: pytest.MonkeyPatch, stream_id: int, text: str, cause: Cause
) -> None:
    clock = SimpleNamespace(monotonic=lambda: 1.0)

    def pass_the_deadline(_timeout_s: float) -> None:
        clock.monotonic = lambda: 2 * TIMEOUT_S

    refused = RpcError(Code.UNAVAILABLE, not_sent("Connection refused"), Cause.REFUSED)
    streams = [Mock(receive=Mock(side_effect=refused)), Mock(receive=pass_the_deadline, call=Mock(id=stream_id))]
    monkeypatch.setattr(Member, "stream", Mock(side_effect=streams))
    monkeypatch.setattr("raftkv.client._sync.calls.time", clock)
    monkeypatch.setattr("raftkv.client._sync.calls.sleep", lambda _seconds: None)
    with pytest.raises(Unavailable, match=text) as raised:
        Client("host", timeout=TIMEOUT_S, wait_for_ready=True).leases.keep_alive(1)
    assert cause_in(raised.value) is cause
