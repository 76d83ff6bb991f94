"""The process behind `Proxy`: `python -m raftkv.testing._proxy_process --data-dir=DIRECTORY TLS`.

Each member dials its peers at Unix sockets in its own directory, so every ordered pair of members has its own route.
A program's routes listen on ports, each with a `Listener`.
"""

from __future__ import annotations

import asyncio
import json
import sys
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from raftkv.config.urls import Url
from raftkv.proxy.listener import Listener, raise_file_limit
from raftkv.system.launcher.links import Connect, FaultyRoute
from raftkv.system.launcher.ports import HOST

if TYPE_CHECKING:
    from raftkv.proxy.tls import ProxyTls

_MAX_LINE_BYTES: Final = 1 << 24


class _Routes:
    """The routes that are being served, by the address that they listen on."""

    def __init__(self, tls: ProxyTls | None) -> None:
        self._tls = tls
        self._peers: dict[str, FaultyRoute] = {}
        self._peer_relays: set[asyncio.Task[None]] = set()
        self.programs: dict[int, Listener] = {}

    async def update(self, routes: list[dict[str, Any]], resets: bool) -> None:
        """Opens, changes and closes routes to match these. Those between members are never closed."""
        for port in self.programs.keys() - {route["listen"] for route in routes}:
            self.programs.pop(port).close()
        if resets:
            for listener in self.programs.values():
                listener.reset()
        for route in routes:
            if isinstance(route["listen"], str):
                await self._update_peer(route)
            else:
                await self._update_program(route)

    async def _update_peer(self, route: dict[str, Any]) -> None:
        path = route["listen"]
        if path not in self._peers:
            self._peers[path] = FaultyRoute()
            connect = partial(asyncio.open_unix_connection, route["target"])
            await asyncio.start_unix_server(partial(self._accept_peer, self._peers[path], connect), path)
        self._peers[path].configure(route["is_cut"], route["delay_s"])

    def _accept_peer(
        self, link: FaultyRoute, connect: Connect, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        relay = asyncio.create_task(link.relay(connect, reader, writer))
        self._peer_relays.add(relay)
        relay.add_done_callback(self._peer_relays.discard)

    async def _update_program(self, route: dict[str, Any]) -> None:
        port = route["listen"]
        if port not in self.programs:
            target = Url("https" if self._tls else "http", HOST, route["target"])
            self.programs[port] = Listener(target, self._tls)
            await self.programs[port].listen(HOST, port, reuse_port=True)
        self.programs[port].change(
            is_cut=route["is_cut"], delay_s=route["delay_s"], drops_responses=route["drops_responses"]
        )


async def _serve(tls: ProxyTls | None) -> None:
    routes = _Routes(tls)
    lines = asyncio.StreamReader(_MAX_LINE_BYTES)
    await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(lines), sys.stdin)
    while line := await lines.readline():
        await routes.update(**json.loads(line))
        sys.stdout.write(json.dumps({port: each.counts for port, each in routes.programs.items()}) + "\n")
        sys.stdout.flush()


def _load_tls(settings: dict[str, Any]) -> ProxyTls | None:
    if not settings:
        return None
    from raftkv.proxy.tls import ProxyTls

    return ProxyTls(**settings)


if __name__ == "__main__":
    raise_file_limit()
    asyncio.run(_serve(_load_tls(json.loads(sys.argv[2]))))
