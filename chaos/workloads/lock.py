"""Clients that compete for a lock, and write as its owner.

Some release it, some let its lease expire, and some keep writing long after they have lost it.
"""

from __future__ import annotations

import asyncio
import json
import random
from collections.abc import Sequence
from pathlib import Path
from typing import ClassVar, Final

from chaos.checkers import locks
from chaos.checkers.locks import Hold
from chaos.checkers.verdict import Verdict
from chaos.history import Counts
from chaos.workloads.base import Workload, World
from raftkv.client import AsyncClient, EtcdError, Key, LeaseLost, NotFound, Op, OutcomeUnknown
from raftkv.pb import lock_pb2

LOCKS: Final = 2
TTL_S: Final = 6
"""Longer than any pause of a leader: see `chaos.workloads.lease`."""
WAIT_S: Final = 8.0
"""How long a client waits for the lock."""
WRITES: Final = (3, 12)
ABANDONED: Final = 0.15
"""Fraction of the owners that let the lease expire."""
BETWEEN_S: Final = (0.02, 0.25)


class Lock(Workload):
    name: ClassVar[str] = "lock"
    description: ClassVar[str] = "lock owners write with a fencing token: one owner at a time, no stale writes"

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._holds: list[Hold] = []
        self._counts = {"ok": 0, "failed": 0, "unknown": 0}

    async def step(self, name: str, member: str, client: AsyncClient, rng: random.Random, count: int) -> bool:
        lock = f"{self.prefix}{rng.randrange(LOCKS)}"
        try:
            asked_s = self.world.clock()
            lease = (await client.leases.grant(TTL_S)).id
        except EtcdError as error:
            self._count(error)
            return False
        hold = None
        try:
            hold, key = await self._acquire(name, member, client, lock, lease, asked_s)
            await self._use(client, rng, hold, key, lease)
        except EtcdError as error:
            self._count(error)
        if hold is not None:
            if rng.random() < ABANDONED:
                return True
            hold.released_s = min(hold.released_s, self.world.clock())
        return await self._revoke(client, lease)

    async def _acquire(
        self, name: str, member: str, client: AsyncClient, lock: str, lease: int, requested_s: float
    ) -> tuple[Hold, bytes]:
        """Uses the server's Lock service. Raises EtcdError."""
        request = lock_pb2.LockRequest(name=lock.encode(), lease=lease)
        locked = await client.with_timeout(WAIT_S).call("v3lockpb.Lock/Lock", request, lock_pb2.LockResponse)
        acquired_s = self.world.clock()
        lock_key = await client.get(locked.key, revision=locked.header.revision)
        fence = 0 if lock_key is None else lock_key.create_revision
        promised_s = requested_s + TTL_S
        hold = Hold(lock, name, member, fence, acquired_s, locked.header.revision, promised_s)
        self._holds.append(hold)
        if lock_key is None:
            raise LeaseLost("the client was told that it owns the lock, but its key was gone")
        self._count(None)
        return hold, locked.key

    async def _use(self, client: AsyncClient, rng: random.Random, hold: Hold, key: bytes, lease: int) -> None:
        """Writes as the owner, then releases the lock, or keeps it until its lease expires. Raises EtcdError."""
        is_owner = Key(key).create_revision == hold.fence
        renews = rng.random() < 0.7
        for number in range(rng.randint(*WRITES)):
            await asyncio.sleep(rng.uniform(*BETWEEN_S))
            if renews and number % 3 == 2:
                await self._renew(client, hold, lease)
            write = Op.put(f"{hold.lock}-guarded", f"{hold.client} {hold.fence} {number}")
            response = await client.txn().when(is_owner).then(write).commit()
            self._count(None)
            if not response.succeeded:
                hold.late += 1
                hold.lost_s = self.world.clock()
                return
            hold.writes.append(response.revision)
        if rng.random() < 0.5:
            hold.released_s = self.world.clock()
            await client.call("v3lockpb.Lock/Unlock", lock_pb2.UnlockRequest(key=key), lock_pb2.UnlockResponse)

    async def _renew(self, client: AsyncClient, hold: Hold, lease: int) -> None:
        """Raises EtcdError."""
        asked_s = self.world.clock()
        try:
            await client.leases.keep_alive(lease)
        except NotFound:
            return  # the client continues as if it still had the lock
        hold.promised_s = max(hold.promised_s, asked_s + TTL_S)

    async def _revoke(self, client: AsyncClient, lease: int) -> bool:
        """Revoking the lease also removes the client from the lock's queue."""
        try:
            await client.leases.revoke(lease)
        except EtcdError:
            return False
        return True

    def _count(self, error: EtcdError | None) -> None:
        self._counts["ok" if error is None else "unknown" if isinstance(error, OutcomeUnknown) else "failed"] += 1

    async def finish(self, alive: Sequence[str]) -> None:
        pass

    def counts(self) -> Counts:
        return Counts(**self._counts)

    def verdicts(self, give_up_at: float) -> list[Verdict]:
        return [locks.check(self.name, self._holds)]

    def write(self, directory: Path) -> None:
        with (directory / f"{self.name}.jsonl").open("w", encoding="utf-8") as file:
            for hold in self._holds:
                file.write(json.dumps(hold.as_dict()) + "\n")
