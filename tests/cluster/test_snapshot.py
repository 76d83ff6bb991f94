"""A follower that lags behind the start of the leader's Raft log catches up from a snapshot (RF-43 to RF-46)."""

import itertools
import json
import random
import threading
import time
import urllib.request
from collections.abc import Callable, Iterable
from typing import Any

import grpc
import pytest

from raftkv.pb import rpc_pb2
from tests.cluster.cluster_load import ClusterLoad, check_all_members_have
from tests.cluster.load import History, value_of
from tests.support.cluster import Cluster, Member
from tests.support.member_client import NO_SPACE, TIMEOUT_S, WatchStream, rejected
from tests.support.processes import Program, ServerNotServingError
from tests.support.waiting import wait_until

pytestmark = pytest.mark.crash

NewCluster = Callable[..., Cluster]

_KEPT_ENTRIES = 50
"""The entries that the leader keeps after a checkpoint. etcd 3.5.1 has no flag for this and keeps 5000."""
_MISSED_ENTRIES = {"raftkv": 1500, "etcd": 12_000}
"""A paused member's socket buffers hold a few hundred messages, which it reads when it resumes."""
_MISSED_WHILE_DOWN = {"raftkv": 400, "etcd": 12_000}
_CATCH_UP_S = 60.0


@pytest.fixture
def short_logs(new_cluster: NewCluster, subject_program: Program) -> Cluster:
    """Three running members that keep few log entries for lagging followers."""
    kept = () if subject_program.kind == "etcd" else (f"--snapshot-catchup-entries={_KEPT_ENTRIES}",)
    return new_cluster(3, "--snapshot-count=100", *kept).start()


def _write_missed(cluster: Cluster) -> dict[bytes, int]:
    """Write more entries than the leader keeps. Returns key -> revision, in revision order."""
    return _write_keys(cluster, b"missed", _MISSED_ENTRIES[cluster.program.kind])


def _write_keys(cluster: Cluster, name: bytes, count: int) -> dict[bytes, int]:
    keys = [b"%s/%05d" % (name, number) for number in range(count)]
    puts = (rpc_pb2.PutRequest(key=key, value=value_of(key)) for key in keys)
    revisions = zip(keys, _write_entries(cluster, "Put", puts), strict=True)
    return dict(sorted(revisions, key=lambda item: item[1]))


def _write_entries(cluster: Cluster, method: str, requests: Iterable[Any]) -> list[int]:
    """Send requests so that each becomes its own log entry. Returns their revisions.

    raftkv batches concurrent requests into one entry, so it gets them sequentially. etcd does not batch.
    """
    call, concurrency = getattr(cluster.leader().client.calls.KV, method), 50 if cluster.program.kind == "etcd" else 1
    revisions: list[int] = []
    waiting = iter(requests)
    while window := [call.future(request, timeout=TIMEOUT_S) for request in itertools.islice(waiting, concurrency)]:
        revisions += [each.result().header.revision for each in window]
    return revisions


def _wait_for_snapshot_line(member: Member) -> None:
    """Fails if the member has caught up from the log. A thread writes the line, so it may come after the data."""
    line = "applied incoming Raft snapshot" if member.program.kind == "etcd" else "installed snapshot from leader"
    member.wait_logged(line)


def _wait_caught_up(cluster: Cluster, member: Member) -> None:
    revision = cluster.others(member)[0].client.revision()

    def there() -> bool:
        return member.client.status().header.revision >= revision

    wait_until(f"{member.name} has revision {revision}", there, _CATCH_UP_S)


def _check_holds(member: Member, revisions: dict[bytes, int]) -> None:
    """Check these keys in the member's local store."""
    first, last = min(revisions), max(revisions)
    stored = member.client.range(first, last + b"\0", serializable=True).kvs
    assert {kv.key: kv.mod_revision for kv in stored} == revisions
    assert all(kv.value == value_of(kv.key) for kv in stored)


# --- the follower was down --------------------------------------------------------------------------------------------


