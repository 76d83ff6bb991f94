"""A member without data rejoins by itself, and waits whenever that could do harm.

The simulator covers crashes between the steps, and two of five members.
"""

import json
from collections.abc import Callable
from urllib.request import urlopen

import pytest

from raftkv.client import Client
from raftkv.pb.peer_pb2 import MemberRecord, ReplaceRequest
from raftkv.pb.rpc_pb2 import AuthRoleListRequest
from raftkv.server.checked_file import write_checked
from tests.support.auth_calls import AuthCalls
from tests.support.cli import run_cli
from tests.support.cluster import NOT_REPLACING, Cluster, Member, when_healthy, when_in_sync
from tests.support.elections import STABLE_LEADER
from tests.support.processes import RAFTKV, START_S, free_port
from tests.support.secure import ADMIN, SecureCluster
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

NewCluster = Callable[..., Cluster]

AT_ONCE = "--strict-reconfig-check=false"
"""The others need not have been connected for five seconds."""


def _started(new_cluster: NewCluster, size: int = 3) -> Cluster:
    cluster = new_cluster(size, AT_ONCE, program=RAFTKV, failover=True).start()
    with Client([each.endpoint for each in cluster.members], timeout=START_S) as client:
        client.put("kept", "v")
    return cluster


def _lose_volume(*members: Member) -> None:
    for each in members:
        each.kill9()
        each.wipe()


def _waits(member: Member, reason: str) -> None:
    member.wait_logged(reason, START_S)
    assert member.is_running()
    assert not list(member.data_dir.glob("member/wal/*")), "it has created data"


def _ids(member: Member) -> dict[str, int]:
    """The voters, by name."""
    return {each.name: each.ID for each in member.client.members(linearizable=False).members if not each.isLearner}


def _rejoins(cluster: Cluster, member: Member) -> None:
    member.wait_serving()
    assert _ids(member)[member.name] == member.id
    cluster.leader()
    assert member.client.value(b"kept") == b"v"


def test_leader_rejoins_with_tls_and_authentication(tmp_path) -> None:
    cluster = SecureCluster(RAFTKV, tmp_path, 3, (STABLE_LEADER, "--bcrypt-cost=4"))
    try:
        lost = cluster.start().leader()
        lost.client.put(b"kept")
        auth = AuthCalls(lost.client.calls)
        auth.add_role("root")
        for user in {"root", ADMIN}:
            auth.add_user(user, "secret")
            auth.grant_role(user, "root")
        auth.enable()
        before = _ids(lost)
        _lose_volume(lost)
        lost.spawn()
        _rejoins(cluster, lost)
        assert lost.id not in before.values()
        assert _ids(lost) == before | {lost.name: lost.id}
        assert auth.status().enabled
    finally:
        cluster.discard()


def test_old_volume_that_returns_is_explained_and_kept(new_cluster: NewCluster) -> None:
    cluster = _started(new_cluster)
    lost = cluster.members[0]
    old_id, old_volume = lost.id, lost.data_dir.with_name("old")
    lost.kill9()
    lost.data_dir.rename(old_volume)
    lost.spawn()
    _rejoins(cluster, lost)
    new_id, new_volume = lost.id, lost.data_dir
    assert not (new_volume / "member/replacing").exists()

    lost.kill9()
    lost.data_dir = old_volume
    lost.spawn()
    assert lost.wait_exit(START_S) == 1
    assert f"member {old_id:x} was replaced by {new_id:x}" in lost.log_text()
    assert list(old_volume.glob("member/wal/*.wal"))

    lost.data_dir = new_volume
    lost.spawn()
    _rejoins(cluster, lost)
    assert lost.id == new_id


