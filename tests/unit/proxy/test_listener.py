"""One port of a link, in the test's own event loop, so that nothing can run between two of its calls."""

import asyncio
from contextlib import closing

import pytest

from raftkv.config.urls import Url
from raftkv.proxy.listener import Listener
from raftkv.system.launcher.ports import HOST


async def echo(reader, writer):
    with closing(writer):
        writer.write(await reader.read(100))


@pytest.mark.parametrize("fault", [{"is_cut": True}, {"delay_s": 60}], ids=str)
async def test_reset_discards_what_a_heal_has_not_delivered_yet(fault):
    with closing(await asyncio.start_server(echo, HOST, 0)) as member:
        listener = Listener(Url("http", HOST, member.sockets[0].getsockname()[1]), None)
        await listener.listen(HOST, 0)
        listener.change(**fault)
        reader, writer = await asyncio.open_connection(HOST, listener.port)
        with closing(listener), closing(writer):
            writer.write(b"late")
            while not (any(listener.counts) and listener._link.waiting):
                await asyncio.sleep(0.01)
            listener.heal()
            listener.reset()
            assert await reader.read() == b""
            await asyncio.gather(*listener._dropper._relays)
