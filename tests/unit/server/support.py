"""An event loop that the test drives, and a `RaftNode` for the parts that need one."""

from __future__ import annotations

import heapq
import random
from collections.abc import Callable
from concurrent.futures import Future
from types import SimpleNamespace
from typing import Any

from raftkv.raft import Config, ConfState, HardState, MemoryStorage, RawNode
from raftkv.server.consensus.proposals import Proposals
from raftkv.server.consensus.raft_node import RaftNode
from raftkv.server.consensus.reads import Reads
from raftkv.server.lifecycle import Lifecycle


class FakeLoop:
    """What the server's parts use of an event loop; nothing runs but by `run` and `advance`."""

    def __init__(self, now: float = 100.0) -> None:
        self.now = now
        self._count = 0
        self._timers: list[tuple[float, int, Callable[..., object], tuple[Any, ...]]] = []

    def time(self) -> float:
        return self.now

    def create_future(self) -> Future[Any]:
        return Future()

    def call_soon(self, callback: Callable[..., object], *args: Any) -> None:
        self.call_later(0, callback, *args)

    def call_later(self, delay_s: float, callback: Callable[..., object], *args: Any) -> None:
        self._count += 1
        heapq.heappush(self._timers, (self.now + delay_s, self._count, callback, args))

    @property
    def idle(self) -> bool:
        return not self._timers

    def turn(self) -> None:
        """What is due now, and nothing of what that schedules."""
        due = []
        while self._timers and self._timers[0][0] <= self.now:
            due.append(heapq.heappop(self._timers))
        for _, _, callback, args in due:
            callback(*args)

    def run(self) -> None:
        """All that is due without time going on."""
        while self._timers and self._timers[0][0] <= self.now:
            self.turn()

    def advance(self, seconds: float) -> None:
        self.now += seconds
        self.run()


def new_core(*voters: int) -> tuple[RawNode, MemoryStorage]:
    """The core of the first of these members, and its empty log."""
    storage = MemoryStorage(HardState(), ConfState(voters=voters))
    return RawNode(Config(id=voters[0], election_ticks=10, heartbeat_ticks=1), storage, random.Random(1)), storage


def raft_node(
    loop: Any, core: Any, *, first_number: int = 1, stop_writing: Callable[[], None] = lambda: None
) -> RaftNode:
    """With real queues and a real lifecycle, for a member that has applied nothing but the core's configuration."""
    status = core.status()
    applier: Any = SimpleNamespace(conf_state=status.conf_state, term=0)
    life = Lifecycle(loop, stop_writing, lambda: None)
    return RaftNode(loop, life, core, Proposals(status.id, first_number, loop.time), Reads(core, 1), applier)
