"""The clients of one cluster during one fault. They use only etcd's API, and do not know their subject."""

from __future__ import annotations

import asyncio
import itertools
import os
from collections import Counter
from collections.abc import Awaitable, Sequence
from contextlib import suppress
from functools import partial
from time import monotonic
from typing import Final

from chaos.compare.results import CALL_INTERVAL_S, Measurement, time_without_writes
from chaos.harness.admin import Admin
from raftkv.client import AsyncClient, EtcdError

LEASE_TTL_S: Final = 5
"""Shorter than a fault, so a lease survives only if it is renewed meanwhile."""
RENEW_INTERVAL_S: Final = 1.0
LARGE_BYTES: Final = 1_000_000
SETTLE_TIMEOUT_S: Final = 15.0
"""For the calls before and after a fault, and for the watches to catch up."""


class Load:
    """Call `start` and `finish`, and in any case `close`.

    There is a client for each member. It starts there, and moves on to the next member after a failure. Each holds a
    lease and a watch. Calls start on a timer, so an outage does not reduce their number.
    """

    def __init__(self, clients: Sequence[AsyncClient], prefix: str) -> None:
        """`clients`: that of the leader first."""
        self._clients = clients
        self._admin = Admin(clients[0], monotonic)
        self._prefix = prefix
        self._acknowledged: dict[int, float] = {}
        """The revision of each small put, and when its response arrived."""
        self._watched: list[list[int]] = [[] for _ in clients]
        """The revisions that each watch has delivered."""
        self._errors: Counter[str] = Counter()
        self._calls: list[asyncio.Task[None]] = []
        self._timers: list[asyncio.Task[None]] = []
        self._watches: list[asyncio.Task[None]] = []

    async def start(self) -> None:
        """Raises GaveUpError."""
        revision = await self._admin.revision(SETTLE_TIMEOUT_S)
        for number, client in enumerate(self._clients):
            await self._admin.until_done(partial(self._hold_lease, client, number), SETTLE_TIMEOUT_S)
            self._watches.append(asyncio.create_task(self._watch(client, revision + 1, self._watched[number])))
        self._timers.append(asyncio.create_task(self._put_and_read()))

    def put_large(self) -> None:
        """Starts a put on the leader. Its value is random, because raftkv would compress any other."""
        self._call(self._clients[0].put("large", os.urandom(LARGE_BYTES)))

    async def finish(self, start_s: float, end_s: float, elections: int) -> Measurement:
        """Stops making calls, and waits for those in flight and for the watches. Raises GaveUpError."""
        count_leases = partial(self._clients[0].count, prefix=f"{self._prefix}leases/")
        lost_leases = len(self._clients) - (await self._admin.until_done(count_leases, SETTLE_TIMEOUT_S) or 0)
        for timer in self._timers:
            timer.cancel()
        await asyncio.gather(*self._calls)
        give_up_s = monotonic() + SETTLE_TIMEOUT_S
        while self._lost_watches() > sum(watch.done() for watch in self._watches) and monotonic() < give_up_s:
            await asyncio.sleep(CALL_INTERVAL_S)
        without_writes_s = time_without_writes(self._acknowledged.values(), start_s, end_s)
        failed = self._errors.total()
        return Measurement(without_writes_s, elections, failed, lost_leases, self._lost_watches(), dict(self._errors))

    async def close(self) -> None:
        tasks = [*self._timers, *self._calls, *self._watches]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        for client in self._clients:
            await client.close()

    def _lost_watches(self) -> int:
        """Those that have ended, lack an acknowledged put, or have repeated or reordered one."""
        return sum(
            watch.done() or seen != sorted({*seen, *self._acknowledged})
            for watch, seen in zip(self._watches, self._watched, strict=True)
        )

    def _call(self, call: Awaitable[object]) -> None:
        async def count_error() -> None:
            try:
                await call
            except EtcdError as error:
                self._errors[error.text] += 1

        self._calls.append(asyncio.create_task(count_error()))

    async def _put_and_read(self) -> None:
        for client in itertools.cycle(self._clients):
            self._call(self._put(client))
            self._call(client.get(f"{self._prefix}key"))
            await asyncio.sleep(CALL_INTERVAL_S)

    async def _put(self, client: AsyncClient) -> None:
        revision = (await client.put(f"{self._prefix}key", "value")).revision
        self._acknowledged[revision] = monotonic()

    async def _hold_lease(self, client: AsyncClient, number: int) -> None:
        lease = await client.leases.grant(LEASE_TTL_S)
        await client.put(f"{self._prefix}leases/{number}", "", lease=lease.id)
        self._timers.append(asyncio.create_task(self._renew(client, lease.id)))

    async def _renew(self, client: AsyncClient, lease_id: int) -> None:
        while True:
            self._call(client.leases.keep_alive(lease_id))
            await asyncio.sleep(RENEW_INTERVAL_S)

    async def _watch(self, client: AsyncClient, revision: int, seen: list[int]) -> None:
        with suppress(EtcdError):
            async with client.watch(f"{self._prefix}key", revision=revision) as events:
                async for event in events:
                    seen.append(event.revision)  # noqa: PERF401 (it is read while the watch runs)
