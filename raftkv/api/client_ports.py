"""Keeps the client URLs of a member open, held or closed, as its conditions require.

To its clients, a member that does not serve looks like an etcd that has exited (closed) or that is starting (held).
A URL that cannot be reopened is tried again. The member must not exit for that: it reopens its ports just when the
quorum needs its vote.
"""

from __future__ import annotations

import asyncio
import logging
from functools import partial
from typing import TYPE_CHECKING, Final

from raftkv.api.starting import must_wait
from raftkv.errors import StartError
from raftkv.server.conditions import Condition

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from raftkv.api.listeners import Serving
    from raftkv.rpc.http_exchange import HttpHandler
    from raftkv.rpc.service import Routes
    from raftkv.server.conditions import Conditions
    from raftkv.server.lifecycle import Lifecycle

_log = logging.getLogger(__name__)

RETRY_S: Final = 1.0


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
        self._retry: asyncio.TimerHandle | None = None
        conditions.changed.subscribe(lambda _allowed: lifecycle.spawn(self._update()))

    async def serve(self, routes: Routes, handler: HttpHandler) -> None:
        """Serve these from now on, whenever the conditions allow it. Raises StartError, like any part of a start."""
        self._hold = partial(self._server.hold_clients, partial(must_wait, answers_probes=True), routes, handler)
        self._open = partial(self._server.open_clients, routes, handler)
        async with self._changing:
            if self._may_change:
                await self._change()
        await self._update()

    async def stop(self) -> None:
        """Wait for a change in progress, and make no more."""
        async with self._changing:
            self._is_stopped = True

    @property
    def _may_change(self) -> bool:
        return not (self._is_stopped or self._lifecycle.stopped.done())

    async def _update(self) -> None:
        async with self._changing:
            if not self._may_change:
                return
            try:
                await self._change()
                failures = self._server.bind_failures
            except StartError as failure:
                await self._server.close_clients()
                failures = [failure.text]
            if failures and Condition.NOT_LISTENING not in self._conditions:
                _log.error("a client port cannot be reopened, retrying", extra={"kv": {"error": "; ".join(failures)}})
            self._conditions.set(Condition.NOT_LISTENING, bool(failures))
            if failures and self._retry is None:
                self._retry = asyncio.get_running_loop().call_later(RETRY_S, self._on_retry)

    def _on_retry(self) -> None:
        self._retry = None
        self._lifecycle.spawn(self._update())

    async def _change(self) -> None:
        server = self._server
        await server.retry_bind()
        allowed = self._conditions.allowed
        if not allowed.ports:
            await server.close_clients()
        elif not (allowed.clients and server.serves_clients):
            await self._hold()  # which also binds the ports, if they are closed
            if allowed.clients and self._open is not None:
                await self._open()
