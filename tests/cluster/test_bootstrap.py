"""Bootstrap: a misconfigured member exits with a helpful error and does not disturb its peers."""

from collections.abc import Callable

import pytest

from tests.support.cluster import ELECTION_S, EXISTING, Cluster, Member, like_etcd, when_healthy
from tests.support.member_client import Code, outcome
from tests.support.patience import PATIENCE_S
from tests.support.waiting import stays_true, wait_until

_STATUS_EXPIRES_S = 0.5
_IGNORED = "request sent was ignored due to cluster ID mismatch"
NewCluster = Callable[..., Cluster]


def _check_start_fails(member: Member, *words: str) -> None:
    """Check that the process exits with an error and that its log contains each of the words."""
    like_etcd(member)
    member.spawn()
    code = member.wait_exit(PATIENCE_S)
    assert code > 0, f"exited with {code}\n{member.tail()}"
    text = member.log_text().lower()
    missing = [word for word in words if word.lower() not in text]
    assert not missing, f"nothing about {missing} in:\n{member.tail()}"


def _check_serves(cluster: Cluster, size: int = 3) -> None:
    assert len(cluster.serving()) == size
    term = cluster.leader().client.status().raftTerm
    cluster.leader().client.put(b"still here")
    assert len(cluster.wait_same_members()) == size
    cluster.wait_same_hash()
    assert cluster.leader().client.status().raftTerm == term


def _message(cluster: Cluster, etcd: str, raftkv: str) -> str:
    return etcd if cluster.program.kind == "etcd" else raftkv


# --- joining ------------------------------------------------------------------------------------------------


def test_member_that_was_not_added_cannot_join(shared_cluster: Cluster) -> None:
    """F-72: the number of members and their URLs must match the cluster's."""
    cluster = shared_cluster
    outsider = cluster.new_member("stranger")
    cluster.use_initial_cluster([*cluster.members, outsider])
    outsider.state = EXISTING
    _check_start_fails(outsider, _message(cluster, "member count is unequal", "raftkv member add"))
    _check_serves(cluster)


def test_member_that_was_added_at_another_url_cannot_join(cluster: Cluster) -> None:
    """F-72: the number of members matches, but the URLs do not."""
    outsider = cluster.new_member("stranger")
    when_healthy(lambda: cluster.leader().client.add_member("http://127.0.0.1:1", learner=True))
    cluster.use_initial_cluster([*cluster.members, outsider])
    outsider.state = EXISTING
    _check_start_fails(outsider, _message(cluster, "error validating peerURLs", "raftkv member add"))


def test_member_does_not_join_an_unreachable_cluster(new_cluster: NewCluster) -> None:
    """F-72: no member of the supposedly existing cluster responds. etcd exits, and raftkv waits."""
    cluster = new_cluster(2)
    for member in (cluster.members[0], cluster.new_member("single")):
        member.state = EXISTING
        if cluster.program.kind == "etcd":
            _check_start_fails(member, "could not retrieve cluster information")
            continue
        member.spawn()
        member.wait_logged("no member with data responds")
        member.kill9()
        assert not member.data_dir.exists()


# --- members of another cluster ---------------------------------------------------------------------------------------


def _check_is_kept_out(cluster: Cluster, outsider: Member) -> None:
    """It may exit or keep running, but must log the mismatch, never serve, and not disturb the others (CL-05)."""
    term = cluster.leader().client.status().raftTerm
    outsider.wait_logged("cluster ID mismatch")

    def is_logged_as_error() -> bool:
        lines = (line for each in (outsider, *cluster.members) for line in each.log_text().splitlines())
        return any(_IGNORED in line and "ERROR" in line for line in lines)

    if cluster.program.kind == "raftkv":
        wait_until("the caller logs etcd's error", is_logged_as_error)
    leader = cluster.leader()
    stays_true("there is no election", lambda: leader.client.status().raftTerm == term, ELECTION_S)
    if outsider.is_running():
        rejection = outcome(lambda: outsider.client.status(timeout_s=_STATUS_EXPIRES_S))
        assert rejection[0] in {Code.UNAVAILABLE, Code.DEADLINE_EXCEEDED}, rejection
        outsider.kill9()
    cluster.leader().client.put(b"k")


