"""With any links broken, what `raftkv status` and the console say matches what the cluster then does."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Collection, Iterable
from functools import partial
from itertools import combinations, permutations
from pathlib import Path
from typing import Any, Final

import pytest

from raftkv.api.http import metric_readers
from raftkv.api.http.member_page import describe
from raftkv.api.inspect.relay import NO_RESPONSE
from raftkv.api.services import Services
from raftkv.client import AsyncClient, EtcdError
from raftkv.observability.health.collector import Collector
from raftkv.observability.health.commands import Caller
from raftkv.observability.health.findings import findings
from raftkv.observability.health.metrics import Metrics
from raftkv.observability.health.summary import as_json
from raftkv.observability.health.view import Outage, Pages, Report
from raftkv.observability.metrics.exposition import Exposition
from raftkv.observability.metrics.tables import BY_NAME
from raftkv.pb import inspect_pb2, rpc_pb2
from raftkv.server.node import Node
from raftkv.server.timeline.contacts import SILENT_S
from tests.sim import machine, simulation
from tests.sim.faults import Nemesis
from tests.sim.machine import Machine
from tests.sim.scenario import Scenario

pytestmark = pytest.mark.slow

Pattern = tuple[tuple[int, int], ...]
"""The broken links, as (from, to). Member 0 is the leader when they break."""

SETTLES_S: Final = 12.0
"""Enough to notice a silent link, and to move the leadership away from it."""
STAYS_S: Final = 8.0
ELECTS_S: Final = 8.0


def network_metrics(node: Node, _families: Iterable[str] = ()) -> str:
    """Simulated members have no /metrics. This is the part of it that describes links."""
    name = "etcd_network_active_peers"
    return Exposition([BY_NAME[name]], {name: metric_readers._network(node)[name]}).excerpt({name})


class BrokenLinks(simulation.Simulation):
    def __init__(self, pattern: Pattern, how: str, scenario: Scenario, root: Path) -> None:
        """`how`: the set of `Network` that gets the links."""
        super().__init__(scenario, root)
        self._pattern = pattern
        self._how = how
        self._broken: set[tuple[str, str]] = set()

    async def _work(self, nemesis: Nemesis) -> None:
        for each in self.voters():
            each.start()
        await asyncio.sleep(simulation.LEADS_BY_S)
        assert await self._writable() == self.members()
        self.world.after(0.0, self._break_links)
        await asyncio.sleep(SETTLES_S)
        status = await self._check_verdicts()
        assert (status["verdict"] == "healthy") == (not self._broken), status["text"]
        assert {(each["from"], each["to"]) for each in status["links"] if each["state"] != "up"} == self._broken
        if status["verdict"] != "down":
            await self._check_leadership()
            await self._check_tolerance(status["failures_tolerated"])

    def check_results(self) -> None:
        """There are no workloads, and so no histories."""

    def _break_links(self) -> None:
        names = [each.name for each in sorted(self.voters(), key=lambda each: not each.leads)]
        self._broken = {(names[source], names[target]) for source, target in self._pattern}
        getattr(self.network, self._how).update(self._broken)
        if self._how == "cut":  # TCP needs packets both ways
            self._broken |= {(target, source) for source, target in self._broken}
        else:
            self.network.reset(self._broken)

    async def _check_verdicts(self) -> dict[str, Any]:
        status = await self._status()
        consoles = {name: await self._console(name) for name in self.members()}
        writable = await self._writable()
        assert (status["verdict"] != "down") == bool(writable), status["text"]
        assert not status["may_have_quorum_elsewhere"]
        for name, console in consoles.items():
            if console.may_have_quorum_elsewhere:
                assert name not in writable, console.text
            else:
                assert (console.verdict != "down") == bool(writable), console.text
            assert (console.verdict == "healthy") == (status["verdict"] == "healthy"), console.text
            assert not [each for each in console.findings if "recovery.md" in each.remedy or " is down:" in each.text]
        return status

    async def _check_leadership(self) -> None:
        everyone = self.members()
        if any(self._reach(each, everyone) == len(everyone) for each in everyone):
            assert await self._writable() == everyone
        before = [(each.name, node_of(each).rawnode.term) for each in self.voters() if each.leads]
        await asyncio.sleep(STAYS_S)
        assert [(each.name, node_of(each).rawnode.term) for each in self.voters() if each.leads] == before

    async def _check_tolerance(self, promised: int) -> None:
        if promised:
            assert await self._survives(promised)
        # Among five, an election that is not certain to succeed may still do so.
        assert not await self._survives(1) or self.scenario.members > 3

    async def _survives(self, count: int) -> bool:
        """Kill the members whose loss leaves the others worst connected, with the leader if it makes no difference."""

        def rest(victims: Collection[Machine]) -> tuple[list[int], bool]:
            left = [each.name for each in self.voters() if each not in victims]
            reaches = sorted((self._reach(each, left) for each in left), reverse=True)
            return reaches, not any(each.leads for each in victims)

        for victim in min(combinations(self.voters(), count), key=rest):
            victim.destroy()
        await asyncio.sleep(ELECTS_S)
        return bool((await self._check_verdicts())["verdict"] != "down")

    def _reach(self, name: str, among: Iterable[str]) -> int:
        return sum(not {(name, other), (other, name)} & self._broken for other in among)

    async def _writable(self) -> list[str]:
        async def writes(name: str) -> bool:
            async with self.connect(name, 2.0) as client:
                try:
                    await client.put("key", name)
                except EtcdError:
                    return False
            return True

        results = await asyncio.gather(*map(writes, self.members()))
        return [name for name, has_written in zip(self.members(), results, strict=True) if has_written]

    async def _status(self) -> dict[str, Any]:
        """`raftkv status -o json`, from a machine that reaches all members."""
        first = node_of(self.voters()[0])
        collector = Collector(first.cluster_id, (each.to_message() for each in first.members))
        for each in self.voters():
            async with self.connect(each.name, 5.0) as client:
                status = await client.call(
                    "etcdserverpb.Maintenance/Status", rpc_pb2.StatusRequest(), rpc_pb2.StatusResponse
                )
            node = node_of(each)
            pages = Pages(Metrics(network_metrics(node)), describe(node), None)
            collector.add(node.member_id, Report(each.client_address, status, (), pages))
        for killed in collector.pending:
            collector.add(killed.ID, "Connection refused", Outage.REFUSED)
        view = collector.view()
        return as_json(view, findings(view, 0.0, Caller()))

    async def _console(self, name: str) -> inspect_pb2.ClusterResponse:
        async with self.connect(name, 5.0) as client:
            return await client.call(
                "raftkvpb.Inspect/Cluster", inspect_pb2.ClusterRequest(), inspect_pb2.ClusterResponse
            )

    def connect(self, member: str, timeout_s: float) -> AsyncClient:
        """Never requires a leader."""
        return AsyncClient(self.machines[member].client_address, timeout=timeout_s, require_leader=False)


class FreshPartition(BrokenLinks):
    """Asks every second after the cut, on both sides, while the connections are still open and after they close."""

    async def _work(self, nemesis: Nemesis) -> None:
        for each in self.voters():
            each.start()
        await asyncio.sleep(simulation.LEADS_BY_S)
        assert await self._writable() == self.members()
        self.world.after(0.0, self._break_links)
        await asyncio.sleep(0.1)
        await asyncio.gather(*(self._check_at(second) for second in range(9)))

    async def _check_at(self, second: int) -> None:
        await asyncio.sleep(second)
        status, *_ = await asyncio.gather(self._status(), *map(self._check_console, self.members()))
        texts = {each["text"] for each in status["findings"]}
        assert len(texts) <= 1, texts
        if second > SILENT_S:
            assert "The network is partitioned" in texts.pop()
            assert {(each["from"], each["to"]) for each in status["links"] if each["state"] != "up"} == self._broken

    async def _check_console(self, name: str) -> None:
        console = await self._console(name)
        beyond = {target for source, target in self._broken if source == name}
        here = len(self.members()) - len(beyond)
        assert len(console.findings) == 1, console.findings
        assert ", ".join(sorted(beyond)) in console.findings[0].text
        assert {each.name: each.error for each in console.members if each.error} == dict.fromkeys(beyond, NO_RESPONSE)
        assert sum(each.state == "up" for each in console.links) == here * (here - 1)
        assert not [each for each in console.members if each.name in beyond and each.state == "leader"]
        if here < len(beyond):
            assert "cannot reach a majority, so writes fail here" in console.text
        else:
            assert f"{here} of {len(self.members())} members are reachable" in console.text


def node_of(running: Machine) -> Node:
    assert running.node is not None
    return running.node


def play(
    monkeypatch: pytest.MonkeyPatch,
    members: int,
    pattern: Pattern,
    how: str,
    seed: int,
    story: type[BrokenLinks] = BrokenLinks,
) -> None:
    monkeypatch.setattr(simulation, "Simulation", partial(story, pattern, how))
    monkeypatch.setattr(
        machine, "Services", lambda node, counts, _: Services(node, counts, partial(network_metrics, node))
    )
    outcome = simulation.run(Scenario(seed, (), (), (), members=members))
    assert not outcome.failure, f"{how} {label(pattern)}\n{outcome.trace}"


def subsets(links: Iterable[tuple[int, int]]) -> list[Pattern]:
    listed = list(links)
    return [each for size in range(len(listed) + 1) for each in combinations(listed, size)]


def label(pattern: Pattern) -> str:
    return ",".join(f"{source}to{target}" for source, target in pattern) or "none"


@pytest.mark.parametrize("pattern", subsets(permutations(range(3), 2)), ids=label)
def test_three_members_with_refused_connections(monkeypatch: pytest.MonkeyPatch, pattern: Pattern) -> None:
    play(monkeypatch, 3, pattern, "refusing", len(pattern))


@pytest.mark.parametrize("pattern", subsets(combinations(range(3), 2))[1:], ids=label)
def test_three_members_with_dropped_packets(monkeypatch: pytest.MonkeyPatch, pattern: Pattern) -> None:
    play(monkeypatch, 3, pattern, "cut", len(pattern))


@pytest.mark.parametrize(("members", "minority"), [(3, [0]), (3, [1]), (5, [0]), (5, [0, 1]), (5, [1, 2])], ids=str)
def test_a_partition_is_one_true_finding_at_every_moment(
    monkeypatch: pytest.MonkeyPatch, members: int, minority: list[int]
) -> None:
    pattern = tuple(pair for pair in permutations(range(members), 2) if (pair[0] in minority) != (pair[1] in minority))
    play(monkeypatch, members, pattern, "cut", len(pattern), FreshPartition)


@pytest.mark.parametrize("seed", range(12))
def test_five_members_with_random_links_broken(monkeypatch: pytest.MonkeyPatch, seed: int) -> None:
    rng = random.Random(seed)
    pattern = tuple(rng.sample(list(permutations(range(5), 2)), 1 + seed % 12))
    play(monkeypatch, 5, pattern, rng.choice(("refusing", "resetting", "cut")), seed)
