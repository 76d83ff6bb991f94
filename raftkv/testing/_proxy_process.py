"""The process behind `Proxy`: `python -m raftkv.testing._proxy_process --data-dir=DIRECTORY TLS`.

Each member dials its peers at Unix sockets in its own directory, so every ordered pair of members has its own route.
A program's routes listen on ports, and pass a `ResponseDropper` on their way to the member.
"""

from __future__ import annotations

import asyncio
import json
import os
import resource
import sys
from contextlib import suppress
from functools import partial
from typing import Any, Final

from raftkv.system.launcher.links import Connect, Link
from raftkv.system.launcher.ports import HOST
from raftkv.testing._responses import ProxyTls, ResponseDropper

_MAX_LINE_BYTES: Final = 1 << 24


class _Listener:
    """Serves one route."""

    def __init__(self, target: str | int, tls: ProxyTls | None) -> None:
        self._link = Link()
        self._dropper: ResponseDropper | None = None
        self._connect: Connect
        if isinstance(target, str):
            self._connect = partial(asyncio.open_unix_connection, target)
        else:
            self._dropper = ResponseDropper(target, tls)
            self._connect = self._dropper.connect
        self._relays: set[asyncio.Task[None]] = set()

    async def listen(self, address: str | int) -> None:
        if isinstance(address, str):
            self._server = await asyncio.start_unix_server(self._accept, address)
        else:
            self._server = await asyncio.start_server(self._accept, HOST, address, reuse_port=True)

    def configure(self, route: dict[str, Any]) -> None:
        self._link.configure(route["is_cut"], route["delay_s"])
        if self._dropper is not None:
            self._dropper.configure(route["drops_responses"])

    async def close(self) -> None:
        self._server.close()
        for relay in tuple(self._relays):
            relay.cancel()
            with suppress(asyncio.CancelledError):
                await relay

    def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        relay = asyncio.create_task(self._link.relay(self._connect, reader, writer))
        self._relays.add(relay)
        relay.add_done_callback(self._relays.discard)


async def _serve(tls: ProxyTls | None) -> None:
    listeners: dict[tuple[str | int, int], _Listener] = {}
    lines = asyncio.StreamReader(_MAX_LINE_BYTES)
    await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(lines), sys.stdin)
    while line := await lines.readline():
        routes = {(route["listen"], route["generation"]): route for route in json.loads(line)}
        for key in listeners.keys() - routes.keys():
            await listeners.pop(key).close()
        for key, route in routes.items():
            if key not in listeners:
                listeners[key] = _Listener(route["target"], tls)
                await listeners[key].listen(route["listen"])
            listeners[key].configure(route)
        os.write(1, b"\n")


if __name__ == "__main__":
    _, max_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (max_files, max_files))  # each connection of a program takes four
    settings = json.loads(sys.argv[2])
    asyncio.run(_serve(ProxyTls(**settings) if settings else None))
