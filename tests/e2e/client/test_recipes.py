"""The recipes in docs/guide/client-recipes.md, and `refresh_endpoints`, while the leader is killed."""

import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from types import SimpleNamespace
from typing import Any

import pytest

from raftkv.client import Client, Leadership, NotFound, Op
from tests.support.cluster import Cluster
from tests.support.manual import blocks, section
from tests.support.patience import PATIENCE_S
from tests.support.waiting import wait_until


@pytest.fixture(scope="module")
def cluster(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    cluster = Cluster(request.getfixturevalue(request.param), tmp_path_factory.mktemp("recipes"))
    try:
        yield cluster.start()
    finally:
        cluster.discard()


@pytest.fixture(scope="module")
def recipes() -> SimpleNamespace:
    names: dict[str, Any] = {}
    page = "docs/guide/client-recipes.md"
    exec(compile("\n".join(blocks("python", section(page))), page, "exec"), names)
    return SimpleNamespace(**names)


@pytest.mark.parametrize("cluster", ["subject_program", "etcd_program"], indirect=True)
def test_recipes_outlast_a_leader_kill(cluster: Cluster, recipes: SimpleNamespace) -> None:
    """All three run at once, connected to the member that is killed."""
    victim = cluster.start().leader()
    client = Client([each.endpoint for each in (victim, *cluster.others(victim))], timeout=PATIENCE_S)
    stops = {name: threading.Event() for name in ("a", "b")}
    steps: list[tuple[str, int]] = []

    def schedule(name: str) -> None:
        def step(candidate: Leadership) -> None:
            if done := client.txn().when(candidate.guard).then(Op.put("scheduled", name)).commit():
                assert done.revision > candidate.token
                steps.append((name, candidate.token))

        recipes.lead(client, name, step, stops[name])

    def next_leader() -> tuple[str, int]:
        count = len(steps)
        wait_until("a leader works", lambda: len(steps) > count)
        return steps[-1]

    def check_all(number: int, names: list[str]) -> None:
        revision = recipes.publish(client, {"min": number, "max": number + 1})
        assert config.wait_for(lambda: config.revision >= revision, 60)
        assert recipes.settings(config) == {"min": number, "max": number + 1}
        assert instances.wait_for(lambda: recipes.addresses(instances) == names, 60)
        next_leader()

    config, instances = client.cache("config/"), client.cache("services/api/")
    with client, config, instances, ThreadPoolExecutor(4) as threads:
        running = [threads.submit(recipes.register, client, "api", name, stop) for name, stop in stops.items()]
        running += [threads.submit(schedule, name) for name in stops]
        try:
            check_all(1, ["a", "b"])
            victim.kill9()
            cluster.leader()
            check_all(2, ["a", "b"])

            _, token = next_leader()
            registered = client.put("marker", "").revision
            for lease in client.leases.list():  # as after an outage that is longer than the TTL
                with suppress(NotFound):  # a candidate has withdrawn meanwhile
                    client.leases.revoke(lease)
            assert instances.wait_for(lambda: sum(kv.mod_revision > registered for kv in instances.values()) == 2, 60)
            wait_until("a new term begins", lambda: steps[-1][1] > token)

            leader, _ = next_leader()
            (other,) = stops.keys() - {leader}
            stops[leader].set()
            wait_until("the other instance leads", lambda: steps[-1][0] == other)
            check_all(3, [other])
        finally:
            for stop in stops.values():
                stop.set()
        for each in running:
            each.result()
    assert len(set(steps)) == len({token for _, token in steps}), "two leaders had the same token"


@pytest.mark.parametrize("cluster", ["subject_program"], indirect=True)
def test_endpoints_follow_the_members(cluster: Cluster) -> None:
    seed = cluster.leader()
    # Prefer a member that is already dead: after a restart, removals are rejected for five seconds.
    others = [each for each in cluster.members if each is not seed]
    removed, last = sorted(others, key=lambda each: each in cluster.serving())
    with Client(seed.endpoint, timeout=60, refresh_endpoints=0.05) as client:
        written = client.put("a", "1")
        wait_until("all are known", lambda: set(client.endpoints) == {each.client_url for each in cluster.members})
        removed.end()
        cluster.remove(removed, via=seed)
        wait_until("one is dropped", lambda: client.endpoints == (seed.client_url, last.client_url))
        seed.kill9()
        assert client.range(serializable=True).header.member_id != written.header.member_id
