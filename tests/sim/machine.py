"""A machine with one member of the cluster: its disk, its address, and the member's process while it runs."""

from __future__ import annotations

import asyncio
import traceback
from collections.abc import Callable
from functools import lru_cache, partial
from inspect import isawaitable
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from raftkv import daemon
from raftkv.api.registry_counts import new_registry_counts
from raftkv.api.services import Services
from raftkv.config.loader import load
from raftkv.errors import StartError
from raftkv.rpc.service import Routes, Service, build_routes
from raftkv.server.errors import as_corrupt
from raftkv.server.node import Node
from raftkv.server.repair.history import SALVAGED, read_history
from raftkv.server.repair.startup import Startup
from raftkv.system.reexec import Restart
from tests.sim.disk import Disk
from tests.sim.invariants import InvariantViolation
from tests.sim.loop import settle
from tests.sim.process import Process
from tests.sim.scenario import name_of

if TYPE_CHECKING:
    from raftkv.config.model import Config
    from raftkv.server.bootstrap.data_dir import Booted
    from tests.sim.disk import VolumeSnapshot
    from tests.sim.invariants import Invariants
    from tests.sim.monitors import Monitors
    from tests.sim.network import Network
    from tests.sim.world import World

PEER_PORT: Final = 2380
CLIENT_PORT: Final = 2379
RESTART_S: Final = (0.01, 1.0)
"""Minimum and maximum delay before the supervisor restarts a member that has exited."""
SETTINGS: Final = (
    "--heartbeat-interval=200",
    "--election-timeout=1000",
    "--snapshot-catchup-entries=20",
    "--max-learners=2",  # one may stay a learner while a member is replaced
)


@lru_cache(maxsize=1000)
def _config(arguments: tuple[str, ...]) -> Config:
    """Cached, because parsing the settings at every start would take a third of the run time."""
    return load(arguments, {})


