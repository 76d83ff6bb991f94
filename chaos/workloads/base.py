"""The base of all workloads: their clients, their history, and the reads at the end.

The keys of a workload start with its name. A workload knows endpoints, but neither processes nor faults, so that it
cannot adapt to them.
"""

from __future__ import annotations

import asyncio
import random
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Mapping, Sequence
from pathlib import Path
from typing import ClassVar, Final, NamedTuple

from chaos.checkers.verdict import Verdict
from chaos.harness.admin import Admin
from chaos.history import Counts, History, Kind, Op, Outcome, write_jsonl
from raftkv.client import AsyncClient, Key, TxnResult
from raftkv.client import Op as TxnOp

TIMEOUT_S: Final = 2.0
"""The timeout of most calls: about the duration of an election."""
THINK_S: Final = (0.010, 0.050)
"""Pause of a client between two calls, so that the machine is not overloaded."""
MAX_THINK_TIME_S: Final = 0.5
CLIENT_TIMEOUT_S: Final = (0.7, 2.2)
"""Timeout of calls. Every client has a different one, so that calls start at all times during a fault. Some then reach
a member that was paused or partitioned, before it learns what it has missed."""
RETRY_INTERVAL_S: Final = 0.15
"""Pause after a failed call, because a member that is down refuses connections within microseconds."""
FINAL_READ_TIMEOUT_S: Final = 10.0
"""How long to retry a final read through one member. The cluster is known to work by then."""
FINAL_READERS: Final = 8
"""Number of parallel final reads."""


Connect = Callable[[str, float], AsyncClient]
"""Creates a client for this member only, with this timeout for its calls. The caller must close it."""


class Visitor(NamedTuple):
    """A user whose permissions change: a factory for that user's clients, and the administrator who changes them."""

    connect: Connect
    admin: Admin


class World(NamedTuple):
    """The environment of a workload."""

    slots: Sequence[str]
    """The names of all current and potential members."""
    members: Callable[[], Sequence[str]]
    """The names of the current members."""
    connect: Connect
    seed: int | str
    clock: Callable[[], float]
    """Seconds since the start of the run."""
    fair_clock: Callable[[], float]
    """The clock for deadlines. It runs slower while members are starved of CPU."""
    stopping: asyncio.Event
    """Set when clients must stop."""
    root: str = ""
    """Follows the workload's name in all keys, to separate them from leftovers of an earlier round."""
    since: int = 0
    """The revision before the first one of this round."""
    visitor: Visitor | None = None
    """None if authentication is disabled."""
    max_clients: int | None = None
    """Only this many slots get clients. None: all."""
    prefix: str = ""
    """Precedes all keys, in a cluster that has other users."""
    slowdown: float = 1.0
    """Multiplies the pauses between calls."""

    def rng(self, client: str) -> random.Random:
        """The random numbers of one client. Its calls depend only on the seed and its name."""
        return random.Random(f"{self.seed}/{client}")


async def put_if(client: AsyncClient, key: str, value: str, mod_revision: int) -> TxnResult:
    """Write if the key was last changed at this revision (0: if it does not exist), else read it."""
    found = Key(key).mod_revision == mod_revision
    return await client.txn().when(found).then(TxnOp.put(key, value)).otherwise(TxnOp.range(key)).commit()


class Workload(ABC):
    """Order of calls: `run` until the world stops, `finish` after healing, then `verdicts`."""

    name: ClassVar[str]
    description: ClassVar[str]
    """A line for the help text."""
    by_default: ClassVar[bool] = True
    """Part of a run without --workloads."""
    clients_per_member: ClassVar[int] = 1

    def __init__(self, world: World) -> None:
        self.world: Final = world
        self.prefix: Final = f"{world.prefix}{self.name}/{world.root}"
        """The prefix of all keys."""
        self.history: Final = History(self.name, world.clock)

    async def run(self) -> None:
        """Runs all clients until the world stops and the last calls have ended."""
        async with asyncio.TaskGroup() as clients:
            for member in self.world.slots[: self.world.max_clients]:
                for number in range(self.clients_per_member):
                    clients.create_task(self._client(f"{self.name}-{member}-{number}", member))

    async def _client(self, name: str, member: str) -> None:
        rng = self.world.rng(name)
        async with self.world.connect(member, rng.uniform(*CLIENT_TIMEOUT_S)) as client:
            count = 0
            while not self.world.stopping.is_set():
                if member not in self.world.members():
                    await asyncio.sleep(RETRY_INTERVAL_S)
                    continue
                count += 1
                started_s = self.world.clock()
                succeeded = await self.step(name, member, client, rng, count)
                # Spend at most half of the time in calls, to leave the members some CPU on a slow machine.
                took_s = min(self.world.clock() - started_s, MAX_THINK_TIME_S)
                slowdown = self.world.slowdown
                await asyncio.sleep(rng.uniform(*THINK_S) * slowdown + took_s if succeeded else RETRY_INTERVAL_S)

    @abstractmethod
    async def step(self, name: str, member: str, client: AsyncClient, rng: random.Random, count: int) -> bool:
        """One step of a client of this member. `count` starts at 1. Returns False if it failed."""

    @abstractmethod
    async def finish(self, alive: Sequence[str]) -> None:
        """Reads the final state through these members. There is at least one."""

    @abstractmethod
    def verdicts(self, give_up_at: float) -> list[Verdict]:
        """`give_up_at` is a time of time.monotonic."""

    def needed(self) -> int:
        """The oldest revision that still has to be read. Older ones may be compacted."""
        return 1 << 62

    def ops(self) -> list[Op]:
        """The calls whose revisions can be compared with those of other workloads."""
        return self.history.ops

    def counts(self) -> Counts:
        return self.history.counts()

    def write(self, directory: Path) -> None:
        """Writes all records to files."""
        write_jsonl(directory / f"{self.name}.jsonl", self.history.ops)

    async def read_all(self, keys: Iterable[str], alive: Sequence[str]) -> None:
        """A linearizable read of each key through each of these members, into the history."""
        wanted = [(member, key) for key in keys for member in alive]
        clients = {member: self.world.connect(member, TIMEOUT_S) for member in alive}
        try:
            async with asyncio.TaskGroup() as readers:
                for first in range(FINAL_READERS):
                    readers.create_task(self._read_some(clients, wanted[first::FINAL_READERS]))
        finally:
            for client in clients.values():
                await client.close()

    async def _read_some(self, clients: Mapping[str, AsyncClient], wanted: Sequence[tuple[str, str]]) -> None:
        for member, key in wanted:
            give_up_s = self.world.fair_clock() + FINAL_READ_TIMEOUT_S
            while self.world.fair_clock() < give_up_s:
                op = await self.history.observe(clients[member].range(key), "final", member, Kind.READ, key)
                if op.outcome is Outcome.OK:
                    break
                await asyncio.sleep(RETRY_INTERVAL_S)