def test_empty_majority_waits_until_its_volumes_are_mounted(new_cluster: NewCluster) -> None:
    """In etcd, the two would form an empty cluster while the third is down."""
    cluster = _started(new_cluster)
    survivor, *lost = cluster.members
    before = _ids(survivor)
    cluster.kill9(*cluster.members)
    for each in lost:
        each.data_dir.rename(each.data_dir.with_name("unmounted"))
        each.spawn()
    for each in lost:
        _waits(each, f"another member may have the cluster's data: {survivor.name} does not respond")

    survivor.spawn()
    for each in lost:
        _waits(each, "it is replaced only while the others have a leader")
    status = run_cli(("status", f"--endpoints={lost[0].endpoint}"))
    assert b"When the majority is gone" in status.stdout + status.stderr

    for each in lost:
        each.data_dir.with_name("unmounted").rename(each.data_dir)
    for each in cluster.members:
        _rejoins(cluster, each)
    assert _ids(survivor) == before


def test_second_process_with_the_same_name_removes_nobody(new_cluster: NewCluster) -> None:
    cluster = _started(new_cluster)
    original, other = cluster.members[:2]
    before = _ids(other)
    twin = cluster.new_member("twin")
    twin.name, twin.peer_url, twin.initial_cluster = original.name, original.peer_url, original.initial_cluster
    twin.once = (f"--listen-peer-urls=http://127.0.0.1:{free_port()}",)
    try:
        twin.spawn()
        _waits(twin, "leads to another process")
        original.kill9()
        _waits(twin, "does not lead to it")
        assert _ids(other) == before
        marker = twin.data_dir / "member/replacing"
        wait_until("it forgets the refused request, and so will not undo a removal", lambda: not marker.exists())
    finally:
        twin.end()


def test_member_is_not_replaced_while_it_is_connected(new_cluster: NewCluster) -> None:
    """Its peer URL already leads to the new process, but it still sends from another address."""
    cluster = _started(new_cluster)
    old, other = cluster.members[:2]
    before = _ids(other)
    old.kill9()
    old.once = (f"--listen-peer-urls=http://127.0.0.1:{free_port()}",)
    old.spawn()
    wait_until("it connects", lambda: old.log_text().count("established") >= 2, START_S)
    new = cluster.new_member("new")
    new.name, new.peer_url, new.initial_cluster = old.name, old.peer_url, old.initial_cluster
    cluster.members[0] = new
    try:
        new.spawn()
        _waits(new, f"member {old.id:x} is still connected")
        assert _ids(other) == before
    finally:
        old.end()
    _rejoins(cluster, new)


def test_member_of_another_cluster_replaces_nobody(new_cluster: NewCluster) -> None:
    cluster = _started(new_cluster)
    stranger, other = cluster.members[:2]
    before = _ids(other)
    _lose_volume(stranger)
    stranger.once = ("--initial-cluster-token=another",)
    stranger.spawn()
    _waits(stranger, "belongs to a cluster with another --initial-cluster-token")
    stranger.kill9()

    name = stranger.name
    stranger.name, stranger.initial_cluster = "renamed", stranger.initial_cluster.replace(f"{name}=", "renamed=")
    stranger.spawn()
    _waits(stranger, f"its peer URL belongs to the member {name}")
    assert _ids(other) == before


def test_store_without_its_wal_is_not_an_empty_directory(new_cluster: NewCluster) -> None:
    cluster = _started(new_cluster)
    member, other = cluster.members[:2]
    before = _ids(other)
    member.kill9()
    member.once = (f"--wal-dir={member.data_dir.with_name('mistyped')}",)
    member.spawn()
    assert member.wait_exit(START_S) == 1
    assert "but no WAL in" in member.log_text()
    assert _ids(other) == before


def test_removed_member_stays_out_and_a_learner_stays_one(new_cluster: NewCluster) -> None:
    cluster = _started(new_cluster)
    member, other = cluster.members[:2]
    member.kill9()
    cluster.leader()
    when_healthy(lambda: other.client.remove_member(member.id))
    member.wipe()
    member.spawn()
    _waits(member, "it was removed, or never added")

    added = when_healthy(lambda: other.client.add_member(member.peer_url, learner=True)).member
    member.wait_serving()
    assert member.id == added.ID

    _lose_volume(member)
    member.spawn()
    member.wait_serving()
    assert member.id != added.ID
    assert member.client.status().isLearner
    assert member.client.value(b"kept", serializable=True) == b"v"
    assert member.name not in _ids(other)