def test_member_with_another_cluster_token_is_rejected(new_cluster: NewCluster) -> None:
    """CL-04, CL-05: the third member has another --initial-cluster-token, so only the other two form a cluster."""
    cluster = new_cluster(3)
    outsider = cluster.members.pop()
    like_etcd(*cluster.members)
    cluster.start()
    outsider.once = ("--initial-cluster-token=another",)
    outsider.spawn()
    _check_is_kept_out(cluster, outsider)
    if cluster.program.kind == "raftkv":
        assert not (outsider.data_dir / "member" / "wal").exists(), "the wrong settings were recorded"
    # It can join once its settings are corrected.
    outsider.wipe()
    outsider.spawn()
    outsider.wait_serving()
    cluster.members.append(outsider)
    _check_serves(cluster)


def test_new_majority_serves_beside_a_stale_member(new_cluster: NewCluster) -> None:
    """The cluster is made anew at the same addresses, and one machine was missed."""
    cluster = new_cluster(3).start()
    *rebuilt, stale = cluster.members
    cluster.kill9(*rebuilt)
    for member in rebuilt:
        member.wipe()
        member.once = ("--initial-cluster-token=anew",)
        if cluster.program.kind == "raftkv":  # the stale one might have restored data
            member.spawn()
            member.wait_logged(f"{stale.name} belongs to a cluster with another --initial-cluster-token")
            member.kill9()
    for member in rebuilt:
        member.once = ("--initial-cluster-token=anew",)
        like_etcd(member)
        member.spawn()
    for member in rebuilt:
        member.wait_serving()
    rebuilt[0].client.put(b"k")
    assert stale.is_running()
    cluster.kill9(*cluster.members)


def test_member_with_data_can_be_renamed(new_cluster: NewCluster) -> None:
    """F-70: --initial-cluster is then ignored, and the new name is published."""
    cluster = new_cluster(1).start()
    (member,) = cluster.members
    member_id = member.id
    cluster.kill9(member)
    member.name = "renamed"
    cluster.restart(member)
    assert member.id == member_id
    wait_until(
        "it is known by its new name", lambda: [each.name for each in member.client.members().members] == ["renamed"]
    )


def test_data_directory_of_another_cluster_is_rejected(new_cluster: NewCluster) -> None:
    """CL-05: a foreign data directory at the address of a member."""
    other = new_cluster(3).start()
    other.leader().client.put(b"another history")
    other.kill9(*other.members)
    cluster = new_cluster(3)
    outsider = cluster.members.pop()
    like_etcd(*cluster.members)
    cluster.start()
    outsider.data_dir = other.members[2].data_dir
    outsider.spawn()
    _check_is_kept_out(cluster, outsider)
    assert cluster.leader().client.value(b"another history") is None


# --- lost data --------------------------------------------------------------------------------------------------------


def test_wiped_member_is_rejected_and_can_rejoin_under_a_new_id(cluster: Cluster) -> None:
    """RF-72, F-71, CL-06: under its old id it would have forgotten its votes and what it acknowledged."""
    victim = cluster.followers()[0]
    cluster.leader().client.put(b"k", b"before")
    old_id = victim.id
    victim.kill9()
    victim.wipe()
    _check_start_fails(victim, "has already been bootstrapped", f"{old_id:x}")
    if cluster.program.kind == "raftkv":  # the error must say what to do
        assert f"raftkv member remove {old_id:x}" in victim.log_text()
        assert f"raftkv member add {victim.name} --peer-urls={victim.peer_url}" in victim.log_text()
        # A second start must fail too, even with what the first one left in the directory.
        _check_start_fails(victim, "has already been bootstrapped")
    # --initial-cluster-state=existing does not make it a new member either. etcd panics on the short log.
    victim.state = EXISTING
    _check_start_fails(victim, _message(cluster, "panic", f"member remove {old_id:x}"))
    cluster.leader().client.put(b"k", b"without it")

    leader = cluster.leader()
    leader.client.remove_member(old_id)
    response = when_healthy(lambda: leader.client.add_member(victim.peer_url))
    assert old_id != response.member.ID
    victim.wipe()
    cluster.members.remove(victim)
    cluster.admit(victim, response)
    victim.spawn()
    victim.wait_serving()
    assert victim.id == response.member.ID
    assert victim.client.value(b"k") == b"without it"
    _check_serves(cluster)


