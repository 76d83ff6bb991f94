"""Keys under leases that clients renew for a while.

A client grants a lease, writes a key under it, renews it a few times while it reads the key through another member, and
then lets it expire. No key may disappear before its lease expires, whatever happens to the leader. At the end all must
be gone.
"""

from __future__ import annotations

import asyncio
import json
import math
import random
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import ClassVar, Final

from chaos.checkers import leases
from chaos.checkers.leases import LeaseRecord
from chaos.checkers.verdict import Verdict
from chaos.history import Kind, Outcome
from chaos.workloads.base import RETRY_INTERVAL_S, TIMEOUT_S, Workload, World
from raftkv.client import AsyncClient, EtcdError, NotFound

RENEWALS: Final = (5, 11)
BETWEEN_S: Final = (0.3, 1.4)
EXPIRY_TIMEOUT_S: Final = 30.0
"""How long to wait for all leases to expire. Each new leader may reset their TTL."""
SLACK_S: Final = 4.0
"""How much longer than its TTL a lease may last under one leader: the time to notice that it has expired, to revoke it,
and to observe that."""
LATE_SHARE: Final = (0.45, 0.95)
"""The share of the TTL after which a late holder renews. The first checkpoint is due at half."""
TERM_SHARE: Final = 0.85
"""The share of the TTL for which each member leads at the end: too short for a whole TTL, but long enough for half."""
_NO_LEASE: Final = "requested lease not found"


class Lease(Workload):
    name: ClassVar[str] = "lease"
    description: ClassVar[str] = "keys under leases: none expires early, all expire eventually"
    clients_per_member: ClassVar[int] = 2
    ttl_s: ClassVar[int] = 8
    """Longer than any pause of a leader: see ShortLease."""

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._records: list[LeaseRecord] = []
        self._readers: dict[str, AsyncClient] = {}
        self._left: list[str] = []
        """Keys that still exist when all should be gone."""
        self._stable_since_s = math.inf
        self._slack_s = SLACK_S

    async def run(self) -> None:
        self._readers = {member: self.world.connect(member, TIMEOUT_S) for member in self.world.slots}
        try:
            await super().run()
        finally:
            for client in self._readers.values():
                await client.close()

    async def step(self, name: str, member: str, client: AsyncClient, rng: random.Random, count: int) -> bool:
        key = f"{self.prefix}{name}.{count}"
        record = LeaseRecord(key, member)
        try:
            asked_s = self.world.clock()
            lease = await client.leases.grant(self.ttl_s)
            record.renewals.append((asked_s, self.world.clock(), self.ttl_s))
        except EtcdError:
            return False
        put = await self.history.observe(
            client.put(key, "here", lease=lease), name, member, Kind.WRITE, key, f"{name}.{count}"
        )
        if put.outcome is not Outcome.OK:
            if _NO_LEASE in put.error:
                record.renewals.append((put.called_s, put.returned_s, 0))
                self._records.append(record)
            return False
        record.put_s = put.returned_s
        self._records.append(record)
        await self._hold(name, client, rng, lease.id, record)
        return True

    async def _hold(self, name: str, client: AsyncClient, rng: random.Random, lease: int, record: LeaseRecord) -> None:
        """Renews the lease for a while, and reads its key."""
        for _ in range(rng.randint(*RENEWALS)):
            reader = rng.choice(self.world.members())
            await asyncio.sleep(rng.uniform(*BETWEEN_S))
            if self.world.stopping.is_set() or not await self._renew(client, lease, record):
                break
            await self._read_key(reader, name, record)
        # The lease is no longer renewed, but the key must still exist for a while.
        await asyncio.sleep(rng.uniform(*BETWEEN_S))
        await self._read_key(rng.choice(self.world.members()), name, record)

    async def _renew(self, client: AsyncClient, lease: int, record: LeaseRecord) -> bool:
        record.asked_s = asked_s = self.world.clock()
        try:
            ttl_s = await client.leases.keep_alive(lease)
        except NotFound:
            ttl_s = 0
        except EtcdError:
            record.asked_s = self.world.clock()  # the client may have retried it until now
            return True  # nothing is guaranteed
        record.renewals.append((asked_s, self.world.clock(), ttl_s))
        return ttl_s > 0

    async def _read_key(self, member: str, name: str, record: LeaseRecord) -> None:
        op = await self.history.observe(self._readers[member].range(record.key), name, member, Kind.READ, record.key)
        if op.outcome is Outcome.OK:
            record.reads.append((op.called_s, op.returned_s, op.seen is not None, member))

    async def finish(self, alive: Sequence[str]) -> None:
        """Polls until all keys have expired. Their TTL counts from now, or from the last leader change."""
        records = {record.key: record for record in self._records}
        self._stable_since_s = started_s = self.world.clock()
        fair_s = self.world.fair_clock()
        term = 0
        async with self.world.connect(alive[0], TIMEOUT_S) as client:
            while True:
                called_s = self.world.clock()
                try:
                    found = await client.range(prefix=self.prefix)
                    existing = [kv.key.decode() for kv in found]
                    if found.header.raft_term != term:
                        term, self._stable_since_s = found.header.raft_term, self.world.clock()
                    for key in list(records):
                        exists = key in existing
                        records[key].reads.append((called_s, self.world.clock(), exists, alive[0]))
                        if not exists:
                            del records[key]
                    self._left = existing
                except EtcdError as error:
                    self._left = [f"unknown, because the list could not be read: {error}"]
                waited_s = self.world.fair_clock() - fair_s
                self._slack_s = SLACK_S + (self.world.clock() - started_s) - waited_s
                if not self._left or waited_s > EXPIRY_TIMEOUT_S:
                    return
                await asyncio.sleep(RETRY_INTERVAL_S)

    def verdicts(self, give_up_at: float) -> list[Verdict]:
        return [leases.check(self.name, self._records, self._left, self._stable_since_s, self._slack_s)]

    def write(self, directory: Path) -> None:
        super().write(directory)
        with (directory / f"{self.name}-lives.jsonl").open("w", encoding="utf-8") as file:
            for record in self._records:
                file.write(json.dumps(record.as_dict()) + "\n")


