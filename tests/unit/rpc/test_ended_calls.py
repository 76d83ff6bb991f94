"""A handler may still use a call after it is over, as when a put commits after its deadline."""

import asyncio

import grpc
import pytest

from raftkv.rpc.codes import Code
from raftkv.rpc.grpcio.server import GrpcioServer
from raftkv.rpc.service import Service, build_routes
from raftkv.rpc.tls.contexts import server_tls
from tests.support.certificates import Authority, Pair
from tests.unit.rpc.tls_kit import credentials_of, settings


class Keeper:
    """Never responds in time."""

    def __init__(self):
        self.call = None
        self.has_started, self.has_ended = asyncio.Event(), asyncio.Event()

    def routes(self):
        return build_routes((Service("test.Keeper").unary("One", self._one).server_stream("Many", self._many),))

    def _one(self, call, _message):
        self._many(call)
        call.when_closed(self.on_closed)

    def _many(self, call):
        self.call = call
        self.has_started.set()
        return self

    def on_message(self, _message): ...

    def on_half_close(self): ...

    def on_closed(self):
        self.has_ended.set()


@pytest.mark.parametrize("is_tls", [False, True])
@pytest.mark.parametrize("is_stream", [False, True])
async def test_cancelled_grpcio_call_is_safe_to_use(authority: Authority, server_pair: Pair, is_stream, is_tls):
    """grpcio has freed the call by then: asking it for the peer caused a segmentation fault."""
    keeper = Keeper()
    server = GrpcioServer(keeper.routes())
    tls = server_tls(settings(authority, server_pair, wants_client_cert=True)) if is_tls else None
    address = f"127.0.0.1:{server.add_port('127.0.0.1:0', tls)}"
    await server.start()
    if is_tls:
        channel = grpc.aio.secure_channel(address, credentials_of(authority, authority.client("ann")))
    else:
        channel = grpc.aio.insecure_channel(address)
    async with channel:
        method = channel.unary_stream("/test.Keeper/Many") if is_stream else channel.unary_unary("/test.Keeper/One")
        sent = method(b"", metadata=(("ticket", "yes"),))
        await keeper.has_started.wait()
        sent.cancel()
        await keeper.has_ended.wait()
    await server.close()

    call, released = keeper.call, []
    assert call.cancelled
    assert call.peer.startswith("127.0.0.1:")
    assert call.tls_common_name == ("ann" if is_tls else None)
    assert call.metadata("ticket") == "yes"
    call.reply(b"late")
    call.reply_in_parts([b"la", b"te"], released.append)
    call.send_counted(b"later", released.append)
    call.fail(Code.INTERNAL, "late")
    call.finish()
    assert released == [4, 5]
    assert server.stats.handler_errors == 0
