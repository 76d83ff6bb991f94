"""A simulated operator, who compacts, defragments, transfers leadership and replaces members during a run."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from chaos.harness.admin import ROOT
from raftkv.pb import rpc_pb2
from raftkv.rpc.codes import RpcError
from tests.sim.bulk_workload import BulkWorkload
from tests.sim.credentials import PASSWORD
from tests.sim.faults import CHANGE_WINDOW_S
from tests.sim.invariants import InvariantViolation
from tests.sim.network import Channel
from tests.sim.quota_workload import QuotaWorkload

if TYPE_CHECKING:
    from tests.sim.machine import Machine
    from tests.sim.simulation import Simulation

TIMEOUT_S: Final = 4.0
RETRY_S: Final = 0.3
JOINS_WITHIN_S: Final = 0.5
KEPT_REVISIONS: Final = 30
MANY_KEYS: Final = 60
DELETE_AFTER_S: Final = 0.05
READS_AFTER_S: Final = (0.3, 0.5, 0.8)
"""After a removal was requested: see `Nemesis.pause_in_change`."""
ABSENT_URL: Final = "http://10.0.1.{}:2380"
"""For members that are added but never started."""


class Operator:
    def __init__(self, simulation: Simulation, jobs: Sequence[str]) -> None:
        """`jobs`: names from `scenario.OPERATIONS`, `INDEPENDENT_OPERATIONS` and `RESIZINGS`."""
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
        resizings = {"shrink": self._shrink, "change_concurrently": self._change_concurrently}
        self._resizings = [job for name, job in resizings.items() if name in jobs]
        self._authenticates = "authenticate" in jobs
        self._has_bulk_workload = "bulk_changes" in jobs
        self._has_quota_workload = "quotas" in jobs
        self._learners = jobs.count("add_learner")
        self._replacements = sum(name in jobs for name in ("replace_member", "replace_another"))
        self._loses_disk = "lose_disk" in jobs
        self._loses_volumes = "lose_volumes" in jobs
        self._removed: set[int] = set()
        """The ids of removed members. Some members may still list them."""
        self._tasks: list[asyncio.Task[None]] = []
        self.done: set[str] = set()
        """The periodic jobs and resizings that have succeeded at least once."""

    @property
    def new_members(self) -> int:
        """The maximum number of machines that the operator adds."""
        return self._learners + self._replacements

    def start(self) -> None:
        work = [self._repeat(name, job) for name, job in self._repeated.items()]
        work += [self._add_learners(), self._replace_members(), *(job() for job in self._resizings)]
        if self._authenticates:
            work.append(self._switch_authentication())
        if self._loses_disk:
            work.append(self._replace_disk())
        if self._loses_volumes:
            work.append(self._lose_volumes())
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
        await self._put_many(machine)
        await self._delete_many(self._any())

    async def _put_many(self, machine: Machine) -> None:
        puts = [rpc_pb2.PutRequest(key=b"much/small/%d" % number, value=b"v") for number in range(MANY_KEYS)]
        txn = rpc_pb2.TxnRequest(success=[rpc_pb2.RequestOp(request_put=put) for put in puts])
        await self._call(machine, "KV/Txn", txn, rpc_pb2.TxnResponse)

    async def _delete_many(self, machine: Machine) -> None:
        delete = rpc_pb2.DeleteRangeRequest(key=b"much/", range_end=b"much0")
        await self._call(machine, "KV/DeleteRange", delete, rpc_pb2.DeleteRangeResponse)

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

    async def _await_change_window(self, max_windows: int = 2) -> None:
        """Align membership changes to common points in time, so that they collide."""
        now_s = self._simulation.world.now_s - self._simulation.began_s
        await asyncio.sleep(CHANGE_WINDOW_S * self._rng.randint(1, max_windows) - now_s % CHANGE_WINDOW_S)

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

    async def _listing(self) -> dict[str, Any]:
        """The member list by peer URL, as soon as any member responds."""
        while True:
            with suppress(RpcError):
                return {each.peerURLs[0]: each for each in await self._members(self._any())}
            await asyncio.sleep(RETRY_S)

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

    async def _shrink(self) -> None:
        """Remove voters until one is left. A long entry follows each removal, so that members apply at different
        times what they have committed together."""
        while len(self._simulation.voters()) > 1:
            old, asked = self._any(), self._any()
            members = await self._listing()
            await self._pause(0.5, 1)
            await _all_of(self._put_many(asked))
            await self._await_change_window(1)
            old.leave()
            voters = self._simulation.voters()
            reads = [
                _after(delay_s, self._read, each) for delay_s in READS_AFTER_S for each in voters if each is not old
            ]
            delete = _after(DELETE_AFTER_S, self._delete_many, asked)
            await _all_of(self._remove(asked, members, old.peer_url), delete, *reads)
            await self._retire(old)
        self.done.add("shrink")

    async def _read(self, machine: Machine) -> None:
        """`Monitors` checks the read."""
        await self._call(machine, "KV/Range", rpc_pb2.RangeRequest(key=b"x"), rpc_pb2.RangeResponse)

    async def _change_concurrently(self) -> None:
        """Several members get changes at the same time, of which each alone would be harmless. Those that are accepted
        must not cost the quorum."""
        await self._await_change_window()
        voters = self._simulation.voters()
        # Two stay, because a single voter may add one that is not running.
        leaving = self._rng.sample(voters, self._rng.randint(0, len(voters) - 2))
        absent = [ABSENT_URL.format(number) for number in range(self._rng.randint(max(0, 3 - len(leaving)), 4))]
        members = await self._listing()
        for each in leaving:
            each.leave()
        changes = [self._remove(self._any(), members, each.peer_url) for each in leaving]
        changes += [self._add(self._any(), members, url, is_learner=False) for url in absent]
        self._rng.shuffle(changes)
        await _all_of(*changes)
        self._check_quorum()
        for url in absent:
            await self._until(lambda each, url=url: url not in each, self._remove, url)
        for each in leaving:
            await self._retire(each)
        self.done.add("change_concurrently")

    def _check_quorum(self) -> None:
        """The members that are meant to run must be a majority of the latest configuration."""
        machines = self._simulation.machines.values()
        nodes = [each.node for each in machines if each.node is not None]
        if nodes:
            members = max(nodes, key=lambda node: node.applier.index).members
            urls = [each.peer_urls[0] for each in members if not each.is_learner]
            running = sum(each.is_on and each.peer_url in urls for each in machines)
            if 2 * running <= len(urls):
                raise InvariantViolation(
                    f"membership changes have cost the quorum: {running} of {len(urls)} voters run"
                )

    async def _retire(self, old: Machine) -> None:
        """Remove a member, and shut it down once those that stay know of it. Until then they may need its vote."""
        old.leave()
        await self._until(lambda each: old.peer_url not in each, self._remove, old.peer_url)
        while not all(each.may_fail or _has_removed(each, old) for each in self._simulation.voters()):
            await asyncio.sleep(RETRY_S)
        old.is_member = old.is_on = False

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

    async def _lose_volumes(self) -> None:
        """A minority loses its disks, and must rejoin without any help, also if a member crashes between two steps."""
        await self._pause(0, 4)
        voters = self._simulation.voters()
        lost = self._rng.sample(voters, self._rng.randint(1, len(voters) // 2))
        while not all(map(self._all_know, lost)):
            await asyncio.sleep(RETRY_S)
        old_ids = {each.peer_url: each.node.member_id for each in lost}
        for each in lost:
            each.is_member = False
            each.lose_volume()
        for each in self._simulation.voters():
            if self._rng.random() < 0.5:
                each.on_new_members = partial(self._crash, each, *self._rng.sample(lost, self._rng.randint(0, 1)))

        def is_back(machine: Machine, members: dict[str, Any]) -> bool:
            new = members.get(machine.peer_url)
            return new is not None and not new.isLearner and old_ids[machine.peer_url] != new.ID

        for each in lost:
            while not is_back(each, await self._listing()):
                await asyncio.sleep(RETRY_S)
            each.is_member = True
        for each in voters:
            each.on_new_members = None
        self.done.add("lose_volumes")

    @staticmethod
    def _crash(*machines: Machine) -> None:
        for each in machines:
            each.cut_power()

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

    async def _add(self, machine: Machine, _members: dict[str, Any], url: str, *, is_learner: bool = True) -> None:
        request = rpc_pb2.MemberAddRequest(peerURLs=[url], isLearner=is_learner)
        await self._call(machine, "Cluster/MemberAdd", request, rpc_pb2.MemberAddResponse)

    async def _request_promotion(self, machine: Machine, members: dict[str, Any], url: str) -> None:
        request = rpc_pb2.MemberPromoteRequest(ID=members[url].ID)
        await self._call(machine, "Cluster/MemberPromote", request, rpc_pb2.MemberPromoteResponse)

    async def _remove(self, machine: Machine, members: dict[str, Any], url: str) -> None:
        request = rpc_pb2.MemberRemoveRequest(ID=members[url].ID)
        await self._call(machine, "Cluster/MemberRemove", request, rpc_pb2.MemberRemoveResponse)


def _has_removed(machine: Machine, old: Machine) -> bool:
    return machine.node is not None and all(old.peer_url not in each.peer_urls for each in machine.node.members)


async def _after(delay_s: float, call: Callable[[Machine], Awaitable[None]], machine: Machine) -> None:
    await asyncio.sleep(delay_s)
    await call(machine)


async def _all_of(*calls: Awaitable[None]) -> None:
    """Make the calls concurrently. Any of them may fail."""

    async def attempt(call: Awaitable[None]) -> None:
        with suppress(RpcError):
            await call

    await asyncio.gather(*map(attempt, calls))
