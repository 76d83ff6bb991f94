"""A member without a quorum: which calls fail, with which error and when, and which still work (RF-70)."""

import http.client
import json
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import closing
from typing import Any, NamedTuple

import pytest

from raftkv.pb import rpc_pb2
from tests.support.cluster import REQUEST_S, Cluster, Member
from tests.support.member_client import (
    DEADLINE,
    HAS_LEADER,
    LEADER_CHANGED,
    NO_LEADER,
    NOT_LEADER,
    TIMED_OUT,
    TIMED_OUT_CONNECTION_LOST,
    TIMED_OUT_LEADER_FAILED,
    UNHEALTHY,
    Code,
    MemberClient,
    Stream,
    WatchStream,
    outcome,
    rejected,
)
from tests.support.waiting import wait_until

_IMPATIENT_EXPIRES_S = 1
pytestmark = pytest.mark.crash

_OLD = 10
"""The number of revisions written before the quorum is lost."""


class TimedOutcome(NamedTuple):
    outcome: Any
    took_s: float


@pytest.fixture
def pool() -> Iterator[ThreadPoolExecutor]:
    with ThreadPoolExecutor(max_workers=32) as threads:
        yield threads


def _submit(pool: ThreadPoolExecutor, call: Callable[[], Any]) -> "Future[TimedOutcome]":
    def run() -> TimedOutcome:
        started = time.monotonic()
        return TimedOutcome(outcome(call), time.monotonic() - started)

    return pool.submit(run)


def _writes(client: MemberClient) -> list[Callable[[], Any]]:
    """One proposal of each kind."""
    txn = rpc_pb2.TxnRequest(success=[rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=b"new/txn"))])
    return [
        lambda: client.put(b"new/put"),
        lambda: client.delete(b"none"),
        lambda: client.txn(txn),
        lambda: client.grant(60),
        lambda: client.compact(2),
    ]


def _kill_peers(cluster: Cluster, survivor: Member) -> None:
    """The leader dies last. A killed follower's connections stay open until its fsync returns, and the survivor would
    meanwhile count it toward a quorum and give up the leader early."""
    leader = cluster.leader()
    cluster.kill9(*cluster.others(survivor, leader))
    if leader is not survivor:
        leader.kill9()


def _wait_leaderless(member: Member) -> None:
    wait_until(f"{member.name} has no leader", lambda: member.client.status().leader == 0)


def _check_took_the_request_timeout(response: TimedOutcome, what: str) -> None:
    """A lower bound only. The error shows that the member timed out before the client's deadline."""
    assert response.took_s > REQUEST_S - 0.5, f"{what}: {response} (G-50)"


@pytest.mark.parametrize("leads", [True, False], ids=["leader", "follower"])
def test_writes_and_linearizable_reads_time_out(
    failover_cluster: Cluster, pool: ThreadPoolExecutor, leads: bool
) -> None:
    """RF-70, G-50, G-51, G-52, L-24, L-32, RF-08, CL-10: right after the quorum is lost, and then without a leader."""
    cluster = failover_cluster
    lease = wait_until("a lease is granted", lambda: cluster.leader().client.grant(3600))
    survivor = cluster.leader() if leads else cluster.followers()[0]
    client = survivor.client
    wait_until("a put succeeds", lambda: client.put(b"old"))
    _kill_peers(cluster, survivor)
    early = [_submit(pool, call) for call in _writes(client)]
    # A read waits for the ReadIndex round in flight (RF-33), so two concurrent reads would take twice as long.
    early_read = _submit(pool, lambda: client.value(b"old")) if leads else None
    _wait_leaderless(survivor)
    late = [_submit(pool, call) for call in _writes(client)]
    late_read = _submit(pool, lambda: client.value(b"old")) if not leads else None
    leases = [_submit(pool, lambda: client.keep_alive(lease)), _submit(pool, lambda: client.time_to_live(lease))]
    impatient = _submit(pool, lambda: client.put(b"new/impatient", timeout_s=_IMPATIENT_EXPIRES_S))

    assert impatient.result().outcome[0] is Code.DEADLINE_EXCEEDED, "the client's own deadline applies (G-51)"
    for response in (each.result() for each in early):
        # Proposed while a leader was known, and not applied in time (G-52). A slow test may miss that window.
        assert response.outcome in {TIMED_OUT, TIMED_OUT_CONNECTION_LOST, TIMED_OUT_LEADER_FAILED, DEADLINE}
        _check_took_the_request_timeout(response, "a write sent to a known leader")
    if early_read is not None:
        assert early_read.result().outcome in {TIMED_OUT, LEADER_CHANGED}, "RF-35"
    for response in (each.result() for each in late):
        # Never proposed: waiting for a leader fails with the plain deadline error (G-51).
        assert response.outcome[1] == DEADLINE[1]
        assert response.outcome[0] is (Code.UNKNOWN if survivor.program.kind == "etcd" else DEADLINE[0])
        _check_took_the_request_timeout(response, "a write without a leader")
    if late_read is not None:
        assert late_read.result().outcome == TIMED_OUT
        _check_took_the_request_timeout(late_read.result(), "a read without a leader")
    for response in (each.result() for each in leases):
        assert response.outcome in {NO_LEADER, TIMED_OUT}
        _check_took_the_request_timeout(response, "a lease request without a leader")
    # Not concurrently with the reads above, which would have had to wait for each other.
    listed = outcome(lambda: client.members(timeout_s=_IMPATIENT_EXPIRES_S))
    assert listed[0] is Code.DEADLINE_EXCEEDED, "CL-10: it waits for a quorum, as a read does"

    cluster.start()
    wait_until("a put succeeds", lambda: client.put(b"after"))
    cluster.wait_same_hash()


