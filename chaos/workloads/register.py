"""Reads, writes, compares and deletes a few keys, through all members concurrently.

All clients share a small group of keys. After some calls they move to the next group, so that the history of each key
stays small enough for the linearizability check.
"""

from __future__ import annotations

import random
from collections.abc import Sequence
from typing import ClassVar, Final

from chaos.checkers import register
from chaos.checkers.verdict import Verdict
from chaos.history import Kind, Op, Outcome, by_key
from chaos.workloads.base import Workload, World, put_if
from raftkv.client import AsyncClient

GROUP_KEYS: Final = 3
GROUP_CALLS: Final = 300
# Cumulative weights of the four kinds of call.
KINDS: Final = ((Kind.READ, 0.45), (Kind.WRITE, 0.75), (Kind.CAS, 0.95), (Kind.DELETE, 1.0))


class Register(Workload):
    name: ClassVar[str] = "register"
    description: ClassVar[str] = "read, write, compare-and-set, delete on shared keys; checked for linearizability"
    clients_per_member: ClassVar[int] = 2

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._started = 0
        """Started calls of all clients."""
        self._latest: dict[str, int] = {}
        """Key -> the latest mod_revision that a client saw. The next compare-and-set expects it."""

    async def step(self, name: str, member: str, client: AsyncClient, rng: random.Random, count: int) -> bool:
        roll, index = rng.random(), rng.randrange(GROUP_KEYS)
        key = f"{self.prefix}{self._started // GROUP_CALLS:04d}/{index}"
        self._started += 1
        kind = next(kind for kind, limit in KINDS if roll < limit)
        op = await self._call(name, member, client, kind, key, f"{name}.{count}")
        if op.outcome is Outcome.OK:
            wrote = op.took and kind is not Kind.DELETE
            self._latest[key] = op.revision if wrote else 0 if op.took else op.seen_revision
        return op.outcome is Outcome.OK

    async def _call(self, name: str, member: str, client: AsyncClient, kind: Kind, key: str, value: str) -> Op:
        observe = self.history.observe
        if kind is Kind.READ:
            return await observe(client.range(key), name, member, kind, key)
        if kind is Kind.DELETE:
            return await observe(client.delete(key, previous=True), name, member, kind, key)
        if kind is Kind.WRITE:
            return await observe(client.put(key, value), name, member, kind, key, value)
        revision = self._latest.get(key, 0)
        call = put_if(client, key, value, revision)
        return await observe(call, name, member, kind, key, value, expected_revision=revision)

    async def finish(self, alive: Sequence[str]) -> None:
        await self.read_all(by_key(self.history.ops), alive)

    def verdicts(self, give_up_at: float) -> list[Verdict]:
        return [register.check(self.name, self.history.ops, give_up_at)]