def test_restarted_follower_catches_up_from_a_snapshot(short_logs: Cluster) -> None:
    """RF-45, W-40, MT-21, CL-53: same hash, same data, same members, and all uncompacted history."""
    cluster = short_logs
    before = _write_keys(cluster, b"before", 50)
    away = cluster.followers()[0]
    away.kill9()
    missed = _write_keys(cluster, b"missed", _MISSED_WHILE_DOWN[cluster.program.kind])
    compact_revision = missed[b"missed/00300"]
    cluster.leader().client.delete(b"before/00007")
    cluster.leader().client.compact(compact_revision)
    last = cluster.leader().client.put(b"last").header.revision

    cluster.restart(away)
    _wait_caught_up(cluster, away)
    _wait_for_snapshot_line(away)
    _check_holds(away, missed)
    assert away.client.value(b"before/00007", serializable=True) is None
    cluster.wait_same_hash(_CATCH_UP_S)
    cluster.wait_same_members()
    with WatchStream(away.client, b"missed/", b"missed0", start_revision=min(before.values())) as watch:
        watch.wait("the watch is cancelled as compacted", watch.compacted)
        assert watch.compacted() == compact_revision
    with WatchStream(away.client, b"missed/", b"missed0", start_revision=compact_revision + 1) as watch:
        reported = watch.events_until(max(missed.values()))
        assert [each.revision for each in reported] == [rev for rev in missed.values() if rev > compact_revision]
    # It is a full member again, so the quorum survives the loss of the other follower.
    cluster.kill9(*cluster.others(away, cluster.leader()))
    assert away.client.put(b"needs its vote").header.revision == last + 1


def test_snapshot_carries_leases_and_alarms(short_logs: Cluster) -> None:
    """RF-45, CL-53, AL-05, AL-25."""
    cluster = short_logs
    away = cluster.followers()[0]
    away.kill9()
    leader = cluster.leader()
    lease, gone = leader.client.grant(3600), leader.client.grant(3600)
    leader.client.put(b"leased", lease=lease)
    leader.client.put(b"revoked", lease=gone)
    leader.client.revoke(gone)
    leader.client.arm(leader.id, rpc_pb2.NOSPACE)
    # Deletes are allowed despite the alarm (AL-26), and each is an entry even if it deletes nothing.
    deletes = itertools.repeat(rpc_pb2.DeleteRangeRequest(key=b"none"), _MISSED_WHILE_DOWN[cluster.program.kind])
    _write_entries(cluster, "DeleteRange", deletes)
    index = leader.client.status().raftAppliedIndex
    cluster.restart(away)
    wait_until("it has caught up", lambda: away.client.status().raftAppliedIndex >= index, _CATCH_UP_S)
    _wait_for_snapshot_line(away)
    assert any("NOSPACE" in error for error in away.client.status().errors)
    if cluster.program.kind == "raftkv":
        with urllib.request.urlopen(f"http://{away.endpoint}/v3/inspect/cluster", b"{}", TIMEOUT_S) as response:
            events = " ".join(each["text"] for each in json.load(response)["events"])
        assert f"{away.name} installed a snapshot" in events
        assert events.count("The NOSPACE alarm was raised") == 1
    with rejected(NO_SPACE):
        away.client.put(b"k")
    assert away.client.leases() == {lease}
    assert away.client.time_to_live(lease, keys=True).keys == [b"leased"]
    revision = away.client.revoke(lease).header.revision
    for member in cluster.members:
        assert member.client.value(b"leased") is None
    away.client.disarm(leader.id, rpc_pb2.NOSPACE)
    assert away.client.put(b"k").header.revision == revision + 1
    cluster.wait_same_hash(_CATCH_UP_S)


# --- the follower was paused ------------------------------------------------------------------------------------------


