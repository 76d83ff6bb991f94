"""Members are paused and resumed (SIGSTOP, SIGCONT), including a leader that is deposed meanwhile."""

from collections.abc import Callable
from typing import Any

import pytest

from raftkv.pb import rpc_pb2
from tests.cluster.cluster_load import ClusterLoad, check_all_members_have, checked_registers
from tests.support.cluster import Cluster, Member
from tests.support.member_client import outcome
from tests.support.patience import PATIENCE_S

pytestmark = pytest.mark.crash

NewCluster = Callable[..., Cluster]

_CALLS = 40
_KEY = b"k"


def _send(member: Member, call: str, request: Any) -> Any:
    """Send a call without waiting for its response."""
    return getattr(member.client.calls.KV, call).future(request, timeout=PATIENCE_S)


def test_deposed_leader_serves_no_stale_read_and_loses_no_write(shared_cluster: Cluster) -> None:
    """RF-02, RF-03, RF-07, RF-30, RF-36, RF-40: it resumes with requests in its socket buffers, unaware that it was
    deposed. It must then follow the new leader without forcing an election."""
    cluster = shared_cluster
    old = cluster.leader()
    old.client.put(_KEY, b"old")
    old.pause()
    new = cluster.leader()
    revision = new.client.put(_KEY, b"new").header.revision
    term = new.client.status().raftTerm
    keys = [b"deposed/%d" % number for number in range(_CALLS)]
    reads = [_send(old, "Range", rpc_pb2.RangeRequest(key=_KEY)) for _ in keys]
    puts = {key: _send(old, "Put", rpc_pb2.PutRequest(key=key, value=key)) for key in keys}
    old.resume()

    for response in (outcome(read.result) for read in reads):
        if isinstance(response, rpc_pb2.RangeResponse):  # an error is not a stale read
            assert (response.kvs[0].value, response.kvs[0].mod_revision) == (b"new", revision)
    responses = {key: outcome(put.result) for key, put in puts.items()}
    acknowledged = {key: each.header.revision for key, each in responses.items() if not isinstance(each, tuple)}
    assert cluster.leader() is new
    for member in cluster.members:
        kvs = {kv.key: kv for kv in member.client.range(b"deposed/", b"deposed0").kvs}
        assert {key: kvs[key].mod_revision for key in acknowledged} == acknowledged, member.name
        assert {kv.version for kv in kvs.values()} <= {1}, "a write was applied twice"
        assert member.client.value(_KEY) == b"new"
        assert member.client.status().raftTerm == term
    cluster.wait_same_hash()


def test_leader_and_follower_paused_under_load(failover_cluster: Cluster) -> None:
    """RF-36, RF-71: the leader is paused until it is replaced, then a follower, then the new leader."""
    cluster = failover_cluster
    with ClusterLoad(cluster.members, "pauses") as load, checked_registers(cluster.members):
        load.wait_more(50)
        for is_leader in (True, False, True):
            victim = cluster.leader() if is_leader else cluster.followers()[0]
            victim.pause()
            cluster.leader()
            load.wait_more(50)
            victim.resume()
            load.wait_more(50)
    check_all_members_have(cluster, load.history)
