"""A simulated operator, who compacts, defragments, transfers leadership and replaces members during a run."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from typing import TYPE_CHECKING, Any, Final

from chaos.harness.admin import ROOT
from raftkv.pb import rpc_pb2
from raftkv.rpc.codes import RpcError
from tests.sim.bulk_workload import BulkWorkload
from tests.sim.credentials import PASSWORD
from tests.sim.network import Channel
from tests.sim.quota_workload import QuotaWorkload

if TYPE_CHECKING:
    from tests.sim.machine import Machine
    from tests.sim.simulation import Simulation

TIMEOUT_S: Final = 4.0
RETRY_S: Final = 0.3
CHANGE_WINDOW_S: Final = 2.5
JOINS_WITHIN_S: Final = 0.5
KEPT_REVISIONS: Final = 30
MANY_KEYS: Final = 60


class Operator:
    def __init__(self, simulation: Simulation, jobs: Sequence[str]) -> None:
        """`jobs`: names from `scenario.OPERATIONS` and `scenario.INDEPENDENT_OPERATIONS`."""
        self._simulation = simulation
        self._process = simulation.clients
        self._rng = simulation.world.rng("upkeep")  # an arbitrary label that is part of every seed
        self._channels: dict[str, Channel] = {}
        self._stopped = False
        repeated = {
            "defragment": self._defragment,
            "move_leader": self._move_leader,
            "compact": self._compact,
            "large_writes": self._large_writes,
        }
        self._repeated = {name: job for name, job in repeated.items() if name in jobs}
        self._authenticates = "authenticate" in jobs
        self._has_bulk_workload = "bulk_changes" in jobs
        self._has_quota_workload = "quotas" in jobs
        self._learners = jobs.count("add_learner")
        self._replacements = sum(name in jobs for name in ("replace_member", "replace_another"))
        self._loses_disk = "lose_disk" in jobs
        self._removed: set[int] = set()
        """The ids of removed members. Some members may still list them."""
        self._tasks: list[asyncio.Task[None]] = []
        self.done: set[str] = set()
        """The periodic jobs that have succeeded at least once."""

    @property
    def new_members(self) -> int:
        """The maximum number of machines that the operator adds."""
        return self._learners + self._replacements

    def start(self) -> None:
        work = [self._repeat(name, job) for name, job in self._repeated.items()]
        work += [self._add_learners(), self._replace_members()]
        if self._authenticates:
            work.append(self._switch_authentication())
        if self._loses_disk:
            work.append(self._replace_disk())
        if self._has_bulk_workload:
            work.append(BulkWorkload(self._simulation, lambda: self._stopped).run())
        if self._has_quota_workload:
            work.append(QuotaWorkload(self._simulation, lambda: self._stopped, lambda: self.done.add("quotas")).run())
        self._tasks = [self._process.loop.create_task(each) for each in work]

    async def finish(self) -> None:
        """After the fault phase: start nothing new, and wait for the jobs in progress to succeed."""
        self._stopped = True
        await asyncio.gather(*self._tasks)
        await self._await_learners()
        for channel in self._channels.values():
            channel.close()
        self._channels.clear()

    def cancel(self) -> None:
        """Abandon all jobs, for when the cluster may never respond again."""
        for task in self._tasks:
            task.cancel()

    async def _repeat(self, name: str, job: Callable[[], Awaitable[None]]) -> None:
        while not self._stopped:
            await self._pause(0.5, 3)
            try:
                await job()
            except RpcError:
                continue
            self.done.add(name)

    async def _call(self, machine: Machine, method: str, request: Any, response: Any) -> Any:
        """Raises RpcError."""
        channel = self._channels.get(machine.name)
        if channel is None:
            channel = Channel(self._simulation.network, self._process, machine.client_address)
            self._channels[machine.name] = channel
        path = f"/etcdserverpb.{method}".encode()
        credentials = self._simulation.credentials
        metadata = await credentials.of(channel)
        try:
            return response.FromString(
                await channel.unary_future(path, request.SerializeToString(), TIMEOUT_S, metadata)
            )
        except RpcError as failure:
            credentials.on_rejected(failure.code)
            raise

    def _any(self) -> Machine:
        return self._rng.choice(self._simulation.voters())

    # --- jobs ---------------------------------------------------------------------------------------------------------

    async def _defragment(self) -> None:
        await self._call(self._any(), "Maintenance/Defragment", rpc_pb2.DefragmentRequest(), rpc_pb2.DefragmentResponse)

    async def _move_leader(self) -> None:
        machine = self._any()
        status = await self._call(machine, "Maintenance/Status", rpc_pb2.StatusRequest(), rpc_pb2.StatusResponse)
        members = await self._members(machine)
        leader = next((each for each in members if status.leader == each.ID), None)
        if leader is not None:
            target = self._rng.choice([each.ID for each in members])
            there = self._simulation.machine_at(leader.peerURLs[0])
            request = rpc_pb2.MoveLeaderRequest(targetID=target)
            await self._call(there, "Maintenance/MoveLeader", request, rpc_pb2.MoveLeaderResponse)

    async def _compact(self) -> None:
        machine = self._any()
        reply = await self._call(machine, "KV/Range", rpc_pb2.RangeRequest(key=b"x"), rpc_pb2.RangeResponse)
        revision = reply.header.revision - self._rng.randint(0, KEPT_REVISIONS)
        # Compact as close as possible to the oldest revision that a watcher still needs.
        revision = min(revision, *(each.needed() - 1 for each in self._simulation.workloads))
        request = rpc_pb2.CompactionRequest(revision=revision, physical=self._rng.random() < 0.5)
        await self._call(machine, "KV/Compact", request, rpc_pb2.CompactionResponse)

    async def _large_writes(self) -> None:
        """Put large values, which members compress, then delete many keys, which they apply in several steps."""
        machine = self._any()
        for number in range(3):
            value = self._rng.randbytes(500) * self._rng.randint(1, 40)
            put = rpc_pb2.PutRequest(key=b"much/%d" % number, value=value)
            await self._call(machine, "KV/Put", put, rpc_pb2.PutResponse)
        puts = [rpc_pb2.PutRequest(key=b"much/small/%d" % number, value=b"v") for number in range(MANY_KEYS)]
        txn = rpc_pb2.TxnRequest(success=[rpc_pb2.RequestOp(request_put=put) for put in puts])
        await self._call(machine, "KV/Txn", txn, rpc_pb2.TxnResponse)
        delete = rpc_pb2.DeleteRangeRequest(key=b"much/", range_end=b"much0")
        await self._call(self._any(), "KV/DeleteRange", delete, rpc_pb2.DeleteRangeResponse)

    # --- authentication -----------------------------------------------------------------------------------------------

    async def _switch_authentication(self) -> None:
        """Enable and disable authentication repeatedly."""
        await self._pause(0.5, 5)
        user = rpc_pb2.AuthUserAddRequest(name=ROOT, password=PASSWORD)
        await self._call_until_done("Auth/UserAdd", user, rpc_pb2.AuthUserAddResponse, "already exists")
        role = rpc_pb2.AuthRoleAddRequest(name=ROOT)
        await self._call_until_done("Auth/RoleAdd", role, rpc_pb2.AuthRoleAddResponse, "already exists")
        grant = rpc_pb2.AuthUserGrantRoleRequest(user=ROOT, role=ROOT)
        await self._call_until_done("Auth/UserGrantRole", grant, rpc_pb2.AuthUserGrantRoleResponse, "already granted")
        while True:
            await self._call_until_done(
                "Auth/AuthEnable", rpc_pb2.AuthEnableRequest(), rpc_pb2.AuthEnableResponse, "is empty"
            )
            self._simulation.credentials.are_needed = True
            await self._pause(0.5, 4)
            if self._stopped:
                return
            off = rpc_pb2.AuthDisableRequest()
            await self._call_until_done("Auth/AuthDisable", off, rpc_pb2.AuthDisableResponse, "is not enabled")
            self._simulation.credentials.are_needed = False
            await self._pause(0.5, 2)

    async def _pause(self, shortest_s: float, longest_s: float) -> None:
        await asyncio.sleep(self._rng.uniform(shortest_s, longest_s))

    async def _await_change_window(self) -> None:
        """Align membership changes to common points in time, so that they collide."""
        now_s = self._simulation.world.now_s
        await asyncio.sleep(CHANGE_WINDOW_S * self._rng.randint(1, 2) - now_s % CHANGE_WINDOW_S)

    async def _call_until_done(self, method: str, request: Any, response: Any, done: str) -> None:
        """Retry until the call succeeds, or fails with `done`, which means that an earlier attempt succeeded."""
        while True:
            try:
                await self._call(self._any(), method, request, response)
            except RpcError as failure:
                if done not in failure.text:
                    await asyncio.sleep(RETRY_S)
                    continue
            return

    # --- membership ---------------------------------------------------------------------------------------------------

    async def _members(self, machine: Machine) -> Any:
        request = rpc_pb2.MemberListRequest(linearizable=self._rng.random() < 0.5)
        return (await self._call(machine, "Cluster/MemberList", request, rpc_pb2.MemberListResponse)).members

    async def _add_learners(self) -> None:
        for _ in range(self._learners):
            await self._await_change_window()
            if self._stopped:
                return
            (await self._join()).is_learner = True

    async def _replace_members(self) -> None:
        for _ in range(self._replacements):
            await self._await_change_window()
            if self._stopped:
                return
            new = await self._join()
            await self._promote(new)
            await self._remove_other_than(new)

    async def _replace_disk(self) -> None:
        """A member loses its disk and restarts, which must be harmless. It is then removed and added again at the same
        address."""
        if self._rng.random() < 0.7:  # otherwise before all members have published their data directory ids
            await self._pause(2, 6)
        machine = self._any()
        while not self._stopped and not self._all_know(machine):
            await asyncio.sleep(RETRY_S)
        if self._stopped or machine.may_fail or machine.node is None or len(self._simulation.voters()) < 3:
            return  # it is being removed, or its peers would have no quorum without it
        old_id = machine.node.member_id
        machine.is_member = False
        machine.lose_disk()
        await self._pause(0, 3)
        await self._until(lambda each: each if machine.peer_url not in each else None, self._remove, machine.peer_url)
        self._removed.add(old_id)
        machine.is_on = False
        machine.lose_disk()  # it may have created new data under its old id
        await asyncio.sleep(RETRY_S)
        await self._promote(await self._join(machine))

    def _all_know(self, machine: Machine) -> bool:
        """Whether all peers know this member's data directory id, which they need in order to detect a new directory. A
        peer may have been partitioned since bootstrap."""
        own, others = machine.node, [each for each in self._simulation.voters() if each is not machine]
        if own is None:
            return False
        return all(
            each.node is not None and each.node.peer_manager.directories.known(own.member_id) is not None
            for each in others
        )

    async def _join(self, new: Machine | None = None) -> Machine:
        """A new machine joins as a learner."""
        new = new or self._simulation.add_machine()
        url = new.peer_url
        while not new.has_data:  # it fails to start if the membership has changed meanwhile
            added = await self._until(lambda each: each.get(url), self._add, url)
            machines = map(self._simulation.machine_at, added)  # members that have not started yet have no name
            new.join(",".join(f"{each.name}={each.peer_url}" for each in machines))
            await asyncio.sleep(JOINS_WITHIN_S)
        return new

    async def add_voter(self) -> None:
        await self._promote(await self._join())

    async def _promote(self, new: Machine) -> None:
        url = new.peer_url
        await self._until(lambda each: each[url] if not each[url].isLearner else None, self._request_promotion, url)
        new.is_member = True
        new.may_fail = False

    async def _remove_other_than(self, new: Machine) -> None:
        old = self._any()
        while old is new:
            old = self._any()
        old.leave()
        # The request may go to the old member itself, which is shut down permanently after the response.
        await self._until(lambda each: each if old.peer_url not in each else None, self._remove, old.peer_url)
        old.is_member = old.is_on = False

    async def _await_learners(self) -> None:
        """Wait for the learners to catch up. They serve few calls, so only `Invariants` checks their state."""
        machines = self._simulation.machines.values()
        learners = [each for each in machines if each.is_learner]
        wanted = max((each.node.applier.index for each in machines if each.node is not None), default=0)
        for learner in learners:
            while learner.node is None or learner.node.applier.index < wanted:
                await asyncio.sleep(RETRY_S)

    async def _until(
        self, is_done: Callable[[dict[str, Any]], Any], change: Callable[[Machine, dict[str, Any], str], Any], url: str
    ) -> dict[str, Any]:
        """Retry a change until the member list shows it, since a response may be lost. Returns the list by peer URL."""
        while True:
            machine = self._any()
            try:
                listed = await self._members(machine)
                members = {each.peerURLs[0]: each for each in listed if each.ID not in self._removed}
                if is_done(members):
                    return members
                await change(machine, members, url)
            except (RpcError, KeyError):  # KeyError: this member has not heard of the new one yet
                await asyncio.sleep(RETRY_S)

    async def _add(self, machine: Machine, _members: dict[str, Any], url: str) -> None:
        request = rpc_pb2.MemberAddRequest(peerURLs=[url], isLearner=True)
        await self._call(machine, "Cluster/MemberAdd", request, rpc_pb2.MemberAddResponse)

    async def _request_promotion(self, machine: Machine, members: dict[str, Any], url: str) -> None:
        request = rpc_pb2.MemberPromoteRequest(ID=members[url].ID)
        await self._call(machine, "Cluster/MemberPromote", request, rpc_pb2.MemberPromoteResponse)

    async def _remove(self, machine: Machine, members: dict[str, Any], url: str) -> None:
        request = rpc_pb2.MemberRemoveRequest(ID=members[url].ID)
        await self._call(machine, "Cluster/MemberRemove", request, rpc_pb2.MemberRemoveResponse)