@pytest.mark.beyond_etcd("etcd checks with its peers only at startup")
def test_wiped_member_that_starts_first_is_detected_later(cluster: Cluster) -> None:
    """RF-72: no peer was up when it started. It must not serve or vote once they are."""
    victim = cluster.followers()[0]
    for number in range(20):
        cluster.leader().client.put(b"k%d" % number)
    members = cluster.wait_same_members()
    old_id = victim.id
    cluster.kill9(*cluster.members)
    victim.wipe()
    like_etcd(victim)
    victim.spawn()
    wait_until("it has created a new WAL", lambda: list(victim.data_dir.glob("member/wal/*.wal")))
    others = [member for member in cluster.members if member is not victim]
    # A single peer would form a quorum with the wiped member.
    others[0].spawn()
    code = victim.wait_exit(PATIENCE_S)
    assert code > 0, victim.tail()
    assert f"raftkv member remove {old_id:x}" in victim.log_text(), victim.tail()
    others[1].spawn()
    for member in others:
        member.wait_serving()
    assert cluster.leader() in others
    assert list(others[0].client.members().members) == members
    assert {kv.key for kv in others[0].client.range(b"k", b"l").kvs} == {b"k%d" % number for number in range(20)}


# --- --force-new-cluster ----------------------------------------------------------------------------------------------


def _crash(member: Member) -> None:
    """Kill raftkv, but stop etcd cleanly: a killed 3.5.1 may lose applied entries (pull request 13908)."""
    if member.program.kind == "etcd":
        member.terminate()
    else:
        member.kill9()


def test_last_survivor_forms_a_new_cluster_and_grows_again(cluster: Cluster) -> None:
    """F-73, CL-06: the other two members are lost. The data survives, and a new member receives it."""
    for number in range(50):
        cluster.members[number % 3].client.put(b"k%d" % number, b"v%d" % number)
    revision = cluster.wait_same_hash()
    survivor, *lost = cluster.members
    before = survivor.client.range(b"k", b"l")
    cluster_id, survivor_id = before.header.cluster_id, survivor.id
    # etcd keeps only entries that the survivor knows to be committed, and a crash may lose the last commit index.
    last = [survivor.client.put(b"last").header.revision for _number in range(5)][-1]
    cluster.wait_same_hash()
    cluster.kill9(*lost)
    _crash(survivor)
    for member in lost:
        cluster.members.remove(member)
    survivor.once = ("--force-new-cluster",)
    survivor.spawn()
    survivor.wait_serving()
    (record,) = cluster.wait_same_members()
    assert (record.ID, record.name) == (survivor_id, survivor.name)
    after = survivor.client.range(b"k", b"l")
    assert (after.kvs, after.header.cluster_id) == (before.kvs, cluster_id)
    if cluster.program.kind == "raftkv":
        assert survivor.client.range(b"last").kvs[0].mod_revision == last
    now = survivor.client.put(b"alone").header.revision
    assert now > revision

    _crash(survivor)  # it remains a single-node cluster without the flag
    survivor.spawn()
    survivor.wait_serving()
    assert len(cluster.wait_same_members()) == 1
    assert survivor.client.revision() == now
    newcomer, _response = cluster.add("m3", survivor)
    newcomer.spawn()
    newcomer.wait_serving()
    newcomer.client.put(b"through the new member")
    _check_serves(cluster, size=2)
    for member in cluster.members:
        assert member.client.value(b"k49", serializable=True) == b"v49"
