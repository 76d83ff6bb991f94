"""The first member of a grown cluster starts empty while the others are down, and founds it again."""

import re
import shlex
from collections.abc import Callable

import pytest

from tests.support.cli import run_cli
from tests.support.cluster import Cluster, Member
from tests.support.old_releases import FORMAT_1, Releases
from tests.support.processes import RAFTKV, START_S, Program
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

NewCluster = Callable[..., Cluster]
_PEER_CONNECTIONS = 'raftkv_connections_accepted_total{port="peer"}'


def _grown(new_cluster: NewCluster, program: Program = RAFTKV) -> Cluster:
    """The --initial-cluster of its first member lists no other, as with kubeadm."""
    cluster = new_cluster(1, "--strict-reconfig-check=false", program=program, failover=True).start()
    cluster.members[0].client.put(b"kept")
    for name in ("second", "third"):
        cluster.restart(cluster.add(name, cluster.members[0])[0])
    cluster.wait_same_members()
    return cluster


def _found_again(cluster: Cluster) -> Member:
    first = cluster.members[0]
    cluster.kill9(*cluster.members)
    first.wipe()
    first.start()
    first.client.put(b"meanwhile")
    return first


def _wait_until_asked_repeatedly(member: Member) -> None:
    """Fails if it stops."""
    member.wait_logged("a member of an earlier cluster", START_S)
    calls = member.metric(_PEER_CONNECTIONS)
    wait_until("it is called again", lambda: member.metric(_PEER_CONNECTIONS) > calls + 1)
    member.client.put(b"still")


def _replace(cluster: Cluster, member: Member) -> None:
    member.once = ("--replace-lost-member",)
    cluster.restart(member)
    assert member.client.value(b"kept") == b"v"


@pytest.mark.parametrize("was_replaced", [False, True], ids=["under its id", "under the id before a replacement"])
def test_it_stops_for_good_when_the_others_return_and_can_rejoin(
    new_cluster: NewCluster, tmp_path, was_replaced: bool
) -> None:
    cluster = _grown(new_cluster)
    first, *others = cluster.members
    if was_replaced:
        first.kill9()
        first.wipe()
        _replace(cluster, first)
        cluster.wait_same_members()
    _found_again(cluster)
    for each in others:
        each.spawn()
    assert first.wait_exit(START_S) == 1

    cluster.kill9(*others)
    first.spawn()
    assert first.wait_exit(START_S) == 1
    save = re.search(r"raftkv (snapshot save split\.db [^;]+);", first.log_text())[1]
    saved = run_cli(shlex.split(save.replace("split.db", str(tmp_path / "split.db"))))
    assert saved.returncode == 0, saved.stderr
    assert b"meanwhile" in (tmp_path / "split.db").read_bytes()

    first.data_dir.rename(tmp_path / "moved")
    for each in others:
        each.spawn()
    for each in others:
        each.wait_serving()
    _replace(cluster, first)


def test_a_majority_of_the_first_release_stops_it(new_cluster: NewCluster, releases: Releases) -> None:
    cluster = _grown(new_cluster, releases(FORMAT_1))
    first, *others = cluster.members
    first.program = RAFTKV
    _found_again(cluster)
    for each in others:
        each.spawn()
    assert first.wait_exit(START_S) == 1
    assert "another cluster has the same id" in first.log_text()


def test_one_leftover_member_does_not_stop_it_and_its_side_can_be_kept(new_cluster: NewCluster) -> None:
    cluster = _grown(new_cluster)
    first = _found_again(cluster)
    _, second, third = cluster.members
    second.spawn()
    _wait_until_asked_repeatedly(first)
    status = ("status", f"--endpoints={first.endpoint}")
    wait_until("status says so", lambda: b"An earlier cluster with the same id" in run_cli(status).stdout, START_S)

    third.spawn()
    assert first.wait_exit(START_S) == 1
    cluster.kill9(second, third)
    marker = first.data_dir / "member/split"
    assert f"delete {marker}" in first.log_text()
    marker.unlink()
    first.start()
    assert first.client.value(b"still") == b"v"


@pytest.mark.parametrize("role", ["learner", "follower", "leader"])
def test_a_leftover_member_that_still_names_a_leader_does_not_stop_it(new_cluster: NewCluster, role: str) -> None:
    """The election timeout is so long that a voter keeps its leader, as a learner always does."""
    flags = ("--strict-reconfig-check=false", "--election-timeout=50000")
    cluster = new_cluster(1, *flags, program=RAFTKV, failover=True).start()
    first = cluster.members[0]
    leftover = cluster.add("second", first, learner=role == "learner")[0]
    cluster.restart(leftover)
    if role == "leader":
        cluster.let_lead(leftover)
    leftover.pause()  # so that it does not see the other one go
    first.kill9()
    first.wipe()
    first.start()
    leftover.resume()
    _wait_until_asked_repeatedly(first)
