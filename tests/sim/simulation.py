"""One simulated run: members, clients and faults, all from one scenario."""

from __future__ import annotations

import asyncio
import gc
import os
import shutil
import tempfile
import traceback
from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial
from math import inf
from pathlib import Path
from typing import Any, Final

from chaos import history
from chaos.checkers import aftermath, revisions
from chaos.checkers.verdict import Result
from chaos.harness.access import VISITOR, make_users, password_of
from chaos.harness.admin import ROOT, Admin
from chaos.workloads import WORKLOADS, Workload, base
from raftkv.client import AsyncClient
from tests.sim import faults, system
from tests.sim.bugs import planted
from tests.sim.clients import PASSWORD, Credentials
from tests.sim.laws import Broken, Laws
from tests.sim.machine import CLIENT_PORT, Machine
from tests.sim.network import Network
from tests.sim.old_data import restore_old_data
from tests.sim.process import Process
from tests.sim.promises import Promises
from tests.sim.recovery import Recovery
from tests.sim.scenario import CALM_UPKEEP, Scenario, name_of
from tests.sim.surroundings import Tell, network_of, small, told
from tests.sim.upkeep import Upkeep
from tests.sim.world import World

COMPARE_S: Final = 0.5
"""How often the logs of the members are compared."""
END_S: Final = 120.0
"""A run that has not ended by then makes no progress."""

BROKEN_PROMISE: Final = "a disk has broken a promise"
"""Name of a file beside the disks. LMDB may end the process when it finds what such a disk has left of a store."""
LEADS_BY_S: Final = 3.0
"""By then a cluster without faults has a leader, and all members serve clients."""
UNPINNED_WITHIN_S: Final = 5.0
"""By then the last slices of all reads are done."""
NOTICE_S: Final = 2.0
"""Within this time a member notices that its data differ from those of the others."""


@dataclass
class Outcome:
    scenario: Scenario
    failure: str = ""
    trace_hash: str = ""
    simulated_s: float = 0.0
    calls: int = 0
    trace: str = ""
    upkeep_done: frozenset[str] = frozenset()
    """See `Upkeep.done`."""


