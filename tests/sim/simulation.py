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
from raftkv.server.integrity.divergence import DECIDE_TIMEOUT_S
from raftkv.state.apply.alarms import CORRUPT
from tests.sim import faults, system
from tests.sim.bugs import planted
from tests.sim.corruption import Corrupter
from tests.sim.credentials import PASSWORD, Credentials
from tests.sim.elections import Elections
from tests.sim.environment import LogSink, capture_logs, network_of, small_limits
from tests.sim.invariants import Invariants, InvariantViolation
from tests.sim.machine import CLIENT_PORT, Machine
from tests.sim.monitors import Monitors
from tests.sim.network import Network
from tests.sim.old_data import restore_old_data
from tests.sim.operations import Operator
from tests.sim.ordinary_use import OrdinaryUse
from tests.sim.process import Process
from tests.sim.recovery import Recovery
from tests.sim.scenario import TRANSPARENT_OPERATIONS, Scenario, name_of
from tests.sim.world import World

COMPARE_S: Final = 0.5
"""How often the logs of the members are compared."""
END_S: Final = 120.0
"""A run that takes longer than this is considered stuck."""

SYNCED_DATA_LOST: Final = "synced-data-lost"
"""The name of a marker file next to the disks. LMDB may abort the process on a store that has lost synced data."""
LEADS_BY_S: Final = 3.0
"""By then a cluster without faults has a leader, and all members serve clients."""
UNPINNED_WITHIN_S: Final = 5.0
"""All reads must have finished within this time."""
NOTICE_S: Final = DECIDE_TIMEOUT_S + 2.0
"""The time that a member may take to detect that its data has diverged."""


@dataclass
class Outcome:
    scenario: Scenario
    failure: str = ""
    trace_hash: str = ""
    simulated_s: float = 0.0
    calls: int = 0
    trace: str = ""
    operations_done: frozenset[str] = frozenset()
    """See `Operator.done`."""


