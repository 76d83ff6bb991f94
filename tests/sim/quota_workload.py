"""A workload that writes under nested prefixes while their quotas are set, changed and removed.

`invariants` recounts the usage on every member. This checks what clients see: one quota is set before the first write
and never changes, so no read may find more than it allows.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Final

from raftkv.client import EtcdError, Op
from raftkv.client._methods import QUOTA_REMOVE, QUOTA_SET
from raftkv.pb import quota_pb2

if TYPE_CHECKING:
    from raftkv.client import AsyncClient
    from tests.sim.simulation import Simulation

FIXED: Final = quota_pb2.QuotaSetRequest(prefix=b"tenant/a/", max_bytes=6000, max_keys=5)
CHANGING: Final = (b"tenant/", b"tenant/a/1", b"tenant/b/")
KEYS: Final = tuple(b"tenant/%s/%02d" % (name, number) for name in (b"a", b"b") for number in range(20))
VALUE_BYTES: Final = (0, 10, 10, 100, 2500)
"""The largest values are compressed."""
TTL_S: Final = 3
TIMEOUT_S: Final = 2.0


class QuotaWorkload:
    def __init__(self, simulation: Simulation, stopped: Callable[[], bool], on_rejected: Callable[[], None]) -> None:
        """`on_rejected` is called when a quota has rejected a write."""
        self._simulation = simulation
        self._stopped = stopped
        self._on_rejected = on_rejected
        self._rng = simulation.world.rng("quotas")
        self._has_fixed_quota = False
        self._lease = 0

    async def run(self) -> None:
        await asyncio.gather(
            self._repeat(self._change_quota, 0.4), self._repeat(self._write, 0.15), self._repeat(self._read, 0.5)
        )

    async def _repeat(self, step: Callable[[AsyncClient], Awaitable[None]], longest_pause_s: float) -> None:
        """Run `step` repeatedly, each time on a random member."""
        while not self._stopped():
            await asyncio.sleep(self._rng.uniform(0.02, longest_pause_s))
            async with self._simulation.connect(self._rng.choice(self._simulation.members()), TIMEOUT_S) as client:
                try:
                    await step(client)
                except EtcdError as failure:
                    if "quota exceeded" in failure.text:
                        self._on_rejected()

    async def _change_quota(self, client: AsyncClient) -> None:
        rng = self._rng
        if not self._has_fixed_quota:
            await client.call(QUOTA_SET.name, FIXED, QUOTA_SET.response)
            self._has_fixed_quota = True
        elif rng.random() < 0.3:
            removal = quota_pb2.QuotaRemoveRequest(prefix=rng.choice(CHANGING))
            await client.call(QUOTA_REMOVE.name, removal, QUOTA_REMOVE.response)
        else:
            request = quota_pb2.QuotaSetRequest(
                prefix=rng.choice(CHANGING), max_bytes=rng.choice((0, 3000, 20_000)), max_keys=rng.randint(3, 30)
            )
            await client.call(QUOTA_SET.name, request, QUOTA_SET.response)

    async def _write(self, client: AsyncClient) -> None:
        if not self._has_fixed_quota:
            return
        rng, roll = self._rng, self._rng.random()
        keys = sorted(rng.sample(KEYS, 6))
        if roll < 0.1:
            await client.delete(start=keys[0], end=keys[2])
        elif roll < 0.2:
            lease, self._lease = self._lease, 0
            if lease:
                await client.leases.revoke(lease)
        elif roll < 0.5:
            await client.put(rng.choice(keys), bytes(rng.choice(VALUE_BYTES)))
        else:
            lease, self._lease = self._lease or (await client.leases.grant(TTL_S)).id, 0
            rng.shuffle(keys)
            puts = (Op.put(key, bytes(rng.choice(VALUE_BYTES)), lease=rng.choice((0, lease))) for key in keys[1:])
            await client.txn().then(Op.delete(keys[0]), *puts).commit()
            self._lease = lease

    async def _read(self, client: AsyncClient) -> None:
        found = await client.range(prefix=FIXED.prefix, serializable=True)
        simulation = self._simulation
        if simulation.invariants.enabled and len(found) > FIXED.max_keys:  # updates may exceed the byte limit
            simulation.world.violations.append(f"quota workload: a read found {len(found)} keys")