def test_learner_that_an_operator_has_removed_is_not_requested_again(new_cluster: NewCluster) -> None:
    cluster = _started(new_cluster)
    member, other = cluster.members[:2]
    old_id, cluster_id = member.id, other.client.status().header.cluster_id
    _lose_volume(member)
    cluster.restart(member)
    new_id = member.id
    _lose_volume(member)
    cluster.leader()
    when_healthy(lambda: other.client.remove_member(new_id))
    request = ReplaceRequest(lost=MemberRecord(ID=old_id, peerURLs=[member.peer_url]))
    (member.data_dir / "member").mkdir(parents=True)
    write_checked(member.data_dir / "member/replacing", [cluster_id, request.SerializeToString().hex()])
    member.spawn()
    _waits(member, "it was removed, or never added")


def test_first_member_of_a_grown_cluster_does_not_start_a_new_one(new_cluster: NewCluster) -> None:
    """Its --initial-cluster lists no other member, as with kubeadm. A learner is at the limit of --max-learners."""
    cluster = _started(new_cluster, 1)
    (first,) = cluster.members
    for name in ("second", "third", "learner"):
        member, added = cluster.add(name, first, learner=True)
        member.spawn()
        member.wait_serving()
        if name != "learner":
            when_in_sync(lambda added=added: first.client.promote_member(added.member.ID))
    old_id = first.id
    _lose_volume(first)
    first.once = ("--force-new-cluster",)  # left from a recovery
    first.spawn()
    assert first.wait_exit(START_S) == 1
    assert "--force-new-cluster needs the data of an existing member" in first.log_text()

    first.spawn()
    _rejoins(cluster, first)
    assert first.id != old_id


def test_first_member_founds_nothing_beside_its_cluster_even_if_it_may_not_replace_itself(
    new_cluster: NewCluster,
) -> None:
    cluster = _started(new_cluster, 1)
    (first,) = cluster.members
    for name in ("second", "third"):
        cluster.restart(cluster.add(name, first)[0])
    _lose_volume(first)
    first.once = (NOT_REPLACING,)
    first.spawn()
    assert first.wait_exit(START_S) == 1
    assert "has already been bootstrapped" in first.log_text()
    assert not first.data_dir.exists()


def test_removed_first_member_waits_to_be_added_again(new_cluster: NewCluster) -> None:
    """It lists only itself, and is in nobody's member list. Its address is still free for another cluster."""
    cluster = _started(new_cluster, 1)
    (first,) = cluster.members
    for name in ("second", "third"):
        cluster.restart(cluster.add(name, first)[0])
    old_id = first.id
    _lose_volume(first)
    leader = cluster.leader()
    when_healthy(lambda: leader.client.remove_member(old_id))
    wait_until("the links to it are closed", lambda: all(_peer_count(each) == 1 for each in cluster.serving()))

    first.once = ("--initial-cluster-token=another",)
    assert first.start().client.value(b"kept") is None
    _lose_volume(first)

    first.spawn()
    _waits(first, "it was removed, or never added")
    when_healthy(lambda: leader.client.add_member(first.peer_url))
    _rejoins(cluster, first)


def _peer_count(member: Member) -> int:
    with urlopen(f"{member.client_url}/raftkv/member", timeout=START_S) as page:
        return len(json.load(page)["peers"])