class Simulation:
    def __init__(self, scenario: Scenario, root: Path) -> None:
        self.scenario = scenario
        self.world = World(scenario.seed)
        self.network = Network(self.world)
        self.invariants = Invariants()
        self.monitors = Monitors(self.world, self.invariants, self.network, lambda name: self.machines[name])
        self.network.on_raft_message = self.monitors.on_message
        self.machines: dict[str, Machine] = {}
        self._root = root
        self.add_cluster(scenario.members)
        self.elections = Elections(self.world, self.machines.values(), enabled=scenario.is_drill)
        self.corrupter = Corrupter(self)
        self.clients = Process(self.world, "clients")
        self.credentials = Credentials()
        self.workloads: list[Workload] = []
        self.operator: Operator | None = None
        self._synced_data_lost = asyncio.Event()
        """Set when a disk has lost synced data."""
        self.began_s = 0.0
        """The times of the scenario count from here."""
        self.ended = False
        self._opened = 0
        """The number of clients created so far."""

    def add_cluster(self, size: int) -> list[Machine]:
        """Add the machines of a new, unrelated cluster without starting them."""
        self.invariants.forget()
        new = [self.add_machine() for _ in range(size)]
        cluster = ",".join(f"{each.name}={each.peer_url}" for each in new)
        for machine in new:
            machine.settings = (f"--initial-cluster={cluster}",)
            machine.is_member = True
        return new

    def add_machine(self) -> Machine:
        priority = [f"--leader-priority={each}" for each in self.scenario.priorities[len(self.machines) :][:1]]
        machine = Machine(
            self.world,
            self.network,
            self.invariants,
            self.monitors,
            len(self.machines) + 1,
            self._root,
            (*self.scenario.settings, *priority),
        )
        self.machines[machine.name] = machine
        machine.disk.on_synced_data_lost = self._on_synced_data_lost
        return machine

    def _on_synced_data_lost(self) -> None:
        """Raft guarantees little once a disk has lost synced data: see `_compare_survivors`."""
        self.invariants.enabled = False
        self._synced_data_lost.set()
        with self.world.outside():
            (self._root / SYNCED_DATA_LOST).touch()

    def machine_at(self, peer_url: str) -> Machine:
        return next(each for each in self.machines.values() if each.peer_url == peer_url)

    def voters(self) -> list[Machine]:
        return [each for each in self.machines.values() if each.is_member]

    def members(self) -> list[str]:
        """The names of the voters."""
        return [each.name for each in self.voters()]

    def connect(self, member: str, timeout_s: float) -> AsyncClient:
        """A client of this member only. Every second client requires a leader."""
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
        """Whether authentication is enabled at any time during the run."""
        return "authenticate" in self.scenario.operations or "permission" in self.scenario.workloads

    async def _make_visitor(self) -> base.Visitor | None:
        """Enable authentication if a workload needs it."""
        if "permission" not in self.scenario.workloads:
            return None
        client = AsyncClient([each.client_address for each in self.voters()], user=ROOT, password=PASSWORD)
        admin = Admin(client, self.clients.clock)
        await make_users(admin)
        self.credentials.are_needed = True
        return base.Visitor(partial(self._connect_as, VISITOR), admin)

    def run(self) -> None:
        """Raises InvariantViolation, or any unexpected exception of a member."""
        nemesis = faults.Nemesis(self)
        self._compare_logs()
        loop = self.clients.loop
        loop.call_soon(lambda: loop.create_task(self._work(nemesis)).add_done_callback(self._on_end))
        loop.start()
        self.world.run(END_S, lambda: self.ended or bool(self.world.violations))
        if self.world.violations:
            raise InvariantViolation("\n".join(self.world.violations))
        if not self.ended:
            raise InvariantViolation(f"the run did not finish within {END_S:g} s")

    def _compare_logs(self) -> None:
        self.invariants.compare_logs(self.machines.values())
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
        while not (scenario.has_early_faults or all(each.node for each in self.machines.values())):
            await asyncio.sleep(0.01)
        self.began_s = self.world.now_s
        visitor = await self._make_visitor()
        nemesis.schedule(scenario.faults, self.began_s)
        if scenario.is_ordinary:
            await asyncio.sleep(LEADS_BY_S)
            await OrdinaryUse(self).play()
            await self._compare(self.members())
            return
        operator = self.operator = Operator(self, scenario.operations)
        places = [name_of(number + 1) for number in range(len(self.machines) + operator.new_members)]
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
        self.workloads = [WORKLOADS[name](world) for name in scenario.workloads]
        working = asyncio.gather(*(each.run() for each in self.workloads))
        operator.start()
        await asyncio.wait((working,), timeout=scenario.until_s)
        nemesis.heal()
        checking = self.clients.loop.create_task(self._check(operator, stopping, working))
        losing = self.clients.loop.create_task(self._synced_data_lost.wait())
        await asyncio.wait((checking, losing), return_when=asyncio.FIRST_COMPLETED)
        losing.cancel()
        if self.invariants.enabled:
            await checking
            return
        # Lost data may also surface after the fault phase, when a member next reads it.
        checking.cancel()
        await asyncio.gather(checking, return_exceptions=True)
        operator.cancel()
        stopping.set()
        await working
        await self._compare_survivors()

    async def _check(self, operator: Operator, stopping: asyncio.Event, working: asyncio.Future[Any]) -> None:
        """The checks after the fault phase."""
        await operator.finish()
        await self.corrupter.await_repairs()
        alive = await self._written_by_all()
        stopping.set()
        await asyncio.shield(working)  # this task may be cancelled
        for each in self.workloads:
            await each.finish(alive)
        await self._compare(alive)
        await self._await_unpinned()
        await self.elections.await_preferred_leader()
        if self.scenario.recovery:
            await getattr(Recovery(self, operator), self.scenario.recovery)()
            await self._compare(await self._written_by_all())

    async def _written_by_all(self) -> Sequence[str]:
        """Wait until each member has accepted a write. Returns their names."""
        after = await aftermath.writes_again(self.members(), self.connect, now_s=self.clients.clock)
        if after.verdict.result is not Result.PASSED:
            raise InvariantViolation("; ".join(after.verdict.evidence))
        return after.alive

    async def _compare(self, members: Sequence[str]) -> None:
        same = await aftermath.same_hashes(members, self.connect, now_s=self.clients.clock)
        if same.result is not Result.PASSED:
            raise InvariantViolation("; ".join(same.evidence))

    async def _await_unpinned(self) -> None:
        """All reads have finished, so no read transaction may still be pinned: its pages could never be reused, and the
        database would grow with every write. Snapshots for peers are exempt, since an abandoned one times out later."""
        until_s = self.world.now_s + UNPINNED_WITHIN_S
        while pinned := [
            each.name for each in self.voters() if each.node is not None and each.node.backend.blocking_pin_count
        ]:
            if self.world.now_s > until_s:
                raise InvariantViolation(f"{', '.join(pinned)} still pins a snapshot that nothing reads")
            await asyncio.sleep(0.1)

    async def _compare_survivors(self) -> None:
        """After a disk has lost synced data, acknowledged writes may be gone and a member may have stopped because it
        detected the loss. But the members that still serve must have the same data, or raise CORRUPT."""
        alive = (await aftermath.writes_again(self.members(), self.connect, now_s=self.clients.clock)).alive
        if not alive:
            return
        await asyncio.sleep(NOTICE_S)
        if any(each.node is not None and each.node.alarms.active(CORRUPT) for each in self.voters()):
            return
        same = await aftermath.same_hashes(alive, self.connect, now_s=self.clients.clock)
        if same.result is Result.FAILED:
            raise InvariantViolation("; ".join(same.evidence))

    def check_results(self) -> None:
        """Raises InvariantViolation if a client history is invalid."""
        if not self.invariants.enabled:
            return
        if (
            not self.scenario.faults
            and not self.scenario.is_drill
            and set(self.scenario.operations) <= set(TRANSPARENT_OPERATIONS)
        ):
            self._check_all_calls_succeeded()
        found = [revisions.check("all", (op for each in self.workloads for op in each.ops()))]
        for each in self.workloads:
            found += each.verdicts(inf)
        for verdict in found:
            if verdict.result is not Result.PASSED:
                raise InvariantViolation("\n".join((f"{verdict.workload}: {verdict.law}", *verdict.evidence)))

    def _check_all_calls_succeeded(self) -> None:
        """Without faults, every call after the first election must succeed."""
        for op in (op for each in self.workloads for op in each.ops()):
            if op.called_s > self.began_s + LEADS_BY_S and op.outcome is not history.Outcome.OK:
                raise InvariantViolation(
                    f"in a run without faults, {op.member} failed a call at {op.called_s:.3f} s: {op.error}"
                )

    def end(self) -> None:
        for machine in self.machines.values():
            machine.is_on = False
            if machine.process is not None:
                machine.process.kill()
            machine.disk.close()
        self.clients.kill()


