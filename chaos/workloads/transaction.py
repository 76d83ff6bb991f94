"""Transactions on several keys of a group: compare some, write some, read all."""

from __future__ import annotations

import asyncio
import json
import random
from collections.abc import Sequence
from pathlib import Path
from typing import ClassVar, Final

from chaos.checkers import transactions
from chaos.checkers.transactions import Cell, State, Txn
from chaos.checkers.verdict import Verdict
from chaos.history import Counts, Op, Outcome, count
from chaos.workloads.base import FINAL_READ_TIMEOUT_S, RETRY_INTERVAL_S, TIMEOUT_S, Workload, World
from raftkv.client import AsyncClient, EtcdError, Key, OutcomeUnknown, RangeResult
from raftkv.client import Op as TxnOp

KEYS: Final = 5
GROUP_CALLS: Final = 200
_READ_LIMIT: Final = 0.3
_BLIND_LIMIT: Final = 0.5


class Transaction(Workload):
    name: ClassVar[str] = "transaction"
    description: ClassVar[str] = "compare, write and read several keys in a transaction, which must be atomic"

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self.txns: Final[list[Txn]] = []
        self._latest: dict[str, State] = {}
        """Group -> what a client saw last. The next comparisons expect it."""

    async def step(self, name: str, member: str, client: AsyncClient, rng: random.Random, count: int) -> bool:
        group = f"{self.prefix}{len(self.txns) // GROUP_CALLS:04d}/"
        roll = rng.random()
        first, second, third = (f"{group}{index}" for index in rng.sample(range(KEYS), 3))
        value = f"{name}.{count}"
        expected: tuple[tuple[str, int], ...] = ()
        writes: tuple[tuple[str, str], ...] = ()
        if roll >= _READ_LIMIT:
            writes = ((first, f"{value}a"), (second, f"{value}b"))
        if roll >= _BLIND_LIMIT:
            seen = {cell.key: cell.revision for cell in self._latest.get(group, ())}
            expected = ((first, seen.get(first, 0)), (third, seen.get(third, 0)))
        return await self._call(client, Txn(0, name, member, group, 0.0, expected, writes))

    async def _call(self, client: AsyncClient, txn: Txn) -> bool:
        txn.number, txn.called_s = len(self.txns), self.world.clock()
        self.txns.append(txn)
        try:
            await self._commit(client, txn)
        except EtcdError as error:
            txn.error = str(error)
            if not isinstance(error, OutcomeUnknown):
                txn.outcome, txn.returned_s = Outcome.FAILED, self.world.clock()
            return False
        txn.outcome, txn.returned_s = Outcome.OK, self.world.clock()
        self._latest[txn.group] = txn.seen
        return True

    async def _commit(self, client: AsyncClient, txn: Txn) -> None:
        """Write if all expected revisions match; then read the whole group."""
        compares = (Key(key).mod_revision == revision for key, revision in txn.expected)
        writes = (TxnOp.put(key, value) for key, value in txn.writes)
        read = TxnOp.range(prefix=txn.group)
        response = await client.txn().when(*compares).then(*writes, read).otherwise(read).commit()
        found = response.results[-1]
        assert isinstance(found, RangeResult)
        txn.revision, txn.took = response.revision, response.succeeded
        txn.seen = tuple(Cell(kv.key.decode(), kv.value.decode("utf-8", "replace"), kv.mod_revision) for kv in found)

    async def finish(self, alive: Sequence[str]) -> None:
        """Reads every group through each of these members."""
        groups = list(dict.fromkeys(txn.group for txn in self.txns))
        for member in alive:
            give_up_s = self.world.fair_clock() + FINAL_READ_TIMEOUT_S
            async with self.world.connect(member, TIMEOUT_S) as client:
                for group in groups:
                    while not await self._call(client, Txn(0, "final", member, group, 0.0)):
                        if self.world.fair_clock() > give_up_s:
                            break
                        await asyncio.sleep(RETRY_INTERVAL_S)

    def ops(self) -> list[Op]:
        return [txn.as_op() for txn in self.txns]

    def counts(self) -> Counts:
        return count(self.txns)

    def verdicts(self, give_up_at: float) -> list[Verdict]:
        return [transactions.check(self.name, self.txns, give_up_at)]

    def write(self, directory: Path) -> None:
        with (directory / f"{self.name}.jsonl").open("w", encoding="utf-8") as file:
            for txn in self.txns:
                file.write(json.dumps(txn.as_dict()) + "\n")
