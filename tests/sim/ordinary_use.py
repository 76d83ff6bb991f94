"""The law that in ordinary use no safeguard acts.

Clients do what programs commonly do, while a member's network fails now and then for less than two seconds. No call may
fail or be rejected, no write be held back, no connection be dropped, and no member restart, as it would for a repair.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Final

from raftkv.client import AsyncClient, EtcdError, Key, Op
from raftkv.observability.limit_hits import HITS
from raftkv.server.transport.bulk import BulkConnection
from raftkv.server.transport.link import Link
from tests.sim.invariants import InvariantViolation

if TYPE_CHECKING:
    from tests.sim.machine import Machine
    from tests.sim.simulation import Simulation

TIMEOUT_S: Final = 10.0
TTL_S: Final = 10
THINK_S: Final = (0.05, 0.8)
LARGE_BYTES: Final = (1_000_000, 300_000, 70_000)


class OrdinaryUse:
    def __init__(self, simulation: Simulation) -> None:
        self._simulation = simulation
        self._rng = simulation.world.rng("ordinary use")
        self._large = list(LARGE_BYTES)
        self._watched_to = 0

    async def play(self) -> None:
        """Raises InvariantViolation."""
        machines, rejections = self._simulation.voters(), dict(HITS.counts)
        nodes = {each: each.node for each in machines}
        links = [each for each in self._simulation.network.connections if each.carries(Link | BulkConnection)]
        assert len(links) == 2 * len(machines) * (len(machines) - 1), "not all links are up"
        uses = (self._read_then_watch, self._lock, self._lock, self._lease, self._put_large, self._watch_slowly)
        await asyncio.gather(
            *(self._repeat(self._update_pod, each) for each in machines),
            *(self._repeat(use, self._rng.choice(machines)) for use in uses),
        )
        acts = [f"{each.client.name} dropped a connection to {each.server.name}" for each in links if not each.is_open]
        acts += [f"the limit {each.label} rejected a call" for each, n in rejections.items() if HITS.counts[each] > n]
        for machine, node in nodes.items():
            if node is None or machine.node is not node:
                acts.append(f"{machine.name} restarted")
            elif node.scheduler.held_s:
                acts.append(f"{machine.name} held back writes")
        if acts:
            raise InvariantViolation(f"in ordinary use, {'; '.join(acts)}")

    async def _repeat(self, use: Callable[[AsyncClient], Awaitable[None]], machine: Machine) -> None:
        """Like etcd's Go client by default, it waits while its member has no leader."""
        async with AsyncClient(machine.client_address, timeout=TIMEOUT_S, require_leader=False) as client:
            while self._simulation.world.now_s - self._simulation.began_s < self._simulation.scenario.until_s:
                try:
                    await use(client)
                except EtcdError as error:
                    raise InvariantViolation(f"in ordinary use, {machine.name} failed a call: {error}") from error
                await self._think()

    async def _think(self) -> None:
        await asyncio.sleep(self._rng.uniform(*THINK_S))

    async def _update_pod(self, client: AsyncClient) -> None:
        key = f"/registry/pods/{self._rng.randrange(8)}"
        pod = await client.get(key)
        change = Op.delete(key) if self._rng.random() < 0.1 else Op.put(key, self._rng.randbytes(2000))
        is_unchanged = Key(key).mod_revision == (pod.mod_revision if pod else 0)
        await client.txn().when(is_unchanged).then(change).otherwise(Op.get(key)).commit()

    async def _read_then_watch(self, client: AsyncClient) -> None:
        """From the key's own revision, which is in the past by then."""
        setting = await client.get("setting")
        async with client.watch("setting", revision=setting.mod_revision + 1 if setting else 1) as events:
            await client.put("setting", "new")
            assert await events.next(TIMEOUT_S)

    async def _watch_slowly(self, client: AsyncClient) -> None:
        """Lists the pods, and handles only one revision, so it falls ever further behind."""
        await client.range(prefix="/registry/")
        async with client.watch(prefix="/registry/", revision=self._watched_to + 1, previous=True) as events:
            await events.next(THINK_S[1])
            await self._think()
            self._watched_to += 1

    async def _lock(self, client: AsyncClient) -> None:
        async with client.lock("lock", ttl=TTL_S) as lock:
            assert (await client.txn().when(lock.guard).then(Op.put("guarded", "")).commit()).succeeded

    async def _lease(self, client: AsyncClient) -> None:
        lease = await client.leases.grant(TTL_S)
        await client.put("service", "up", lease=lease.id)
        await self._think()
        await client.leases.keep_alive(lease.id)
        await client.leases.revoke(lease.id)

    async def _put_large(self, client: AsyncClient) -> None:
        if self._large:
            value = self._rng.randbytes(self._large.pop(self._rng.randrange(len(self._large))))
            await client.put("large", value)
            assert (await client.get("large")).value == value
            await asyncio.sleep(self._rng.uniform(0, 3))
