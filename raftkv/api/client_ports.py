"""Keeps the client URLs of a member open, held or closed, as its conditions require.

To its clients, a member that does not serve looks like an etcd that has exited (closed) or that is starting (held).
"""

from __future__ import annotations

import asyncio
from functools import partial
from typing import TYPE_CHECKING

from raftkv.api.starting import must_wait
from raftkv.errors import StartError
from raftkv.server.errors import StopReason

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from raftkv.api.listeners import Serving
    from raftkv.rpc.http_exchange import HttpHandler
    from raftkv.rpc.service import Routes
    from raftkv.server.conditions import Conditions
    from raftkv.server.lifecycle import Lifecycle


class ClientPorts:
    def __init__(
        self, server: Serving, conditions: Conditions, lifecycle: Lifecycle, hold: Callable[[], Awaitable[None]]
    ) -> None:
        """`hold`: holds clients until `serve` is called."""
        self._server = server
        self._conditions = conditions
        self._lifecycle = lifecycle
        self._hold = hold
        self._open: Callable[[], Awaitable[None]] | None = None
        """None until the member has started."""
        self._changing = asyncio.Lock()
        self._is_stopped = False
        conditions.changed.subscribe(lambda _allowed: lifecycle.spawn(self._update()))

    async def serve(self, routes: Routes, handler: HttpHandler) -> None:
        """Serve these from now on, whenever the conditions allow it."""
        self._hold = partial(self._server.hold_clients, partial(must_wait, answers_probes=True), routes, handler)
        self._open = partial(self._server.open_clients, routes, handler)
        await self._update()

    async def stop(self) -> None:
        """Wait for a change in progress, and make no more."""
        async with self._changing:
            self._is_stopped = True

    async def _update(self) -> None:
        async with self._changing:
            server, allowed = self._server, self._conditions.allowed
            if self._is_stopped or self._lifecycle.stopped.done() or (allowed.clients and server.serves_clients):
                return
            if not allowed.ports:
                await server.close_clients()
                return
            try:
                await self._hold()  # which also binds the ports, if they are closed
                if allowed.clients and self._open is not None:
                    await self._open()
            except StartError as failure:
                self._lifecycle.end(StopReason(f"stopping, because a client port cannot be reopened: {failure}"))