class Simulation:
    def __init__(self, scenario: Scenario, root: Path) -> None:
        self.scenario = scenario
        self.world = World(scenario.seed)
        self.network = Network(self.world)
        self.laws = Laws()
        self.promises = Promises(self.world, self.laws, lambda name: self.machines[name].disk)
        self.network.on_raft_message = self.promises.on_message
        self.machines: dict[str, Machine] = {}
        self._root = root
        self.add_cluster(scenario.members)
        self.clients = Process(self.world, "clients")
        self.credentials = Credentials()
        self.workloads: list[Workload] = []
        self.upkeep: Upkeep | None = None
        self._broken = asyncio.Event()
        """A disk has broken a promise."""
        self.ended = False
        self._opened = 0
        """How many clients `connect` has made."""

    def add_cluster(self, size: int) -> list[Machine]:
        """Its members have nothing in common with those that there are, and do not run yet."""
        self.laws.forget()
        new = [self.add_machine() for _ in range(size)]
        cluster = ",".join(f"{each.name}={each.peer_url}" for each in new)
        for machine in new:
            machine.settings = (f"--initial-cluster={cluster}",)
            machine.is_member = True
        return new

    def add_machine(self) -> Machine:
        machine = Machine(
            self.world,
            self.network,
            self.laws,
            self.promises,
            len(self.machines) + 1,
            self._root,
            self.scenario.settings,
        )
        self.machines[machine.name] = machine
        machine.disk.on_broken_promise = self._on_broken_promise
        return machine

    def _on_broken_promise(self) -> None:
        """A disk has lost what it had confirmed. From now on Raft promises little: see `_compare_what_is_left`."""
        self.laws.hold = False
        self._broken.set()
        with self.world.outside():
            (self._root / BROKEN_PROMISE).touch()

    def machine_at(self, peer_url: str) -> Machine:
        return next(each for each in self.machines.values() if each.peer_url == peer_url)

    def voters(self) -> list[Machine]:
        return [each for each in self.machines.values() if each.is_member]

    def members(self) -> list[str]:
        """The names of the voters."""
        return [each.name for each in self.voters()]

    def connect(self, member: str, timeout_s: float) -> AsyncClient:
        """A client of this member alone. Every other one requires a leader."""
        return self._connect_as(ROOT if self.has_users else None, member, timeout_s)

    def _connect_as(self, user: str | None, member: str, timeout_s: float) -> AsyncClient:
        self._opened += 1
        return AsyncClient(
            f"{member}:{CLIENT_PORT}",
            user=user,
            password=user and password_of(user),
            timeout=timeout_s,
            require_leader=self._opened % 2 == 1,
        )

    @property
    def has_users(self) -> bool:
        """At least for a while."""
        return "authenticate" in self.scenario.upkeep or "permission" in self.scenario.work

    async def _make_visitor(self) -> base.Visitor | None:
        """Turns authentication on, for work that needs it."""
        if "permission" not in self.scenario.work:
            return None
        client = AsyncClient([each.client_address for each in self.voters()], user=ROOT, password=PASSWORD)
        admin = Admin(client, self.clients.clock)
        await make_users(admin)
        self.credentials.are_needed = True
        return base.Visitor(partial(self._connect_as, VISITOR), admin)

    def run(self) -> None:
        """Raises Broken, or whatever a member raises that it must not."""
        nemesis = faults.Nemesis(self)
        self._compare_logs()
        loop = self.clients.loop
        loop.call_soon(lambda: loop.create_task(self._work(nemesis)).add_done_callback(self._on_end))
        loop.start()
        self.world.run(END_S, lambda: self.ended)
        if not self.ended:
            raise Broken(f"no end after {END_S:g} s")

    def _compare_logs(self) -> None:
        self.laws.compare_logs(self.machines.values())
        self.world.after(COMPARE_S, self._compare_logs)

    def _on_end(self, task: asyncio.Task[None]) -> None:
        self.ended = True
        task.result()

    async def _work(self, nemesis: faults.Nemesis) -> None:
        scenario, clock = self.scenario, self.clients.clock
        since = 0
        if scenario.old_data:
            since = await restore_old_data(list(self.machines.values()))
        for each in self.machines.values():
            each.start()
        visitor = await self._make_visitor()
        nemesis.schedule(scenario.faults)
        upkeep = self.upkeep = Upkeep(self, scenario.upkeep)
        places = [name_of(number + 1) for number in range(len(self.machines) + upkeep.new_members)]
        stopping = asyncio.Event()
        world = base.World(
            places,
            self.members,
            self.connect,
            scenario.seed,
            clock,
            clock,
            stopping,
            since=since,
            visitor=visitor,
            max_clients=scenario.clients,
        )
        self.workloads = [WORKLOADS[name](world) for name in scenario.work]
        working = asyncio.gather(*(each.run() for each in self.workloads))
        upkeep.start()
        await asyncio.wait((working,), timeout=scenario.until_s)
        nemesis.heal()
        checking = self.clients.loop.create_task(self._check(upkeep, stopping, working))
        breaking = self.clients.loop.create_task(self._broken.wait())
        await asyncio.wait((checking, breaking), return_when=asyncio.FIRST_COMPLETED)
        breaking.cancel()
        if self.laws.hold:
            await checking
            return
        # What a disk has lost may also show after the faults, when a member reads it again.
        checking.cancel()
        await asyncio.gather(checking, return_exceptions=True)
        upkeep.cancel()
        stopping.set()
        await working
        await self._compare_what_is_left()

    async def _check(self, upkeep: Upkeep, stopping: asyncio.Event, working: asyncio.Future[Any]) -> None:
        """After the faults."""
        await upkeep.finish()
        alive = await self._written_by_all()
        stopping.set()
        await asyncio.shield(working)  # this task may be cancelled
        for each in self.workloads:
            await each.finish(alive)
        await self._compare(alive)
        await self._await_unpinned()
        if self.scenario.recovery:
            await getattr(Recovery(self, upkeep), self.scenario.recovery)()
            await self._compare(await self._written_by_all())

    async def _written_by_all(self) -> Sequence[str]:
        """All members, once each has accepted a write."""
        after = await aftermath.writes_again(self.members(), self.connect, now_s=self.clients.clock)
        if after.verdict.result is not Result.PASSED:
            raise Broken("; ".join(after.verdict.evidence))
        return after.alive

    async def _compare(self, members: Sequence[str]) -> None:
        same = await aftermath.same_hashes(members, self.connect, now_s=self.clients.clock)
        if same.result is not Result.PASSED:
            raise Broken("; ".join(same.evidence))

    async def _await_unpinned(self) -> None:
        """No client reads any more. A snapshot that is still pinned would keep its pages for ever, and the store would
        grow with every write. Copies for other members do not count: one whose reader is gone ends later."""
        until_s = self.world.now_s + UNPINNED_WITHIN_S
        while pinned := [
            each.name for each in self.voters() if each.node is not None and each.node.backend.blocking_pin_count
        ]:
            if self.world.now_s > until_s:
                raise Broken(f"{', '.join(pinned)} still pins a snapshot that nothing reads")
            await asyncio.sleep(0.1)

    async def _compare_what_is_left(self) -> None:
        """A disk has lost what it had confirmed. Acknowledged writes may be gone, and a member may have stopped because
        it noticed that. But members that serve must not differ."""
        alive = (await aftermath.writes_again(self.members(), self.connect, now_s=self.clients.clock)).alive
        if not alive:
            return
        await asyncio.sleep(NOTICE_S)
        same = await aftermath.same_hashes(alive, self.connect, now_s=self.clients.clock)
        if same.result is Result.FAILED:
            raise Broken("; ".join(same.evidence))

    def judge(self) -> None:
        """Raises Broken if clients saw what they must not, or a member ended without a reason."""
        if self.world.complaints:
            raise Broken("\n".join(self.world.complaints))
        if not self.laws.hold:
            return
        if not self.scenario.faults and set(self.scenario.upkeep) <= set(CALM_UPKEEP):
            self._judge_calm()
        found = [revisions.check("all", (op for each in self.workloads for op in each.ops()))]
        for each in self.workloads:
            found += each.verdicts(inf)
        for verdict in found:
            if verdict.result is not Result.PASSED:
                raise Broken("\n".join((f"{verdict.workload}: {verdict.law}", *verdict.evidence)))

    def _judge_calm(self) -> None:
        """Nothing was broken, so no client may have waited in vain. At the beginning there is no leader yet."""
        for op in (op for each in self.workloads for op in each.ops()):
            if op.called_s > LEADS_BY_S and op.outcome is not history.Outcome.OK:
                raise Broken(f"without any fault {op.member} failed a call at {op.called_s:.3f} s: {op.error}")

    def end(self) -> None:
        for machine in self.machines.values():
            machine.is_on = False
            if machine.process is not None:
                machine.process.kill()
            machine.disk.close()
        self.clients.kill()


