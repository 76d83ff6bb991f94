"""The disaster recovery procedures of docs/operations/recovery.md. Afterwards the cluster must serve the same data.

Recovery starts once all members have the same data. The power may fail while a tool runs.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from raftkv.client import EtcdError, KeyValue
from raftkv.tools.snapshot.rebuild import rebuild
from raftkv.tools.snapshot.restore import restore
from raftkv.tools.snapshot.save import save_offline
from tests.sim.invariants import InvariantViolation

if TYPE_CHECKING:
    from tests.sim.machine import Machine
    from tests.sim.operations import Operator
    from tests.sim.simulation import Simulation

RETRY_S: Final = 0.05
MAX_CALLS: Final = 150
"""An upper bound on the modifying system calls of a tool."""
MIN_JUMP: Final = 1_000_000


class Recovery:
    def __init__(self, simulation: Simulation, operator: Operator) -> None:
        self._simulation = simulation
        self._operator = operator
        self._rng = simulation.world.rng("recovery")

    async def rebuild(self) -> None:
        """Run `raftkv rebuild` on one member, with a running peer as the source."""
        voters = self._simulation.voters()
        source, target = self._rng.sample(voters, 2)
        await self._stop(target)
        if len(voters) > 2:  # otherwise the peer has no quorum
            await self._write(source)
        config = target.config()
        await self._run_tool(target, lambda: rebuild(config.data_dir, config.wal_dir, source.peer_url))
        target.start()

    async def force_new_cluster(self) -> None:
        """The only surviving member continues as a single-node cluster, and then new members join."""
        voters = self._simulation.voters()
        survivor, *lost = self._rng.sample(voters, len(voters))
        before = await self._keys(survivor)
        for each in self._simulation.machines.values():  # learners too: the flag is rejected while one runs
            if each is not survivor:
                each.destroy()
        await self._stop(survivor)
        settings = survivor.settings
        survivor.settings = (*settings, "--force-new-cluster")
        survivor.disk.calls_left = self._rng.randint(0, MAX_CALLS)  # it may never make that many calls
        survivor.start()
        await self._write(survivor)
        written = await self._hash(survivor)
        survivor.disk.calls_left = -1
        await self._stop(survivor)
        survivor.settings = settings
        survivor.start()
        await self._has_jumped(survivor, before)
        await self._same_hash(survivor, written)
        for _ in lost:
            await self._operator.add_voter()

    async def restore(self) -> None:
        """All members are lost. New ones are restored from a snapshot of one of them."""
        old = self._simulation.voters()
        source = self._rng.choice(old)
        bump = self._rng.choice((None, None, 0))
        hashed, before = await self._hash(source), await self._keys(source)
        for each in old:
            await self._stop(each)
        backup = source.disk.root.parent / "backup.db"
        await self._run_tool(source, lambda: save_offline(source.config().data_dir, None, backup))
        for each in self._simulation.machines.values():  # also those that were removed and have not noticed
            each.destroy()
        new = self._simulation.add_cluster(len(old))
        for each in new:
            await each.run_tool(partial(restore, each.config(), backup, bump=bump))
            each.start()
        new[0].disk.calls_left = self._rng.randint(0, MAX_CALLS)
        for each in reversed(new):
            await (self._same_hash(each, hashed) if bump == 0 else self._has_jumped(each, before))
        new[0].disk.calls_left = -1
        await self._disarm(new[0])

    # --- steps --------------------------------------------------------------------------------------------------------

    async def _stop(self, machine: Machine) -> None:
        machine.is_on = False
        machine.stop()
        while machine.runs:
            await asyncio.sleep(RETRY_S)

    async def _run_tool(self, machine: Machine, tool: Callable[[], object]) -> None:
        """Run the tool until it succeeds. The power may fail during the first attempt."""
        machine.disk.calls_left = self._rng.randint(0, MAX_CALLS)
        while not await machine.run_tool(tool):
            machine.disk.calls_left = -1
        machine.disk.calls_left = -1

    async def _write(self, machine: Machine) -> None:
        client = self._simulation.connect(machine.name, 2.0)
        await _retry(lambda: client.put("recovery/written", machine.name))
        await client.close()

    async def _disarm(self, machine: Machine) -> None:
        """The snapshot may contain the NOSPACE alarm of a member whose disk was full."""
        client = self._simulation.connect(machine.name, 2.0)
        await _retry(client.maintenance.disarm)
        await client.close()

    async def _hash(self, machine: Machine, revision: int = 0) -> tuple[int, int]:
        """Returns a revision and the HashKV at that revision."""
        client = self._simulation.connect(machine.name, 2.0)
        at = revision or (await _retry(lambda: client.range("recovery/none"))).revision
        found = await _retry(partial(client.maintenance.hash_kv, at))
        await client.close()
        return at, found.hash

    async def _keys(self, machine: Machine) -> tuple[int, list[KeyValue]]:
        """Returns the revision, and the keys that neither a lease nor the recovery changes."""
        client = self._simulation.connect(machine.name, 2.0)
        found = await _retry(lambda: client.range(prefix=""))
        await client.close()
        return found.revision, [each for each in found if not each.lease and not each.key.startswith(b"recovery/")]

    async def _has_jumped(self, machine: Machine, before: tuple[int, list[KeyValue]]) -> None:
        revision, keys = await self._keys(machine)
        if keys != before[1]:
            raise InvariantViolation(f"{machine.name} recovered with other keys than at revision {before[0]}")
        if revision < before[0] + MIN_JUMP:
            raise InvariantViolation(f"{machine.name} serves revision {revision}, which may have been given out before")

    async def _same_hash(self, machine: Machine, before: tuple[int, int]) -> None:
        after = await self._hash(machine, before[0])
        if after != before:
            raise InvariantViolation(f"{machine.name} recovered with different data at revision {before[0]}")


async def _retry(call: Callable[[], Awaitable[Any]]) -> Any:
    while True:
        try:
            return await call()
        except EtcdError:
            await asyncio.sleep(RETRY_S)