@pytest.mark.parametrize("compacted", [False, True], ids=["whole history", "compacted meanwhile"])
def test_watch_on_a_follower_survives_a_snapshot_installation(short_logs: Cluster, compacted: bool) -> None:
    """RF-45, W-54, W-40: the watch continues without a gap or is cancelled as compacted. It never skips an event."""
    cluster = short_logs
    away = cluster.followers()[0]
    with WatchStream(away.client, b"missed/", b"missed0") as watch:
        watch.wait_created()
        first = cluster.leader().client.put(b"missed/", b"before").header.revision
        watch.events_until(first)
        away.pause()
        missed = _write_missed(cluster)
        if compacted:
            cluster.leader().client.compact(missed[b"missed/00300"])
        away.resume()
        _wait_caught_up(cluster, away)
        _wait_for_snapshot_line(away)
        after = cluster.leader().client.put(b"missed/z", b"after").header.revision
        expected = [first, *missed.values(), after]

        def has_ended() -> bool:
            return watch.compacted() > 0 or any(event.revision == after for event in watch.events())

        watch.wait("the watch has all events or is cancelled", has_ended)
        revisions = [event.revision for event in watch.events()]
        if cluster.program.kind == "etcd":  # 3.5.1 may repeat events from before the snapshot
            revisions = list(dict.fromkeys(revisions))
        assert revisions == expected[: len(revisions)], "events are missing, or are not in order"
        if watch.compacted():
            assert compacted, "nothing was compacted"
            assert watch.compacted() == missed[b"missed/00300"]
        else:
            assert revisions == expected
    cluster.wait_same_hash(_CATCH_UP_S)


def test_serializable_reads_continue_while_a_snapshot_is_installed(short_logs: Cluster) -> None:
    """RF-45, RF-46: each response comes entirely from the old or the new store, and revisions never decrease."""
    cluster = short_logs
    away = cluster.followers()[0]
    small = _write_keys(cluster, b"k", 5)
    cluster.wait_same_hash(_CATCH_UP_S)
    away.pause()
    # Every revision writes all keys, so a half-installed store would show keys of different revisions.
    puts = [rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=key, value=value_of(key))) for key in small]
    txn = rpc_pb2.TxnRequest(success=puts)
    _write_entries(cluster, "Txn", itertools.repeat(txn, _MISSED_ENTRIES[cluster.program.kind]))
    away.resume()
    stop, failures, seen = threading.Event(), [], set()

    def read() -> None:
        last = 0
        while not stop.is_set():
            try:
                response = away.client.range(b"k/", b"k0", serializable=True)
            except grpc.RpcError as error:
                failures.append(f"rejected: {error}")
                return
            revisions = {kv.mod_revision for kv in response.kvs}
            together = len(response.kvs) == len(small) and (len(revisions) == 1 or revisions == set(small.values()))
            if not together:
                failures.append(f"mixed revisions: {len(response.kvs)} keys of {sorted(revisions)[:4]}...")
            if response.header.revision < last:
                failures.append(f"revision {response.header.revision} after {last}")
            last = max(last, response.header.revision)
            seen.add(last)

    reader = threading.Thread(target=read)
    reader.start()
    try:
        wait_until("a read has completed", lambda: seen or failures)
        _wait_caught_up(cluster, away)
    finally:
        stop.set()
        reader.join()
    _wait_for_snapshot_line(away)
    assert not failures, failures[:3]
    cluster.wait_same_hash(_CATCH_UP_S)


# --- the follower is killed during the transfer -----------------------------------------------------------------------


@pytest.mark.beyond_etcd("a killed member of etcd 3.5.1 may come back with other data (etcd pull request 13908)")
def test_follower_is_repeatedly_killed_while_it_catches_up(short_logs: Cluster) -> None:
    """RF-46: each start finds either the old store or the new one, and the member finally converges."""
    cluster, rng = short_logs, random.Random(20)
    history = History()
    away = cluster.followers()[0]
    _fill(cluster.leader(), megabytes=24)
    for round_number in range(3):
        if away.is_running():
            away.kill9()
        with ClusterLoad(cluster.others(away), f"turn{round_number}", history=history) as load:
            load.wait_more(200)
            away.spawn()
            time.sleep(rng.uniform(0.3, 2.5))  # any point during startup or catch-up is a valid one to crash at
            try:
                away.kill9()
            except ServerNotServingError as error:
                raise AssertionError(f"it exited on its own\n{away.tail()}") from error
            load.stop()
    cluster.restart(away)
    _wait_caught_up(cluster, away)
    check_all_members_have(cluster, history)


def _fill(member: Member, megabytes: int) -> None:
    for number in range(megabytes * 2):
        member.client.put(b"fill/%04d" % number, value_of(b"%d" % number)[:16] * 32768)
