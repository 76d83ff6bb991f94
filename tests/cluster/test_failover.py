"""Members are killed under load: afterwards every member has all acknowledged writes, and no read was stale."""

from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor

import pytest

from tests.cluster.cluster_load import ClusterLoad, check_all_members_have, checked_registers
from tests.support.cluster import Cluster, Member
from tests.support.old_releases import PREVIOUS
from tests.support.processes import Program
from tests.support.waiting import wait_until

pytestmark = [
    pytest.mark.crash,
    pytest.mark.beyond_etcd(
        "a killed member of etcd 3.5.1 may come back without writes that it had applied, and with other hashes "
        "(fixed in 3.5.3, etcd pull request 13908)"
    ),
]

NewCluster = Callable[..., Cluster]

_WRITES = 50
"""The number of acknowledged writes that shows that the cluster is serving."""


def _kill_and_restart(cluster: Cluster, victims: list[Member], load: ClusterLoad) -> None:
    """The survivors must keep serving, and the victims must rejoin under load."""
    cluster.kill9(*victims)
    load.wait_more(_WRITES)
    for victim in victims:
        victim.spawn()
    for victim in victims:
        victim.wait_serving()
    cluster.leader()
    load.wait_more(_WRITES)


def test_leader_and_follower_killed_under_load(failover_cluster: Cluster) -> None:
    """RF-71, RF-40, RF-36: kill -9 of the leader, of a follower, and of the new leader."""
    cluster = failover_cluster
    with ClusterLoad(cluster.members, "kills") as load, checked_registers(cluster.members):
        load.wait_more(_WRITES)
        _kill_and_restart(cluster, [cluster.leader()], load)
        _kill_and_restart(cluster, [cluster.followers()[0]], load)
        _kill_and_restart(cluster, [cluster.leader()], load)
    check_all_members_have(cluster, load.history)


@pytest.mark.beyond_etcd("etcd lets a write that was lost with its leader time out")
@pytest.mark.parametrize("version", [None, PREVIOUS])
def test_writes_lost_with_the_leader_are_applied_once(
    new_cluster: NewCluster, subject_program: Program, request: pytest.FixtureRequest, version: str | None
) -> None:
    """RF-71. Only the member that serves the client must be of this release."""
    program = request.getfixturevalue("releases")(version) if version else subject_program
    cluster = new_cluster(3, program=program, failover=True).start()
    leader = cluster.leader()
    follower = cluster.others(leader)[0]
    if follower.program is not subject_program:
        follower.terminate()
        follower.program = subject_program
        cluster.restart(follower)
    cluster.let_lead(leader)
    client = follower.client
    client.put(b"deleted")
    leader.pause()
    with ThreadPoolExecutor() as pool:
        calls = [pool.submit(client.put, b"k"), pool.submit(client.grant, 600), pool.submit(client.delete, b"deleted")]
        wait_until(
            "the follower has the writes",
            lambda: follower.metric("etcd_server_proposals_pending") >= len(calls) or any(map(Future.done, calls)),
        )
        leader.kill9()
        put, lease, deletion = (call.result() for call in calls)
    [stored] = client.range(b"k").kvs
    assert (stored.version, stored.mod_revision) == (1, put.header.revision)
    assert (client.leases(), deletion.deleted) == ({lease}, 1)


def test_two_of_five_killed_together_under_load(new_cluster: NewCluster) -> None:
    """RF-71: five members keep serving without their leader and one follower."""
    cluster = new_cluster(5, failover=True).start()
    with ClusterLoad(cluster.members, "pairs") as load, checked_registers(cluster.members):
        load.wait_more(_WRITES)
        leader = cluster.leader()
        _kill_and_restart(cluster, [leader, cluster.others(leader)[0]], load)
    check_all_members_have(cluster, load.history)


def test_all_members_killed_together_under_load(failover_cluster: Cluster) -> None:
    """RF-40, KV-10: acknowledged writes are on a quorum's disks, so they survive a crash of all members."""
    cluster = failover_cluster
    load = ClusterLoad(cluster.members, "all")
    with load, checked_registers(cluster.members):
        for _round in range(2):
            load.wait_more(_WRITES)
            cluster.kill9(*cluster.members)
            cluster.start()
        load.wait_more(_WRITES)
    check_all_members_have(cluster, load.history)
