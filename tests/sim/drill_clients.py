"""The clients of a drill: one fills the links with large values, and one must keep the lease that it renews in time."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from raftkv.client import EtcdError, NotFound

if TYPE_CHECKING:
    from raftkv.client import AsyncClient
    from tests.sim.simulation import Simulation

TTL_S: Final = 3
TIMEOUT_S: Final = 2.5
"""Longer than a pause of the followers and the round trip of the farthest client."""
RENEW_EVERY_S: Final = 1.0
LAST_MOMENT_S: Final = (0.3, 0.7)
"""How long before its lease expires a client renews it. The request of the farthest client is still in time."""
REVOKED_WITHIN_S: Final = 0.6
MAX_PUTS: Final = 3


class DrillClients:
    """Each method starts a client in the background."""

    def __init__(self, simulation: Simulation) -> None:
        self._simulation = simulation
        self._world = simulation.world
        self._rng = simulation.world.rng("drill clients")

    def put_large_values(self, member: str, size_bytes: int, duration_s: float) -> None:
        self._start(self._put_large_values(member, size_bytes, self._world.now_s + duration_s))

    def renew_regularly(self, member: str, duration_s: float, on_granted: Callable[[], None]) -> None:
        """`on_granted` starts a fault, which may delay writes but not renewals."""
        self._start(self._renew_regularly(member, self._world.now_s + duration_s, on_granted))

    def renew_at_last_moment(self, member: str, on_renewal: Callable[[], None]) -> None:
        """`on_renewal` starts a fault just before the request arrives."""
        self._start(self._renew_at_last_moment(member, on_renewal))

    def _start(self, work: Coroutine[Any, Any, None]) -> None:
        self._simulation.clients.loop.create_task(work).add_done_callback(asyncio.Task.result)

    async def _put_large_values(self, member: str, size_bytes: int, until_s: float) -> None:
        async with self._simulation.connect(member, until_s - self._world.now_s) as client:
            for number in range(MAX_PUTS):
                if self._world.now_s < until_s:
                    with suppress(EtcdError):
                        await client.put(f"large/{number}", self._rng.randbytes(size_bytes))

    async def _renew_regularly(self, member: str, until_s: float, on_granted: Callable[[], None]) -> None:
        async with self._simulation.connect(member, TIMEOUT_S) as client:
            if lease := await self._grant(client):
                self._world.after(0.0, on_granted)
                while self._world.now_s + RENEW_EVERY_S < until_s:
                    await asyncio.gather(self._renew(client, lease, until_s), asyncio.sleep(RENEW_EVERY_S))

    async def _renew_at_last_moment(self, member: str, on_renewal: Callable[[], None]) -> None:
        async with self._simulation.connect(member, TIMEOUT_S) as client:
            renews_s = self._world.now_s + TTL_S - self._rng.uniform(*LAST_MOMENT_S)
            if lease := await self._grant(client):
                await asyncio.sleep(renews_s - self._world.now_s)
                self._world.after(0.0, on_renewal)
                await self._renew(client, lease)
                await asyncio.sleep(min(REVOKED_WITHIN_S, renews_s + TTL_S - LAST_MOMENT_S[1] - self._world.now_s))
                await self._renew(client, lease)  # the leader may have proposed the expiry before it responded

    @staticmethod
    async def _grant(client: AsyncClient) -> int:
        """The id of a new lease, or 0 if the cluster is not ready."""
        try:
            return (await client.leases.grant(TTL_S)).id
        except EtcdError:
            return 0

    async def _renew(self, client: AsyncClient, lease: int, reports_s: float = 0.0) -> None:
        """A failure is reported no earlier than `reports_s`, so that an election that caused it is reported instead."""
        report = partial(self._world.at, reports_s, self._world.violations.append)
        try:
            await client.leases.keep_alive(lease)
        except NotFound:
            report("a lease expired although it was renewed in time")
        except EtcdError as error:
            report(f"a lease could not be renewed although the leader was healthy: {error}")