def run(scenario: Scenario, tell: Tell | None = None) -> Outcome:
    """`tell` gets the members' logs, line by line."""
    gc.disable()  # what an ended member leaves must not be unwound while another one runs
    gc.freeze()  # so that the collection at the end looks only at this run
    try:
        return _run(scenario, tell)
    finally:
        gc.collect()  # now that nothing refers to the simulation: what is left would be frozen for ever
        gc.enable()


def _run(scenario: Scenario, tell: Tell | None) -> Outcome:
    directory = directory_of(os.getpid())
    shutil.rmtree(directory, ignore_errors=True)
    directory.mkdir(mode=0o700)
    simulation = Simulation(scenario, directory)
    world, outcome = simulation.world, Outcome(scenario)
    try:
        with (
            small(),
            planted(scenario.bug),
            told(world, tell),
            simulation.promises.watch_commits(),
            system.installed(world, network_of(simulation.network)),
        ):
            try:
                simulation.run()
                simulation.judge()
            except Exception as failure:
                also = [each for each in world.complaints if each not in str(failure)]
                outcome.failure = "\n".join((f"{type(failure).__name__}: {failure}", *also))
                outcome.trace = traceback.format_exc()
            finally:
                simulation.end()
    finally:
        shutil.rmtree(directory, ignore_errors=True)
    outcome.trace_hash = world.trace_hash
    outcome.simulated_s = world.now_s
    outcome.calls = sum(len(each.ops()) for each in simulation.workloads)
    outcome.upkeep_done = frozenset() if simulation.upkeep is None else frozenset(simulation.upkeep.done)
    return outcome


def directory_of(pid: int) -> Path:
    """Where a process has its simulated disks: always the same, so that members need not read their settings again."""
    memory = Path("/dev/shm")
    return (memory if memory.is_dir() else Path(tempfile.gettempdir())) / f"raftkv-sim-{pid}"
