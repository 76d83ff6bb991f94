"""Two clusters with one id: the first member of a grown cluster starts empty while the others are down, or a snapshot
is restored on each machine without the member list."""

import json
import re
import shlex
import shutil
from collections.abc import Callable

import pytest

from raftkv.client import Client
from raftkv.pb import inspect_pb2
from tests.support.cli import run_cli
from tests.support.cluster import Cluster, Member
from tests.support.processes import RAFTKV, START_S
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

NewCluster = Callable[..., Cluster]
_PEER_CONNECTIONS = 'raftkv_connections_accepted_total{port="peer"}'


def _grown(new_cluster: NewCluster) -> Cluster:
    """The --initial-cluster of its first member lists no other, as with kubeadm."""
    cluster = new_cluster(1, "--strict-reconfig-check=false", failover=True).start()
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


# --- restored apart


def _restored_apart(new_cluster: NewCluster, tmp_path, *, is_copied: bool = False) -> Cluster:
    """Three stopped members, whose settings name each other. Each directory has only the member `default`."""
    source = new_cluster(1, program=RAFTKV).start().members[0]
    source.client.put(b"kept")
    backup = str(tmp_path / "backup.db")
    assert run_cli(("snapshot", "save", backup, f"--endpoints={source.endpoint}")).returncode == 0
    cluster = new_cluster(3, program=RAFTKV)
    for each in cluster.members:
        if is_copied and each is not cluster.members[0]:
            shutil.copytree(cluster.members[0].data_dir, each.data_dir)
        else:
            assert run_cli(("snapshot", "restore", backup, f"--data-dir={each.data_dir}")).returncode == 0
    return cluster


def _status(*members: Member) -> tuple[int, str]:
    done = run_cli(("status", f"--endpoints={','.join(each.endpoint for each in members)}"))
    return done.returncode, " ".join((done.stdout + done.stderr).decode().split())


def _only_itself(member: Member) -> None:
    member.once = (f"--initial-cluster={member.name}={member.peer_url}",)


@pytest.mark.parametrize("is_copied", [False, True], ids=["restored on each", "restored once and copied"])
def test_restored_member_does_not_serve_beside_a_named_one(new_cluster: NewCluster, tmp_path, is_copied: bool) -> None:
    first, second, _ = _restored_apart(new_cluster, tmp_path, is_copied=is_copied).members
    first.start()  # the others may be gone for good
    second.spawn()
    assert second.wait_exit(START_S) == 1
    assert f"--initial-cluster names members of another cluster: {first.name}." in second.log_text()

    first.terminate()
    second.spawn()
    assert second.wait_exit(START_S) == 1, "the other one may only be restarting"
    marker = second.data_dir / "member/apart"
    assert f"delete {marker}" in second.log_text()
    marker.unlink()
    assert second.start().client.value(b"kept") == b"v"


def test_restored_member_is_not_apart_from_itself(new_cluster: NewCluster, tmp_path) -> None:
    """Its settings have another name for it, and another spelling of its URL."""
    member = _restored_apart(new_cluster, tmp_path).members[0]
    member.initial_cluster = f"other={member.peer_url.replace('127.0.0.1', 'localhost')}"
    member.start()
    assert _status(member)[0] == 0


def test_members_that_serve_apart_are_never_healthy(new_cluster: NewCluster, tmp_path) -> None:
    """The second did not see the first at its start."""
    first, second, _ = _restored_apart(new_cluster, tmp_path).members
    for each in (first, second):
        _only_itself(each)
        each.start()
    assert _status(first)[0] == 0
    by_name = run_cli(("status", f"--endpoints={first.endpoint},localhost:{first.client_port}"))
    assert by_name.returncode == 0, "two endpoints of one member are no split"
    code, said = _status(first, second)
    assert (code, said.startswith("The cluster is split")) == (6, True), said

    first.terminate()
    first.start()  # now it names the others
    with Client(first.endpoint, timeout=START_S) as client:
        call = ("raftkvpb.Inspect/Cluster", inspect_pb2.ClusterRequest(), inspect_pb2.ClusterResponse)
        wait_until("the console says so", lambda: "is split" in client.call(*call).text)
    found = json.loads(run_cli(("status", f"--endpoints={first.endpoint}", "-o", "json")).stdout)
    assert found["verdict"] == "attention"
    assert f"{first.name}, {second.name} seem to be one cluster" in found["findings"][0]["text"]


def test_named_member_of_another_cluster_is_reported_unless_members_were_removed(new_cluster: NewCluster) -> None:
    """After a removal the settings are outdated, and the machine may have been given to another cluster."""
    cluster = new_cluster(2, "--strict-reconfig-check=false", program=RAFTKV).start()
    shrunk, reused = cluster.members
    cluster.let_lead(shrunk)
    cluster.remove(reused, shrunk)
    cluster.members.append(reused)  # for the teardown
    reused.wait_exit(START_S)
    reused.wipe()
    _only_itself(reused)
    reused.start()
    shrunk.terminate()
    assert _status(shrunk.start())[0] == 0

    reused.terminate()
    reused.start()  # it has always been alone, and its settings name the other one again
    wait_until("status says so", lambda: _status(reused)[1].startswith("The cluster is split"))


def test_two_forced_members_are_never_healthy(new_cluster: NewCluster) -> None:
    cluster = new_cluster(2, program=RAFTKV).start()
    cluster.kill9(*cluster.members)
    for each in cluster.members:
        each.once = ("--force-new-cluster",)
        each.start().terminate()
    for each in cluster.members:
        each.start()
    code, said = _status(*cluster.members)
    assert (code, said.startswith("The cluster is split")) == (6, True), said