def run(scenario: Scenario, log_sink: LogSink | None = None) -> Outcome:
    """`log_sink` receives the members' log lines."""
    gc.disable()  # a dead member's objects must not be finalized while another member runs
    gc.freeze()  # so that the final collection scans only this run's objects
    try:
        return _run(scenario, log_sink)
    finally:
        gc.collect()  # nothing refers to the simulation now, and the next run would freeze its garbage
        gc.enable()


def _run(scenario: Scenario, log_sink: LogSink | None) -> Outcome:
    directory = directory_of(os.getpid())
    shutil.rmtree(directory, ignore_errors=True)
    directory.mkdir(mode=0o700)
    simulation = Simulation(scenario, directory)
    world, outcome = simulation.world, Outcome(scenario)
    try:
        with (
            small_limits(is_ordinary=scenario.is_ordinary, has_long_transactions=scenario.has_long_transactions),
            planted(scenario.bug),
            capture_logs(world, log_sink),
            simulation.monitors.watch_commits(),
            system.installed(world, network_of(simulation.network)),
        ):
            try:
                simulation.run()
                simulation.check_results()
            except Exception as failure:
                also = [each for each in world.violations if each not in str(failure)]
                outcome.failure = "\n".join((f"{type(failure).__name__}: {failure}", *also))
                outcome.trace = traceback.format_exc()
            finally:
                simulation.end()
    finally:
        shutil.rmtree(directory, ignore_errors=True)
    outcome.trace_hash = world.trace_hash
    outcome.simulated_s = world.now_s
    outcome.calls = sum(len(each.ops()) for each in simulation.workloads)
    outcome.operations_done = frozenset() if simulation.operator is None else frozenset(simulation.operator.done)
    return outcome


def directory_of(pid: int) -> Path:
    """The directory for a process's simulated disks. It is the same in every run, so that settings stay cached."""
    memory = Path("/dev/shm")
    return (memory if memory.is_dir() else Path(tempfile.gettempdir())) / f"raftkv-sim-{pid}"