class Machine:
    def __init__(
        self,
        world: World,
        network: Network,
        invariants: Invariants,
        monitors: Monitors,
        number: int,
        root: Path,
        common: tuple[str, ...] = (),
    ) -> None:
        """`common`: flags shared by all members."""
        self.world = world
        self.name = name_of(number)
        self.disk = Disk(world, self.name, root / self.name)
        self.disk.on_power_cut = self.cut_power
        self.node: Node | None = None
        self.process: Process | None = None
        self.settings: tuple[str, ...] = ()
        self._common = common
        self.is_on = False
        """The member should be running, so the supervisor restarts it."""
        self.is_learner = False
        self.is_member = False
        """A voter, as far as the operator knows."""
        self.may_fail = False
        """The member is joining or was removed, so it may legitimately exit."""
        self.has_bad_disk = False
        """Its disk has corrupted a file at some time. No other member may find corruption."""
        self.has_corrupt_wal = False
        self.has_diverged = False
        """Both until its next successful start."""
        self.on_new_term: Callable[[], None] | None = None
        """Called shortly after the member sees the next term."""
        self.on_commit: Callable[[], None] | None = None
        """Called as soon as the member commits an entry as the leader."""
        self.on_new_members: Callable[[], None] | None = None
        """Called as soon as the member has applied the next membership change."""
        self._voters: tuple[int, ...] = ()
        self._lost_id = 0
        self._term = 0
        self._committed = 0
        self._stop_requested = asyncio.Event()
        self._network = network
        self._invariants = invariants
        self._monitors = monitors
        self._rng = world.rng(self.name)

    @property
    def peer_url(self) -> str:
        return f"http://{self.name}:{PEER_PORT}"

    @property
    def client_address(self) -> str:
        return f"{self.name}:{CLIENT_PORT}"

    @property
    def leads(self) -> bool:
        """Whether the member believes that it is the leader. It may already be deposed."""
        return self.node is not None and self.node.rawnode.is_leader

    @property
    def runs(self) -> bool:
        return self.process is not None and not self.process.ended

    # --- lifecycle ----------------------------------------------------------------------------------------------------

    def start(self) -> None:
        self.is_on = True
        if self.runs:
            return
        process = self.process = Process(self.world, self.name, self.disk, clock_s=self._rng.uniform(100, 1e6))
        self._stop_requested = asyncio.Event()
        process.loop.after_iteration = self._after_iteration
        process.loop.call_soon(lambda: process.loop.create_task(self._run(process)))
        process.loop.start()

    async def run_tool(self, tool: Callable[[], object]) -> list[Any]:
        """Run an offline tool while the member is stopped. Returns a list with its result, which is empty if the power
        failed meanwhile. Propagates the tool's exceptions."""
        process = self.process = Process(self.world, self.name, self.disk)
        caller = asyncio.get_running_loop()
        ended = caller.create_future()
        results: list[Any] = []

        async def run() -> None:
            try:
                result = tool()
                results.append(await result if isawaitable(result) else result)
            except Exception as failure:
                results.append(failure)
            process.loop.call_soon(process.kill)

        process.on_end.append(lambda: caller.call_soon(settle, ended))
        process.loop.call_soon(lambda: process.loop.create_task(run()))
        process.loop.start()
        await ended
        if results and isinstance(results[0], Exception):
            raise results[0]
        return results

    @property
    def has_data(self) -> bool:
        return self.config().has_data()

    def config(self) -> Config:
        return _config(tuple(self._arguments()))

    def join(self, cluster: str) -> None:
        """Start a member that was added to a cluster."""
        self.settings = (f"--initial-cluster={cluster}", "--initial-cluster-state=existing")
        self.may_fail = True
        self._monitors.forget_promises(self.name)
        self.disk.is_replaced = False
        self.start()

    def leave(self) -> None:
        """The member is about to be removed, and may learn of it before the operator does."""
        self.may_fail = True

    def destroy(self) -> None:
        """The machine is lost. Whatever its process does before it is killed is no longer checked."""
        self.is_on = self.is_member = False
        self.node = None
        self.may_fail = True
        self.world.after(0.0, self._end)

    def kill(self) -> None:
        """As `kill -9`. The supervisor starts it again."""
        self._end()
        self.disk.restart_process()

    def cut_power(self) -> None:
        """Does not return if it is called within one of the member's system calls."""
        self._end_with(self.disk.cut_power)

    def restore_snapshot(self, copy: VolumeSnapshot) -> None:
        """Restore the volume from a snapshot. The supervisor restarts the member."""
        self._end_with(partial(self.disk.restore_snapshot, copy))

    def lose_disk(self) -> None:
        """The supervisor starts it again, with an empty disk and the same settings."""
        self.may_fail = True
        if self.node is not None and self.config().replace_lost_member:
            self._lost_id = self.node.member_id
        self.world.after(0.0, self._end_with, self.disk.erase)

    def lose_volume(self) -> None:
        """As `lose_disk`, but no operator interferes, so the member has no reason to exit."""
        assert self.node is not None
        self._lost_id = self.node.member_id
        self.world.after(0.0, self._end_with, self.disk.erase)

    def _end_with(self, change: Callable[[], None]) -> None:
        """Kill the process and apply `change` to the disk once its files are closed."""
        is_up = self.process is not None and not self.process.is_gone
        self.when_down(change)
        if is_up:
            self._end()

    def when_down(self, change: Callable[[], None]) -> None:
        """Apply `change` to the disk as soon as no process has its files open."""
        if self.process is not None and not self.process.is_gone:
            self.process.on_end.append(change)
        else:
            change()

    def _end(self) -> None:
        self.node = None
        if self.process is not None:
            self.world.after(self._rng.uniform(*RESTART_S), self._supervise)
            self.process.kill()

    def _supervise(self) -> None:
        if self.is_on and not self.runs:
            self.start()

    def stop(self) -> None:
        """As SIGTERM. The supervisor starts it again."""
        if self.process is not None and self.runs:
            self.process.loop.call_soon(self._stop_requested.set)

    async def _run(self, process: Process) -> None:
        errors = self.disk.errors
        try:
            await self._serve(process)
        except StartError as failure:
            self._check_exit("failed to start", failure, errors)
        except Restart as restart:  # the supervisor's restart stands in for the exec
            self._check_corruption(str(self.node.lifecycle.corruption if self.node else restart.__context__))
        except InvariantViolation as failure:  # an I/O error does not excuse it
            self.world.violations.append(str(failure))
        except Exception as failure:
            if as_corrupt(failure) is None:
                self._check_exit("failed", failure, errors)
            else:
                self._check_corruption(str(failure))
        process.loop.call_soon(self.kill)  # it has exited on its own

    def _check_exit(self, how: str, failure: Exception, errors: int) -> None:
        """A member may only exit after an I/O error, while it joins or leaves, or after a disk has lost synced data."""
        if self.disk.errors == errors and not self.may_fail and self._invariants.enabled:
            text = "".join(traceback.format_exception(failure)) if how == "failed" else str(failure)
            self.world.violations.append(f"{self.name} {how}: {text}")

    def _check_corruption(self, found: str) -> None:
        """A repair would hide that a member has corrupted its own files, or has received corrupt ones."""
        if not self.has_bad_disk and not self.disk.is_replaced and self._invariants.enabled:
            text = f"{self.name} has corrupt data although its disk has corrupted nothing: {found}"
            self.world.violations.append(text)

    async def _open(self, config: Config) -> Booted:
        """Open the data directory. A repair must show in the history, from which metrics and status are made."""
        errors, repairs = self.disk.errors, 0

        async def on_busy() -> None:
            nonlocal repairs
            if startup.is_repairing:
                repairs += 1
                self._check_corruption(startup.activity)

        async def serve_peers(service: Service) -> None:
            assert self.process is not None
            routes = build_routes((service,))
            self._network.listen(address, self.process, lambda: routes)
            listening.append(address)

        address, listening = f"{self.name}:{PEER_PORT}", list[str]()
        startup = Startup(config, on_busy=on_busy, serve_peers=serve_peers)
        booted = await startup.open()
        for each in listening:
            self._network.close(each)
        if self._lost_id and self.disk.is_replaced:
            if booted.member_id == self._lost_id and self._invariants.enabled:
                raise InvariantViolation(f"{self.name} lost its disk but started under its old id")
            self._monitors.forget_promises(self.name)
            self.disk.is_replaced = False
        if self.has_diverged and any(each.source == SALVAGED for each in read_history(config.data_dir).recent[-1:]):
            self.world.violations.append(f"{self.name} has salvaged a store that had diverged")
        self.has_corrupt_wal = self.has_diverged = False
        if repairs and self.disk.errors == errors:
            recorded = sum(read_history(config.data_dir).counts.values()) - sum(startup.history.counts.values())
            if recorded != repairs:
                self.world.violations.append(f"{self.name} does not report that it was repaired")
        return booted

    async def _serve(self, process: Process) -> None:
        """Runs the daemon's own start and stop on the simulated network."""
        config, network = self.config(), self._network
        node = self.node = daemon.new_node(config, await self._open(config), None, None)
        self._monitors.watch_store(node)
        self._monitors.check_promises(node)
        self._monitors.watch_reads(node)
        self._monitors.writes.watch(node)
        self._monitors.watch_stalls(node, process)
        services = Services(node, new_registry_counts(), lambda _families: "")
        peer_routes = build_routes((services.peer_service,))
        addresses: list[str] = []

        async def open_peers() -> None:
            addresses.append(f"{self.name}:{PEER_PORT}")
            network.listen(addresses[-1], process, lambda: peer_routes)

        async def open_clients(routes: Routes) -> None:
            addresses.append(self.client_address)
            network.listen(addresses[-1], process, lambda: routes, node.scheduler)
            self._monitors.watch_readiness(node, routes)

        async def drain(_briefly: bool) -> None:
            for each in addresses:
                network.close(each)
            network.discard_input(process)

        await daemon.serve(node, services, daemon.Sockets(open_peers, open_clients, drain), self._stop_requested)
        reason = node.stopped.result()
        if reason is not None:
            raise reason

    def _arguments(self) -> list[str]:
        return [
            f"--name={self.name}",
            f"--data-dir={self.disk.root}",
            f"--listen-peer-urls={self.peer_url}",
            f"--initial-advertise-peer-urls={self.peer_url}",
            f"--listen-client-urls=http://{self.client_address}",
            f"--advertise-client-urls=http://{self.client_address}",
            *SETTINGS,
            *self._common,
            *self.settings,
        ]

    def _after_iteration(self) -> None:
        if self.node is None:
            return
        self._invariants.on_iteration(self)
        self._monitors.writes.on_iteration(self.node)
        self._monitors.late_proposals.on_iteration(self, self.node)
        term, self._term = self._term, self.node.rawnode.term
        if self.on_new_term is not None and 0 < term < self._term:
            crash, self.on_new_term = self.on_new_term, None
            self.world.after(self._rng.uniform(0, 0.002), crash)
        committed, self._committed = self._committed, self.node.rawnode.committed
        if self.on_commit is not None and self.leads and 0 < committed < self._committed:
            crash, self.on_commit = self.on_commit, None
            self.world.after(0.0, crash)
        voters, self._voters = self._voters, self.node.raft.voters()
        if self.on_new_members is not None and voters != self._voters:
            pause, self.on_new_members = self.on_new_members, None
            self.world.after(0.0, pause)
