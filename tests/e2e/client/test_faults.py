"""raftkv's client while members are killed and paused under load: no acknowledged write is lost, a failed call has the
effect that its error promises, and a watch gets every event exactly once.
"""

from __future__ import annotations

import asyncio
import itertools
import threading
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from raftkv.client import AsyncClient, Client, OutcomeUnknown, Unavailable
from tests.support import etcd_tools
from tests.support.cluster import Cluster
from tests.support.processes import RAFTKV, Program
from tests.support.waiting import wait_until

CALL_EXPIRES_S = 2
WRITERS = 12
PUTS = 50
"""Minimum number of acknowledged puts between two faults."""


def _program(name: str, directory: Path) -> Program:
    if name == "raftkv":
        return RAFTKV
    try:
        find = etcd_tools.older_etcd_program if name == "etcd-3.5.1" else etcd_tools.etcd_program
        return find(directory)
    except etcd_tools.ToolMissingError as reason:
        pytest.skip(str(reason))


@pytest.fixture(params=["raftkv", "etcd-3.5.1", "etcd-3.7.4"])
def cluster(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Cluster]:
    program = _program(request.param, tmp_path)
    cluster = Cluster(program, tmp_path)
    try:
        yield cluster.start()
    finally:
        cluster.discard()


class Writers:
    """Threads that put new keys, and record the outcome of each put."""

    def __init__(self, client: Client) -> None:
        self.done: list[bytes] = []
        self.not_done: list[bytes] = []
        self.unknown: list[bytes] = []
        self._client = client
        self._ends = threading.Event()
        self._progress = threading.Condition()
        self._threads = [threading.Thread(target=self._write, args=(number,)) for number in range(WRITERS)]
        for thread in self._threads:
            thread.start()

    def wait_for_puts(self, count: int = PUTS) -> None:
        with self._progress:
            wanted = len(self.done) + count
            assert self._progress.wait_for(lambda: len(self.done) >= wanted, 120), "the writers make no progress"

    def end(self) -> None:
        self._ends.set()
        for thread in self._threads:
            thread.join()

    def _write(self, writer: int) -> None:
        number = 0
        while not self._ends.is_set():
            key = b"load/%d/%06d" % (writer, number)
            number += 1
            try:
                self._client.put(key, b"x")
            except OutcomeUnknown:
                self.unknown.append(key)
            except Unavailable:
                self.not_done.append(key)
            else:
                with self._progress:
                    self.done.append(key)
                    self._progress.notify_all()


def _end_revision(endpoint: str) -> int:
    with Client(endpoint, timeout=120, wait_for_ready=True) as client:
        return client.get("load/end").mod_revision


@pytest.mark.slow
def test_no_write_or_event_is_lost_or_duplicated(cluster: Cluster, request: pytest.FixtureRequest) -> None:
    endpoints = [member.endpoint for member in cluster.members]
    seen: list[tuple[int, bytes]] = []
    with Client(endpoints, timeout=CALL_EXPIRES_S) as client, client.watch(prefix="load/") as events:
        watcher = threading.Thread(target=lambda: seen.extend((event.revision, event.key) for event in events))
        watcher.start()
        writers = Writers(client)
        try:
            for fault in _faults(cluster):
                writers.wait_for_puts()
                fault()
            writers.wait_for_puts()
        finally:
            writers.end()
        client.with_timeout(60).put("load/end", "")
        stored = {kv.key: kv.mod_revision for kv in client.with_timeout(60).scan(prefix="load/")}
        wait_until("the watch has the last event", lambda: seen and seen[-1][1] == b"load/end", 120)
        events.cancel()
        watcher.join()
    if "etcd-3.5.1" in request.node.name and len({_end_revision(each) for each in endpoints}) > 1:
        pytest.skip("not applicable: the members differ, as etcd before 3.5.3 can lose a write when it is killed")
    _check(stored, seen, writers.done, writers.not_done, writers.unknown)


@pytest.mark.slow
def test_no_write_or_event_is_lost_or_duplicated_with_asyncio(tmp_path: Path) -> None:
    cluster = Cluster(RAFTKV, tmp_path)
    done: list[bytes] = []
    not_done: list[bytes] = []
    unknown: list[bytes] = []
    seen: list[tuple[int, bytes]] = []

    async def write(client: AsyncClient, writer: int) -> None:
        for number in itertools.count():
            key = b"load/%d/%06d" % (writer, number)
            try:
                await client.put(key, b"x")
            except OutcomeUnknown:
                unknown.append(key)
            except Unavailable:
                not_done.append(key)
            except asyncio.CancelledError:
                unknown.append(key)
                raise
            else:
                done.append(key)

    async def wait_for_puts() -> None:
        wanted = len(done) + PUTS
        async with asyncio.timeout(120):
            while len(done) < wanted:
                await asyncio.sleep(0.01)

    async def use() -> dict[bytes, int]:
        endpoints = [member.endpoint for member in cluster.members]
        async with AsyncClient(endpoints, timeout=CALL_EXPIRES_S) as client, client.watch(prefix="load/") as events:
            writers = [asyncio.create_task(write(client, number)) for number in range(WRITERS)]
            for fault in _faults(cluster):
                await wait_for_puts()
                await asyncio.to_thread(fault)
            await wait_for_puts()
            for writer in writers:
                writer.cancel()
            await asyncio.wait(writers)
            patient = client.with_timeout(60)
            last = (await patient.put("load/end", "")).revision
            async with asyncio.timeout(120):
                while not seen or seen[-1][0] < last:
                    event = await anext(events)
                    seen.append((event.revision, event.key))
            return {kv.key: kv.mod_revision async for kv in patient.scan(prefix="load/")}

    try:
        cluster.start()
        stored = asyncio.run(use())
    finally:
        cluster.discard()
    _check(stored, seen, done, not_done, unknown)


def _check(
    stored: dict[bytes, int],
    seen: list[tuple[int, bytes]],
    done: list[bytes],
    not_done: list[bytes],
    unknown: list[bytes],
) -> None:
    """`stored`: the keys of the store, with their revisions."""
    assert set(done) <= stored.keys()
    assert stored.keys().isdisjoint(not_done)
    assert stored.keys() <= {b"load/end", *done, *unknown}
    assert seen == sorted((revision, key) for key, revision in stored.items())


def _faults(cluster: Cluster) -> list[Callable[[], None]]:
    """The client starts with the first member, so most faults hit that one."""
    first = cluster.members[0]
    leader = cluster.leader()
    return [first.pause, first.resume, leader.kill9, lambda: cluster.restart(leader), first.kill9, first.spawn]
