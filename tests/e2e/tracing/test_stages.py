"""A call that is held up shows the stage at which it waited."""

import time
from contextlib import suppress

import grpc
import pytest

from raftkv.pb import rpc_pb2
from tests.e2e.conditions.testbed import Faults
from tests.e2e.tracing.support import STAGES, Trace
from tests.support.cluster import Cluster
from tests.support.elections import STABLE_LEADER
from tests.support.patience import PATIENCE_S
from tests.support.processes import RAFTKV
from tests.support.waiting import WaitTimeoutError, wait_until

PUT = rpc_pb2.PutRequest(key=b"k")
CALL_EXPIRES_S = 1.0
HOLD_EXPIRES_S = 3.0


@pytest.fixture
def start_cluster(tmp_path, collector):
    clusters = []

    def start(*flags, programs=(RAFTKV,) * 3):
        clusters.append(Cluster(RAFTKV, tmp_path, 3, (*collector.flags, *flags)))
        for member, program in zip(clusters[0].members, programs, strict=True):
            member.program = program
        return clusters[0].start()

    yield start
    clusters[0].end()
    clusters[0].discard()


def unfinished(spans):
    return {name for name, span in spans.items() if span.attributes.get("unfinished")}


def stages_during(fault, faults, member, collector, *, after):
    """The stages of a put that are open while the fault holds it up, once the stage `after` has ended."""

    def held_put():
        """None if the fault has caught one of the member's own entries first, behind which the put was queued."""
        trace, held_ns = Trace(), None
        faults(fault)
        put = member.client.calls.KV.Put.future(PUT, metadata=trace.metadata, timeout=PATIENCE_S)
        with suppress(WaitTimeoutError):
            wait_until(f"{after} ends", lambda: after in {each.name for each in collector.of(trace)}, HOLD_EXPIRES_S)
            held_ns = time.time_ns()
        faults("")
        put.result()
        return held_ns and (held_ns, collector.wait_for(trace))

    held_ns, spans = wait_until("a put is held up", held_put)
    assert not unfinished(spans)
    return {name for name in STAGES & spans.keys() if spans[name].covers(held_ns)}


@pytest.fixture
def faults(tmp_path):
    faults = Faults(tmp_path / "faults")
    faults("no_kernel_sync")
    return faults


@pytest.mark.sources
def test_a_slow_disk_shows_in_wal_fsync_and_a_lag_in_apply(start_member, collector, faults):
    member = start_member(*collector.flags, program=faults.program())
    assert stages_during("slow_wal", faults, member, collector, after="queue") == {"wal_fsync", "quorum"}
    assert stages_during("lagging", faults, member, collector, after="quorum") == {"apply"}


@pytest.mark.sources
def test_a_slow_disk_of_this_member_alone_is_not_blamed_on_the_quorum(start_cluster, collector, faults):
    cluster = start_cluster(STABLE_LEADER, programs=(faults.program(), RAFTKV, RAFTKV))
    slow, other, _ = cluster.members
    for leader in (slow, other):
        cluster.let_lead(leader)
        assert stages_during("slow_wal", faults, slow, collector, after="quorum") == {"wal_fsync"}


def test_writes_through_the_leader_and_through_followers_have_all_stages(start_cluster, collector):
    for member in start_cluster(STABLE_LEADER).members:
        traces = [Trace() for _ in range(20)]
        puts = [member.client.calls.KV.Put.future(PUT, metadata=each.metadata) for each in traces]
        for trace, put in zip(traces, puts, strict=True):
            put.result()
            spans = collector.wait_for(trace)
            assert sorted(each.name for each in collector.of(trace) if each.name in STAGES) == sorted(
                STAGES - {"read_index"}
            )
            assert not unfinished(spans)
            assert spans["etcdserverpb.KV/Put"].attributes["server.port"] == member.client_port


def test_without_a_quorum_each_call_shows_where_it_is_stuck(start_cluster, collector):
    cluster = start_cluster("--election-timeout=10000")
    leader = cluster.leader()
    collector.catch_up(leader)  # meanwhile it has applied its own first entries
    calls, traces = leader.client.calls, {stage: Trace() for stage in ("quorum", "read_index")}
    for follower in cluster.others(leader):
        follower.pause()
    for stage, method, request in (
        ("quorum", calls.KV.Put, PUT),
        ("read_index", calls.KV.Range, rpc_pb2.RangeRequest(key=b"k")),
    ):
        with pytest.raises(grpc.RpcError):
            traces[stage].call(method, request, CALL_EXPIRES_S)
    for stage, trace in traces.items():
        spans = collector.wait_for(trace)
        assert unfinished(spans) - {"wal_fsync"} == {stage}
        [call] = [each for each in spans.values() if each.is_call]
        # The client resets the stream at its deadline, which may be first.
        assert call.attributes["rpc.response.status_code"] in ("DEADLINE_EXCEEDED", "CANCELLED")


def test_without_a_leader_a_write_is_stuck_in_the_queue(start_cluster, collector):
    cluster, trace = start_cluster(), Trace()
    member, *others = cluster.members
    cluster.kill9(*others)
    wait_until("it has no leader", lambda: not member.client.status().leader)
    with pytest.raises(grpc.RpcError):
        trace.call(member.client.calls.KV.Put, PUT, CALL_EXPIRES_S)
    assert unfinished(collector.wait_for(trace)) == {"queue"}


def test_a_write_that_is_lost_with_the_leader_is_followed_to_the_next(start_cluster, collector):
    cluster = start_cluster()
    leader = cluster.leader()
    follower, trace = cluster.others(leader)[0], Trace()
    leader.pause()
    trace.call(follower.client.calls.KV.Put, PUT)
    spans = collector.wait_for(trace)
    *lost, last = [each.attributes for each in collector.of(trace) if each.name == "quorum"]
    assert (lost, last) == ([{"unfinished": True}] * len(lost), {})
    assert [event.name for event in spans["put"].raw.events][-2:] == ["Send raft proposal", "Receive raft result"]
