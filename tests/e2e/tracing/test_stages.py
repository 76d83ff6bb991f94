"""A call that is held up shows the stage at which it waited."""

import time

import grpc
import pytest

from raftkv.pb import rpc_pb2
from tests.e2e.conditions.testbed import Faults
from tests.e2e.tracing.support import STAGES, Trace
from tests.support.cluster import Cluster
from tests.support.elections import STABLE_LEADER
from tests.support.patience import PATIENCE_S
from tests.support.processes import RAFTKV
from tests.support.waiting import wait_until

PUT = rpc_pb2.PutRequest(key=b"k")
CALL_EXPIRES_S = 1.0


@pytest.fixture
def start_cluster(tmp_path, collector):
    clusters = []

    def start(*flags):
        clusters.append(Cluster(RAFTKV, tmp_path, 3, (*collector.flags, *flags)))
        return clusters[0].start()

    yield start
    clusters[0].end()
    clusters[0].discard()


def unfinished(spans):
    return {name for name, span in spans.items() if span.attributes.get("unfinished")}


@pytest.mark.parametrize(("fault", "stages"), [("slow_wal", {"wal_fsync", "quorum"}), ("lagging", {"apply"})])
def test_the_wait_is_in_the_stage_that_caused_it(start_member, collector, tmp_path, fault, stages):
    faults = Faults(tmp_path / "faults")
    faults("no_kernel_sync")
    member = start_member(*collector.flags, program=faults.program())
    faults(fault)
    trace = Trace()
    put = member.client.calls.KV.Put.future(PUT, metadata=trace.metadata, timeout=PATIENCE_S)
    before = "quorum" if fault == "lagging" else "queue"
    wait_until(f"{before} has ended", lambda: before in {each.name for each in collector.of(trace)})
    held_ns = time.time_ns()
    faults("")
    put.result()
    spans = collector.wait_for(trace)
    assert {name for name in STAGES & spans.keys() if spans[name].covers(held_ns)} == stages
    assert not unfinished(spans)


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
            assert unfinished(spans) <= {"wal_fsync"}, "the other two may be a quorum"
            assert spans["etcdserverpb.KV/Put"].attributes["server.port"] == member.client_port


def test_without_a_quorum_each_call_shows_where_it_is_stuck(start_cluster, collector):
    cluster = start_cluster("--election-timeout=10000")
    leader = cluster.leader()
    for follower in cluster.others(leader):
        follower.pause()
    calls = leader.client.calls
    for method, request, stage in (
        (calls.KV.Put, PUT, "quorum"),
        (calls.KV.Put, PUT, "queue"),  # behind the batch in flight
        (calls.KV.Range, rpc_pb2.RangeRequest(key=b"k"), "read_index"),
    ):
        trace = Trace()
        with pytest.raises(grpc.RpcError):
            trace.call(method, request, CALL_EXPIRES_S)
        spans = collector.wait_for(trace)
        assert unfinished(spans) - {"wal_fsync"} == {stage}
        [call] = [each for each in spans.values() if each.is_call]
        # The client resets the stream at its deadline, which may be first.
        assert call.attributes["rpc.response.status_code"] in ("DEADLINE_EXCEEDED", "CANCELLED")


def test_a_write_that_is_lost_with_the_leader_is_followed_to_the_next(start_cluster, collector):
    cluster = start_cluster()
    leader = cluster.leader()
    follower, trace = cluster.others(leader)[0], Trace()
    leader.pause()
    trace.call(follower.client.calls.KV.Put, PUT)
    spans = collector.wait_for(trace)
    assert unfinished(spans) <= {"wal_fsync"}
    assert [event.name for event in spans["put"].raw.events][-2:] == ["Send raft proposal", "Receive raft result"]