def _calls_served_without_a_leader(client: MemberClient, lease: int) -> dict[str, Any]:
    calls = client.calls
    requests: dict[str, tuple[Callable[..., Any], Any]] = {
        "a serializable range": (calls.KV.Range, rpc_pb2.RangeRequest(key=b"old/3", serializable=True)),
        "a linearizable range": (calls.KV.Range, rpc_pb2.RangeRequest(key=b"old/3")),
        "a put": (calls.KV.Put, rpc_pb2.PutRequest(key=b"k")),
        "a transaction that only reads": (calls.KV.Txn, rpc_pb2.TxnRequest()),
        "a grant": (calls.Lease.LeaseGrant, rpc_pb2.LeaseGrantRequest(TTL=60)),
        "a lease's time to live": (calls.Lease.LeaseTimeToLive, rpc_pb2.LeaseTimeToLiveRequest(ID=lease)),
        "a list of leases": (calls.Lease.LeaseLeases, rpc_pb2.LeaseLeasesRequest()),
        "a local member list": (calls.Cluster.MemberList, rpc_pb2.MemberListRequest()),
        "a status": (calls.Maintenance.Status, rpc_pb2.StatusRequest()),
        "a hash": (calls.Maintenance.HashKV, rpc_pb2.HashKVRequest()),
    }

    def send(call: Callable[..., Any], request: Any) -> Any:
        # After its request timeout, the member would report the missing leader without HAS_LEADER too.
        return outcome(lambda: call(request, timeout=REQUEST_S - 2, metadata=HAS_LEADER))

    outcomes = {name: send(*each) for name, each in requests.items()}
    return {
        name: response if isinstance(response, tuple) else type(response).__name__
        for name, response in outcomes.items()
        if response != NO_LEADER
    }


@pytest.mark.parametrize("leads", [True, False], ids=["leader", "follower"])
def test_calls_that_need_no_quorum_keep_working(new_cluster: Callable[..., Cluster], leads: bool) -> None:
    """RF-70, G-20, G-21, G-22, MT-02, MT-27, CL-10, CL-24, CL-32, MT-40."""
    election_s = 2  # long enough for the setup; streams fail after three timeouts
    cluster = new_cluster(3, f"--election-timeout={election_s}000").start()
    survivor = cluster.leader() if leads else cluster.followers()[0]
    client, lease = survivor.client, survivor.client.grant(3600)
    revisions = [client.put(b"old/%d" % number, b"%d" % number).header.revision for number in range(_OLD)]
    members = cluster.wait_same_members()
    before = client.hash_kv(revisions[-1])
    strict = WatchStream(client, b"a", metadata=HAS_LEADER).wait_created()
    strict_lease = Stream(client.calls.Lease.LeaseKeepAlive, HAS_LEADER)
    lenient = WatchStream(client, b"after").wait_created()
    lenient_lease = Stream(client.calls.Lease.LeaseKeepAlive)
    with strict, strict_lease, lenient, lenient_lease:
        for stream in (strict_lease, lenient_lease):
            stream.send(rpc_pb2.LeaseKeepAliveRequest(ID=lease))
            stream.wait("a keepalive succeeds", lambda stream=stream: stream.responses)
        alone_since = time.monotonic()
        _kill_peers(cluster, survivor)
        _wait_leaderless(survivor)

        status = client.status()
        assert (status.leader, list(status.errors)) == (0, ["etcdserver: no leader"])
        assert client.value(b"old/3", serializable=True) == b"3"
        assert list(client.members(linearizable=False).members) == members
        after = client.hash_kv(revisions[-1])
        assert (after.hash, after.compact_revision) == (before.hash, before.compact_revision)
        with WatchStream(client, b"old/", b"old0", start_revision=revisions[0]) as old:
            assert [event.revision for event in old.events_until(revisions[-1])] == revisions
        with rejected(NOT_LEADER):
            client.move_leader(cluster.members[0].id if leads else survivor.id)
        with rejected(UNHEALTHY):
            client.add_member("http://127.0.0.1:1")
        with rejected(UNHEALTHY):
            client.remove_member(survivor.id)

        served = _calls_served_without_a_leader(client, lease)
        assert not served, f"these calls required a leader but were not rejected (G-20): {served}"
        with WatchStream(client, b"a", metadata=HAS_LEADER) as rejected_watch:
            assert rejected_watch.wait_end() == NO_LEADER
        for stream in (strict, strict_lease):
            assert stream.wait_end() == NO_LEADER
            # Noticing the loss takes almost an election timeout. Then come three checks, one per timeout, of which
            # the first may be immediate (G-21).
            assert time.monotonic() - alone_since > 2.5 * election_s
        assert lenient.ended is None
        assert lenient_lease.ended is None

        cluster.start()
        now = cluster.followers()[0].client.put(b"after").header.revision
        assert [event.revision for event in lenient.events_until(now)] == [now]
        assert lenient.ended is None


def test_health_responds_while_the_followers_are_paused(failover_cluster: Cluster) -> None:
    """H-46, H-41: /health performs a linearizable read with a timeout."""
    leader = failover_cluster.leader()
    others = failover_cluster.others(leader)

    def health() -> tuple[int, str]:
        with closing(http.client.HTTPConnection(leader.endpoint, timeout=60)) as connection:
            connection.request("GET", "/health")
            response = connection.getresponse()
            return response.status, json.loads(response.read())["health"]

    for member in others:
        member.pause()
    assert health() == (503, "false")
    for member in others:
        member.resume()
    wait_until("it is healthy again", lambda: health() == (200, "true"))
