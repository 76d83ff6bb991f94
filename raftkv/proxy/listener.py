"""One port of a program's link, with its faults and their counts. `raftkv.testing` and `raftkv link` both run it.

program <-> FaultyRoute, which cuts and delays <-> ResponseDropper <-> member
"""

from __future__ import annotations

import asyncio
import resource
import sys
from collections import Counter
from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from raftkv.config.urls import Url
from raftkv.proxy.faults import LinkCounts
from raftkv.proxy.responses import ResponseDropper
from raftkv.system.launcher.links import FaultyRoute

if TYPE_CHECKING:
    from raftkv.proxy.tls import ProxyTls

_MACOS_MAX_FILES: Final = 10_240
"""OPEN_MAX. macOS may reject a higher limit, although it reports the hard one as unlimited."""


class Listener:
    """Forwards a port to one member."""

    def __init__(self, target: Url, tls: ProxyTls | None, warn: Callable[[str], None] = lambda _text: None) -> None:
        """`warn` is told why a connection has failed. The program only sees that it is closed."""
        self.target: Final = target
        self.is_cut = False
        self.delay_s = 0.0
        self.drops_responses = False
        self._link = FaultyRoute()
        self._dropper = ResponseDropper(target, tls, warn)
        self._relays: dict[asyncio.Task[None], set[str]] = {}
        """The open connections, each with the faults that have hit it."""
        self._hits: Counter[str] = Counter()
        """The number of connections that each fault has hit: "cut" or "delay"."""

    async def listen(self, address: str, port: int, *, reuse_port: bool = False) -> None:
        """Starts to accept connections at an IP address. Raises OSError."""
        self._server = await asyncio.start_server(self._accept, address, port, reuse_port=reuse_port)

    @property
    def port(self) -> int:
        return int(self._server.sockets[0].getsockname()[1])

    @property
    def counts(self) -> LinkCounts:
        return LinkCounts(self._hits["cut"], self._hits["delay"], self._dropper.dropped)

    @property
    def sees_writes(self) -> bool:
        return self._dropper.sees_writes

    def change(
        self, *, is_cut: bool | None = None, delay_s: float | None = None, drops_responses: bool | None = None
    ) -> None:
        """Sets the given faults, and keeps the others."""
        if is_cut is not None:
            self.is_cut = is_cut
        if delay_s is not None:
            self.delay_s = delay_s
        if drops_responses is not None:
            self.drops_responses = drops_responses
        self._link.configure(self.is_cut, self.delay_s)
        self._dropper.configure(self.drops_responses)

    def heal(self) -> None:
        self.change(is_cut=False, delay_s=0.0, drops_responses=False)

    def reset(self) -> None:
        """Heals without delivering what the faults hold back, and sets the counts to zero."""
        if self.is_cut or self.delay_s or self.drops_responses or self._link.waiting:
            self._close_connections()
        self.heal()
        self._dropper.dropped = 0
        self._hits.clear()
        for hit_by in self._relays.values():
            hit_by.clear()

    def close(self) -> None:
        self._server.close()
        self._close_connections()

    def _close_connections(self) -> None:
        for relay in self._relays:
            relay.cancel()

    def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        hit_by: set[str] = set()

        def on_data() -> None:
            for fault, is_active in (("cut", self.is_cut), ("delay", self.delay_s > 0)):
                if is_active and fault not in hit_by:
                    hit_by.add(fault)
                    self._hits[fault] += 1

        relay = asyncio.create_task(self._link.relay(self._dropper.connect, reader, writer, on_data))
        self._relays[relay] = hit_by
        relay.add_done_callback(self._relays.pop)
        relay.add_done_callback(lambda _relay: writer.close())  # it may be cancelled before it has started


def raise_file_limit() -> None:
    """Lets this process open as many files as it may, because each connection of a program takes four."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    wanted = min(hard, _MACOS_MAX_FILES) if sys.platform == "darwin" else hard
    resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, wanted), hard))