class ShortLease(Lease):
    """The same with a TTL shorter than a pause, so that leases expire from the view of a paused leader.

    Clients renew them through its successor, so the old leader must not revoke them when it resumes. The real etcd
    sometimes does (seen in 3.5.1 and 3.6.14), so this workload runs only on request.
    """

    name: ClassVar[str] = "short-lease"
    description: ClassVar[str] = "as lease, with a TTL shorter than a pause; not a default, because etcd fails it"
    by_default: ClassVar[bool] = False
    ttl_s: ClassVar[int] = 3


class LateLease(Lease):
    """Tests the feature gate LeaseCheckpoint. Holders renew so late that the leader has saved the remaining time, and
    must still get the whole TTL. At the end no leader stays for a TTL, and the leases must still expire."""

    name: ClassVar[str] = "late-lease"
    description: ClassVar[str] = "as lease, with late renewals and ever new leaders; not a default, etcd fails it"
    by_default: ClassVar[bool] = False
    clients_per_member: ClassVar[int] = 4
    ttl_s: ClassVar[int] = 12

    async def _hold(self, name: str, client: AsyncClient, rng: random.Random, lease: int, record: LeaseRecord) -> None:
        for _ in range(rng.randint(1, 2)):
            await self._read_for(self.ttl_s * rng.uniform(*LATE_SHARE), name, rng, record)
            if not await self._renew(client, lease, record):
                return
        await self._read_for(self.ttl_s, name, rng, record)

    async def _read_for(self, duration_s: float, name: str, rng: random.Random, record: LeaseRecord) -> None:
        until_s = self.world.clock() + duration_s
        while self.world.clock() < until_s and not self.world.stopping.is_set():
            await self._read_key(rng.choice(self.world.members()), name, record)
            await asyncio.sleep(min(rng.uniform(*BETWEEN_S), until_s - self.world.clock()))

    async def finish(self, alive: Sequence[str]) -> None:
        async with asyncio.TaskGroup() as tasks:
            changing = tasks.create_task(self._change_leaders(alive))
            await super().finish(alive)
            changing.cancel()

    async def _change_leaders(self, alive: Sequence[str]) -> None:
        while True:
            with suppress(EtcdError):
                await self._move_leader(alive)
            until_s = self.world.fair_clock() + TERM_SHARE * self.ttl_s
            while (left_s := until_s - self.world.fair_clock()) > 0:
                await asyncio.sleep(max(left_s, RETRY_INTERVAL_S))

    async def _move_leader(self, alive: Sequence[str]) -> None:
        names: dict[int, str] = {}
        for member in alive:
            async with self.world.connect(member, TIMEOUT_S) as client:
                status = await client.maintenance.status()
            names[status.header.member_id] = member
        leader = names.pop(status.leader, None)
        if leader is not None and names:
            async with self.world.connect(leader, TIMEOUT_S) as client:
                await client.maintenance.move_leader(min(names))
