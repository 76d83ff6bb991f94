"""What an operator does after a disaster, as docs/operations/recovery.md says it: then the cluster has the same data
and serves.

It begins when all members have the same data. The power may fail while a tool works.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from raftkv.client import EtcdError
from raftkv.tools.snapshot.rebuild import rebuild
from raftkv.tools.snapshot.restore import restore
from raftkv.tools.snapshot.save import save_offline
from tests.sim.laws import Broken

if TYPE_CHECKING:
    from tests.sim.machine import Machine
    from tests.sim.simulation import Simulation
    from tests.sim.upkeep import Upkeep

AGAIN_S: Final = 0.05
MAX_CALLS: Final = 150
"""A tool makes fewer system calls that change something."""


class Recovery:
    def __init__(self, simulation: Simulation, upkeep: Upkeep) -> None:
        self._simulation = simulation
        self._upkeep = upkeep
        self._rng = simulation.world.rng("recovery")

    async def rebuild(self) -> None:
        """`raftkv rebuild` on one member, from another one that serves."""
        voters = self._simulation.voters()
        source, target = self._rng.sample(voters, 2)
        await self._stop(target)
        if len(voters) > 2:  # else the other one cannot accept writes alone
            await self._write(source)
        config = target.config()
        await self._use(target, lambda: rebuild(config.data_dir, config.wal_dir, source.peer_url))
        target.start()

    async def force_new_cluster(self) -> None:
        """Only one member is left. It goes on alone with all that it has; then new ones join."""
        voters = self._simulation.voters()
        survivor, *lost = self._rng.sample(voters, len(voters))
        before = await self._hash(survivor)
        for each in lost:
            each.leave_for_ever()
        await self._stop(survivor)
        settings = survivor.settings
        survivor.settings = (*settings, "--force-new-cluster")
        survivor.disk.calls_left = self._rng.randint(0, MAX_CALLS)  # it may never get so far
        survivor.start()
        await self._write(survivor)
        written = await self._hash(survivor)
        survivor.disk.calls_left = -1
        await self._stop(survivor)
        survivor.settings = settings
        survivor.start()
        await self._same_hash(survivor, before)
        await self._same_hash(survivor, written)
        for _ in lost:
            await self._upkeep.add_voter()

    async def restore(self) -> None:
        """All members are lost. New ones begin with a snapshot of one of them."""
        old = self._simulation.voters()
        source = self._rng.choice(old)
        before = await self._hash(source)
        for each in old:
            await self._stop(each)
        backup = source.disk.root.parent / "backup.db"
        await self._use(source, lambda: save_offline(source.config().data_dir, None, backup))
        for each in self._simulation.machines.values():  # also those that were removed and have not noticed
            each.leave_for_ever()
        new = self._simulation.add_cluster(len(old))
        for each in new:
            await each.use(partial(restore, each.config(), backup))
            each.start()
        await self._same_hash(new[0], before)
        await self._disarm(new[0])

    # --- steps --------------------------------------------------------------------------------------------------------

    async def _stop(self, machine: Machine) -> None:
        machine.is_on = False
        machine.stop()
        while machine.runs:
            await asyncio.sleep(AGAIN_S)

    async def _use(self, machine: Machine, tool: Callable[[], object]) -> None:
        """Until it succeeds. The first time, the power may fail in the middle."""
        machine.disk.calls_left = self._rng.randint(0, MAX_CALLS)
        while not await machine.use(tool):
            machine.disk.calls_left = -1
        machine.disk.calls_left = -1

    async def _write(self, machine: Machine) -> None:
        client = self._simulation.connect(machine.name, 2.0)
        await _until_answered(lambda: client.put("recovery/written", machine.name))
        await client.close()

    async def _disarm(self, machine: Machine) -> None:
        """The snapshot may have the alarm of a member whose disk was full."""
        client = self._simulation.connect(machine.name, 2.0)
        await _until_answered(client.maintenance.disarm)
        await client.close()

    async def _hash(self, machine: Machine, revision: int = 0) -> tuple[int, int]:
        """Revision, and HashKV at it."""
        client = self._simulation.connect(machine.name, 2.0)
        at = revision or (await _until_answered(lambda: client.range("recovery/none"))).revision
        found = await _until_answered(partial(client.maintenance.hash_kv, at))
        await client.close()
        return at, found.hash

    async def _same_hash(self, machine: Machine, before: tuple[int, int]) -> None:
        after = await self._hash(machine, before[0])
        if after != before:
            raise Broken(f"{machine.name} came back with other data at revision {before[0]}")


async def _until_answered(call: Callable[[], Awaitable[Any]]) -> Any:
    while True:
        try:
            return await call()
        except EtcdError:
            await asyncio.sleep(AGAIN_S)