def test_new_cluster_waits_for_all_members_and_names_the_way_around(new_cluster: NewCluster) -> None:
    cluster = new_cluster(3, program=RAFTKV, failover=True)
    *present, missing = cluster.members
    for each in present:
        each.spawn()
    for each in present:
        _waits(each, f"{missing.name} does not respond")
    status = run_cli(("status", f"--endpoints={present[0].endpoint}"))
    said = " ".join((status.stdout + status.stderr).decode().split())
    assert status.returncode != 0
    assert f"{missing.name} does not respond" in said
    assert NOT_REPLACING in said

    cluster.kill9(*present)
    for each in present:
        each.once = (NOT_REPLACING,)
        each.spawn()
    present[0].wait_serving()
    present[0].client.put(b"kept")
    present[1].wait_serving()
    missing.spawn()
    _rejoins(cluster, missing)


def test_founding_continues_when_a_member_that_died_meanwhile_returns(new_cluster: NewCluster) -> None:
    cluster = new_cluster(3, program=RAFTKV, failover=True)
    founder, dead, late = cluster.members
    founder.once = (NOT_REPLACING,)  # as if it had seen the other two, empty
    founder.spawn()
    founder.wait_logged("initialized data directory", START_S)
    late.spawn()
    _waits(late, f"{dead.name} does not respond")
    dead.spawn()
    for each in cluster.members:
        each.wait_serving()
    assert len(cluster.wait_same_members()) == 3


@pytest.mark.parametrize("state", ["new", "existing"])
@pytest.mark.parametrize("starts", ["first", "after the removal", "last"])
def test_a_program_may_remove_and_add_the_member_itself(new_cluster: NewCluster, starts: str, state: str) -> None:
    """If the member has already replaced itself, the program removes the new one, and empties it as etcd requires."""
    cluster = _started(new_cluster)
    member, other = cluster.members[:2]
    _lose_volume(member)
    member.state = state
    if starts == "first":
        member.spawn()
        _rejoins(cluster, member)
    cluster.leader()
    when_healthy(lambda: other.client.remove_member(_ids(other)[member.name]))
    if starts == "first":
        assert member.wait_exit(START_S) == 0
        member.wipe()
    elif starts == "after the removal":
        member.spawn()
        _waits(member, "it was removed, or never added")
    added = when_healthy(lambda: other.client.add_member(member.peer_url)).member
    if not member.is_running():
        member.spawn()
    _rejoins(cluster, member)
    assert member.id == added.ID


def test_restored_cluster_replaces_a_member(new_cluster: NewCluster, tmp_path) -> None:
    """Its ids do not follow from the members' settings."""
    cluster = _started(new_cluster)
    backup = str(tmp_path / "backup.db")
    assert run_cli(("snapshot", "save", backup, f"--endpoints={cluster.leader().endpoint}")).returncode == 0
    _lose_volume(*cluster.members)
    for each in cluster.members:
        flags = each.config()._replace(token="restored").restore_flags()
        assert run_cli(("snapshot", "restore", backup, *flags)).returncode == 0
    lost = cluster.start().members[0]
    _lose_volume(lost)
    lost.spawn()
    _rejoins(cluster, lost)


@pytest.mark.parametrize("has_keys", [True, False])
def test_empty_members_take_the_data_of_the_one_that_was_restored(
    new_cluster: NewCluster, tmp_path, has_keys: bool
) -> None:
    """With the same token it has the ids of a new cluster, and two empty founders would outvote it."""
    cluster = _started(new_cluster) if has_keys else new_cluster(3, AT_ONCE, failover=True).start()
    wait_until("a role is added", lambda: AuthCalls(cluster.leader().client.calls).add_role("kept"))
    backup = str(tmp_path / "backup.db")
    assert run_cli(("snapshot", "save", backup, f"--endpoints={cluster.leader().endpoint}")).returncode == 0
    _lose_volume(*cluster.members)
    assert run_cli(("snapshot", "restore", backup, *cluster.members[0].config().restore_flags())).returncode == 0
    for each in cluster.start().members:
        assert each.client.value(b"kept") == (b"v" if has_keys else None)
        assert each.client.calls.Auth.RoleList(AuthRoleListRequest(), timeout=START_S).roles == ["kept"]
