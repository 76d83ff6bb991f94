"""Watches on every member get every event once and in order while leaders are killed, stopped and paused."""

from __future__ import annotations

import asyncio
import threading
import time
from collections.abc import Callable
from contextlib import ExitStack

import pytest

from raftkv.client import AsyncClient
from raftkv.pb import rpc_pb2
from raftkv.rpc.limits import DEFAULT_LIMITS
from tests.cluster.cluster_load import ClusterLoad, check_all_members_have
from tests.support.async_waiting import until
from tests.support.cluster import ELECTION_S, Cluster, Member
from tests.support.member_client import Event, WatchStream
from tests.support.processes import RAFTKV
from tests.support.waiting import stays_true, wait_until

pytestmark = pytest.mark.crash

_MARKER = b"load/~"
"""Written last. It sorts after all other keys of the load."""
_WRITES = 60


class ResumingWatch:
    """Watches one member, and resumes from the next revision whenever its stream closes."""

    def __init__(self, member: Member) -> None:
        self.member = member
        self._streams: list[WatchStream] = []
        """All streams so far. At most the last one is open."""
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._watch_until_stopped)

    def events(self) -> list[Event]:
        return [event for stream in list(self._streams) for event in stream.events()]

    def created(self) -> int:
        """The number of times the watch was created."""
        return sum(response.created for stream in list(self._streams) for response in stream.responses)

    def canceled(self) -> bool:
        """Whether the member has cancelled the watch, which it must not do."""
        return any(response.canceled for stream in list(self._streams) for response in stream.responses)

    def __enter__(self) -> ResumingWatch:
        self._thread.start()
        return self

    def __exit__(self, *_exception: object) -> None:
        self._stopping.set()
        self._thread.join()

    def _watch_until_stopped(self) -> None:
        while not self._stopping.is_set():
            reported = self.events()
            next_revision = reported[-1].revision + 1 if reported else 1
            stream = WatchStream(self.member.client, b"load/", b"load0", next_revision)
            self._streams.append(stream)
            while stream.ended is None and not self._stopping.wait(0.05):
                pass
            stream.close()


def _kill(cluster: Cluster, leader: Member, load: ClusterLoad) -> None:
    leader.kill9()
    load.wait_more(_WRITES)
    cluster.restart(leader)


def _stop(cluster: Cluster, leader: Member, load: ClusterLoad) -> None:
    leader.terminate()
    load.wait_more(_WRITES)
    cluster.restart(leader)


def _pause(cluster: Cluster, leader: Member, load: ClusterLoad) -> None:
    leader.pause()
    cluster.leader()
    load.wait_more(_WRITES)
    leader.resume()
    cluster.leader()


@pytest.mark.beyond_etcd("a killed etcd 3.5.1 may lose applied entries (pull request 13908)")
def test_watches_get_every_event_once_across_leader_changes(failover_cluster: Cluster) -> None:
    """W-54, W-91, G-22, RF-71: one watcher per member. A stream closes only when its member exits."""
    cluster = failover_cluster
    restarted: set[Member] = set()
    with ExitStack() as stack:
        watches = [stack.enter_context(ResumingWatch(member)) for member in cluster.members]
        wait_until("all watches are created", lambda: all(watch.created() for watch in watches))
        load = stack.enter_context(ClusterLoad(cluster.members, "watched"))
        load.wait_more(_WRITES)
        for fault in (_pause, _kill, _stop):
            leader = cluster.leader()
            if fault is not _pause:
                restarted.add(leader)
            fault(cluster, leader, load)
            load.wait_more(_WRITES)
        load.stop()
        marker = wait_until("the marker is written", lambda: _put_marker(cluster))
        for watch in watches:
            wait_until(
                "the watch has all events", lambda watch=watch: marker in [event.revision for event in watch.events()]
            )
        for watch in watches:
            _check_once_and_in_order(watch, load, marker)
            if watch.member not in restarted:
                assert watch.created() == 1, f"the stream of {watch.member.name} closed although it kept running"
            assert not watch.canceled()
        assert watches[0].events() == watches[1].events() == watches[2].events(), "the members sent different histories"
    wait_until("the marker is deleted", lambda: cluster.leader().client.delete(_MARKER))  # it is not in the history
    check_all_members_have(cluster, load.history, watches=False)


def _put_marker(cluster: Cluster) -> int:
    """Create the marker unless an earlier attempt did. Returns its revision."""
    missing = rpc_pb2.Compare(key=_MARKER, target=rpc_pb2.Compare.VERSION, version=0)
    put = rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=_MARKER))
    client = cluster.leader().client
    client.txn(rpc_pb2.TxnRequest(compare=[missing], success=[put]))
    return client.range(_MARKER).kvs[0].mod_revision


def _check_once_and_in_order(watch: ResumingWatch, load: ClusterLoad, marker: int) -> None:
    all_events = watch.events()
    revisions = [event.revision for event in all_events]
    assert revisions == sorted(set(revisions)), f"{watch.member.name} sent events twice or out of order"
    keys = [reported.key for reported in all_events]
    assert len(keys) == len(set(keys)), f"{watch.member.name} sent a key twice that was put once"
    reported = {each.key: each.revision for each in all_events}
    missing = {key: rev for key, rev in load.history.acknowledged.items() if reported.get(key) != rev}
    assert not missing, f"{watch.member.name} missed {len(missing)}: {sorted(missing.items())[:3]}"
    assert reported[_MARKER] == marker


def test_watch_delivers_only_committed_writes(cluster: Cluster) -> None:
    """W-61, RF-70: a write to a leader without a quorum produces no event."""
    leader, others = cluster.leader(), cluster.followers()
    with WatchStream(leader.client, b"k") as watch:
        watch.wait_created()
        for member in others:
            member.pause()
        put = leader.client.calls.KV.Put.future(rpc_pb2.PutRequest(key=b"k"), timeout=60)
        stays_true("no event arrives", lambda: not watch.events(), 2 * ELECTION_S)
        for member in others:
            member.resume()
        cluster.leader()
        revision = wait_until("a put succeeds", lambda: others[0].client.put(b"k")).header.revision
        # The pending put may have been committed after all, in which case its event comes first.
        assert [event.revision for event in watch.events_until(revision)] == list(range(2, revision + 1))
        put.cancel()
    cluster.wait_same_hash()


def test_shutdown_does_not_wait_for_clients_that_immediately_watch_again(new_cluster: Callable[..., Cluster]) -> None:
    """RF-71. Like the Go client, this one reopens a stream on the same connection while that is open."""
    cluster = new_cluster(program=RAFTKV, failover=True).start()
    leader, others = cluster.leader(), cluster.followers()
    started = []

    async def watch(client: AsyncClient) -> None:
        async with client.watch("k", revision=1) as events:
            started.append(await anext(events))
            await anext(events)

    async def time_to_stop_s() -> float:
        async with AsyncClient(leader.endpoint) as client:
            await client.put("k", "v")
            watches = [asyncio.create_task(watch(client)) for _ in range(10)]
            await until(lambda: len(started) == len(watches))
            for member in others:
                member.pause()  # so that the leadership transfer delays the shutdown
            started_s = time.monotonic()
            assert await asyncio.to_thread(leader.terminate) == 0
            took_s = time.monotonic() - started_s
            for each in watches:
                each.cancel()
            await asyncio.gather(*watches, return_exceptions=True)
        return took_s

    assert asyncio.run(time_to_stop_s()) < DEFAULT_LIMITS.drain_timeout_s
