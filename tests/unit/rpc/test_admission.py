"""A method may reject a call because of its metadata, before its handler is called. Both servers support this."""

from __future__ import annotations

from collections.abc import Callable

import grpc
import pytest

from raftkv.rpc.codes import Code
from raftkv.rpc.service import Call, Routes, Service, StreamReceiver, build_routes
from tests.unit.rpc.kit import EchoStream, Peer, listening


class Gate:
    """Admits calls with a ticket. Counts how often it is called, and records which calls reach a handler."""

    def __init__(self) -> None:
        self.checks = 0
        self.admitted: list[str] = []

    def routes(self) -> Routes:
        service = Service("test.Gate").unary("Unary", self._unary).server_stream("Stream", self._stream)
        return {path: each._replace(admit=self._admit) for path, each in build_routes((service,)).items()}

    def _admit(self, metadata: Callable[[str], str | None]) -> tuple[Code, str] | None:
        self.checks += 1
        return None if metadata("ticket") == "yes" else (Code.PERMISSION_DENIED, "no ticket")

    def _unary(self, call: Call, message: bytes) -> None:
        self.admitted.append(call.method.path)
        call.reply(message)

    def _stream(self, call: Call) -> StreamReceiver:
        self.admitted.append(call.method.path)
        return EchoStream(call)


@pytest.mark.parametrize("kind", ["native", "grpcio"])
async def test_only_admitted_calls_reach_a_handler(kind: str) -> None:
    gate = Gate()
    async with (
        listening(gate.routes(), kind) as server,
        grpc.aio.insecure_channel(f"127.0.0.1:{server.port}") as channel,
    ):
        unary, stream = channel.unary_unary("/test.Gate/Unary"), channel.unary_stream("/test.Gate/Stream")
        ticket = (("ticket", "yes"),)
        for _ in range(3):
            assert await unary(b"hello", metadata=ticket) == b"hello"
            assert [each async for each in stream(b"hello", metadata=ticket)] == [b"hello"]
            for rejected in (unary(b"hello"), stream(b"hello", metadata=(("ticket", "no"),))):
                assert await rejected.code() is grpc.StatusCode.PERMISSION_DENIED
                assert await rejected.details() == "no ticket"
    assert gate.admitted == ["/test.Gate/Unary", "/test.Gate/Stream"] * 3


@pytest.mark.sources
def test_calls_with_the_same_head_are_checked_once() -> None:
    """The result is cached with the head, so the hot path pays nothing."""
    peer, gate = Peer(), Gate()
    peer.context.routes = gate.routes()  # before the first call
    for number in range(5):
        peer.call(4 * number + 1, b"x", "/test.Gate/Unary", (b"ticket", b"yes"))
        peer.call(4 * number + 3, b"x", "/test.Gate/Unary", (b"grpc-timeout", b"%dm" % (number + 500)))
    assert gate.checks == 2
    assert gate.admitted == ["/test.Gate/Unary"] * 5


async def test_a_new_connection_learns_the_current_reason_why_a_method_is_unavailable() -> None:
    reasons = ["db2 and db3 are missing", "db3 is missing"]
    upcoming = iter(reasons)
    method = Gate().routes()[b"/test.Gate/Unary"]._replace(admit=lambda _: (Code.UNAVAILABLE, next(upcoming)))
    async with listening({b"/test.Gate/Unary": method}, "native") as server:
        for reason in reasons:
            own_connection = [("grpc.use_local_subchannel_pool", 1)]
            async with grpc.aio.insecure_channel(f"127.0.0.1:{server.port}", own_connection) as channel:
                assert await channel.unary_unary(method.path)(b"").details() == reason
