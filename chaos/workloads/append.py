"""Appends unique elements to lists with compare-and-set, through all members concurrently.

A client reads the list, and writes it with one more element if it has not changed. If the outcome is unknown, the
client never tries the same element again.
"""

from __future__ import annotations

import random
from collections.abc import Sequence
from typing import ClassVar, Final

from chaos.checkers import appends, register
from chaos.checkers.verdict import Verdict
from chaos.history import Kind, Outcome, by_key
from chaos.workloads.base import Workload, World, put_if
from raftkv.client import AsyncClient

LIST_APPENDS: Final = 60
"""Acknowledged appends in one list, so that values stay small."""


class Append(Workload):
    name: ClassVar[str] = "append"
    description: ClassVar[str] = "grow lists by compare-and-set; every acknowledged element must be present at the end"

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._appended = 0
        """Acknowledged appends of all clients."""

    async def step(self, name: str, member: str, client: AsyncClient, rng: random.Random, count: int) -> bool:
        key = f"{self.prefix}{self._appended // LIST_APPENDS:04d}"
        observe = self.history.observe
        read = await observe(client.range(key), name, member, Kind.READ, key)
        if read.outcome is not Outcome.OK:
            return False
        value = appends.appended(read.seen, f"{name}.{count}")
        call = put_if(client, key, value, read.seen_revision)
        op = await observe(call, name, member, Kind.CAS, key, value, read.seen, read.seen_revision)
        self._appended += op.took
        return op.outcome is Outcome.OK

    async def finish(self, alive: Sequence[str]) -> None:
        await self.read_all(by_key(self.history.ops), alive)

    def verdicts(self, give_up_at: float) -> list[Verdict]:
        ops = self.history.ops
        return [appends.check(self.name, ops), register.check(self.name, ops, give_up_at)]
