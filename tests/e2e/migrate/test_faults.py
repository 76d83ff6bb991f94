"""A running cluster moves to another one while members and the import itself are killed."""

from __future__ import annotations

import random
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from raftkv.client import Client, EtcdError, Op
from tests.e2e.backup.support import Histories
from tests.e2e.migrate.support import Import, RunImport, content
from tests.support import etcd_tools
from tests.support.cluster import Cluster
from tests.support.patience import PATIENCE_S
from tests.support.processes import RAFTKV, Program, Server
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

KEYS = 500


class Clients:
    """Two threads that put, delete and move keys, with and without leases, as long as the block runs."""

    def __init__(self, endpoints: list[str]) -> None:
        self._endpoints = endpoints
        self._stopping = threading.Event()
        self._threads = [threading.Thread(target=self._work, args=(seed,)) for seed in range(2)]
        self.done = 0

    def __enter__(self) -> Clients:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_exception: object) -> None:
        self._stopping.set()
        for thread in self._threads:
            thread.join()

    def wait_more(self, count: int = 300) -> None:
        goal = self.done + count
        wait_until(f"clients do {count} more writes", lambda: self.done >= goal, 120)

    def _work(self, seed: int) -> None:
        chance = random.Random(seed)
        with Client(self._endpoints, timeout=PATIENCE_S) as client:
            leases = [0, 0, client.leases.grant(3600).id]
            while not self._stopping.is_set():
                keys = [f"k{chance.randrange(KEYS)}" for _ in range(2)]
                try:
                    self._write(client, chance, keys, chance.choice(leases))
                except EtcdError:
                    continue  # a member was killed: whether it was done does not matter here
                self.done += 1

    def _write(self, client: Client, chance: random.Random, keys: list[str], lease: int) -> None:
        match chance.randrange(4):
            case 0:
                client.delete(keys[0])
            case 1 if keys[0] != keys[1]:
                client.txn().then(Op.delete(keys[0]), Op.put(keys[1], keys[0], lease=lease)).commit()
            case _:
                client.put(keys[0], str(chance.random()), lease=lease)


def _raftkv(_directory: Path) -> Program:
    return RAFTKV


@pytest.fixture
def clusters(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[tuple[Cluster, Cluster]]:
    """Source and target, of three members each."""
    made: list[Cluster] = []
    try:
        for name, program in zip(("old", "new"), request.param, strict=True):
            try:
                made.append(Cluster(program(tmp_path), tmp_path / name))
            except etcd_tools.ToolMissingError as missing:
                pytest.skip(str(missing))
        for cluster in made:
            cluster.start()
        yield made[0], made[1]
    finally:
        for cluster in made:
            cluster.discard()


@pytest.mark.parametrize(
    "clusters",
    [
        (etcd_tools.etcd_program, _raftkv),
        (etcd_tools.older_etcd_program, _raftkv),
        (_raftkv, etcd_tools.etcd_program),
    ],
    ids=["from-etcd", "from-etcd-3.5.1", "to-etcd"],
    indirect=True,
)
def test_nothing_is_lost_when_members_and_the_import_are_killed(
    clusters: tuple[Cluster, Cluster], run_import: RunImport, tmp_path: Path
) -> None:
    old, new = clusters
    sources, targets = ([member.endpoint for member in cluster.members] for cluster in clusters)
    flags = ("--from", ",".join(sources), "--endpoints", ",".join(targets))
    with Client(sources, timeout=60) as source, Client(targets, timeout=60) as target:
        for start in range(0, 5000, 100):
            source.txn().then(*(Op.put(f"first/{number}", "x" * 200) for number in range(start, start + 100))).commit()
        with Clients(sources) as clients:
            clients.wait_more(50)
            with Import(tmp_path, *flags):
                wait_until("the copy has started", lambda: target.count() > 100, 120)
            with Import(tmp_path, *flags) as running:  # the first one was killed
                running.wait_follows()
                clients.wait_more()
                leader = new.leader()
                new.kill9(leader)
                clients.wait_more()
                member = old.members[0]
                old.kill9(member)
                clients.wait_more()
                new.restart(leader)
                old.restart(member)
                assert running.process.poll() is None, running.text
            clients.wait_more()  # the second one was killed
        code, text = run_import(*flags, "--until-synced")
        assert code == 0, text
        assert content(target) == content(source)
        assert len(content(source)) > 5000
        new.wait_same_hash()


def test_a_restored_source_does_not_overwrite_the_target(target: Client, run_import: RunImport, tmp_path: Path) -> None:
    """The target may have the only copy of the lost writes."""
    old, backup = Server(RAFTKV, tmp_path / "old").start(), tmp_path / "backup.db"
    sides = (f"--from={old.endpoint}", f"--endpoints={target.endpoints[0]}")
    try:
        with Client(old.endpoint, timeout=60) as source:
            source.put("k", "saved")
            source.maintenance.snapshot(backup)
            source.put("k", "lost")
        with Import(tmp_path, *sides) as running:
            running.wait_follows()
            Histories(old).recreate(backup)
            assert running.wait_exit() == 1
            assert "the source was restored" in running.text
        assert run_import(*sides, "--until-synced")[0] == 1
        assert content(target) == {b"k": (b"lost", 0)}
        assert run_import(*sides, "--until-synced", "--replace")[0] == 0
        assert content(target) == {b"k": (b"saved", 0)}
    finally:
        old.stop()
