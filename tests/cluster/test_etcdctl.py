"""etcdctl prints the same output and exit codes for three members of raftkv and of etcd (contract section 12.8)."""

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.cluster.ctl import CtlSession, Scenario
from tests.support.cluster import Cluster
from tests.support.comparison import difference
from tests.support.etcd_tools import Tool, ToolMissingError, etcdctl
from tests.support.processes import Program
from tests.support.waiting import wait_until

pytestmark = pytest.mark.differential

NewCluster = Callable[..., Cluster]
Compare = Callable[[Scenario], None]

_FORMATS = ("simple", "json", "fields", "table")


@pytest.fixture
def compare_clusters(
    new_cluster: NewCluster, etcd_program: Program, tmp_path_factory: pytest.TempPathFactory
) -> Compare:
    """Run one scenario on three members of each program and compare the transcripts."""

    def transcript_of(scenario: Scenario, cluster: Cluster, tool: Tool) -> list[str]:
        cluster.start()
        cluster.wait_same_members()
        session = CtlSession(cluster, tool, tmp_path_factory.mktemp("side"))
        scenario(session)
        return session.transcript

    def run(scenario: Scenario) -> None:
        try:
            tool = etcdctl("3.5.1", tmp_path_factory.mktemp("tool"))
        except ToolMissingError as error:
            pytest.skip(str(error))
        clusters = new_cluster(3), new_cluster(3, program=etcd_program)
        with ThreadPoolExecutor(max_workers=2) as pool:
            subject, etcd = pool.map(lambda cluster: transcript_of(scenario, cluster, tool), clusters)
        assert any(line.startswith("  = ") for line in etcd)
        assert subject == etcd, difference(etcd, subject)

    return run


def _write_history(session: CtlSession) -> None:
    for number in range(12):
        session.ranked[number % 3].client.put(b"k%d" % (number % 5), b"v%d" % number)
    session.ranked[1].client.delete(b"k3")
    session.cluster.wait_same_hash()


def _inspect(session: CtlSession) -> None:
    session.cluster.let_lead(session.ranked[1])
    _write_history(session)
    for fmt in _FORMATS:
        session.ctl(f"member list -w {fmt}")
        session.ctl(f"endpoint status -w {fmt}", session.ranked)
        session.ctl(f"endpoint hashkv -w {fmt}", session.ranked)
    for fmt in ("json", "table"):
        session.ctl(f"endpoint status --cluster -w {fmt}", session.ranked[:1])
        session.ctl(f"endpoint hashkv --cluster -w {fmt}", session.ranked[2:])
    session.ctl("endpoint hashkv --cluster --rev=5", session.ranked[1:2])
    session.ctl("endpoint health --cluster", ordered=False)
    session.ctl("endpoint health --cluster -w table", ordered=False)
    session.ctl("member list --consistency=s")


def _move(session: CtlSession) -> None:
    session.cluster.let_lead(session.ranked[0])
    session.ctl("move-leader {id2}", session.ranked)
    wait_until("the second leads", lambda: session.cluster.leader_now() is session.ranked[1])
    session.ctl("move-leader {id2}", session.ranked)
    session.ctl("move-leader {id1}")  # not the leader's endpoint
    session.ctl("move-leader 1234", session.ranked)
    session.ctl("move-leader", session.ranked)
    session.ctl("endpoint status -w table", session.ranked)


def _change(session: CtlSession) -> None:
    cluster = session.cluster
    cluster.let_lead(session.ranked[0])
    newcomer = cluster.new_member("newcomer")
    rejected_at_first = "unhealthy cluster"
    session.ctl_until("member add twin --peer-urls={peer2}", rejected_at_first)
    session.ctl("member add newcomer")
    session.ctl("member add newcomer --peer-urls=nonsense")
    session.ctl("member remove 1234")
    session.ctl("member update 1234 --peer-urls=http://127.0.0.1:1")
    session.ctl("member update {id1} --peer-urls={peer2}")
    session.ctl("member promote 1234")
    session.ctl("member promote {id2}")

    session.announce(newcomer)
    session.ctl_until("member add newcomer --learner --peer-urls={peer4}", rejected_at_first)
    cluster.use_initial_cluster([*cluster.members, newcomer])
    newcomer.state = "existing"
    session.ctl("member list", ordered=False)
    session.ctl("member list -w table", ordered=False)
    # Longer than the request timeout: raftkv waits for the learner until just before the earlier of the two.
    session.ctl("member promote {id4} --command-timeout=40s")
    newcomer.spawn()
    newcomer.wait_serving()
    wait_until("the newcomer has published its name", lambda: _is_published(cluster, newcomer.peer_url))
    session.ctl("endpoint status -w table", session.ranked)
    session.ctl_until("member promote {id4}", "in sync with leader")
    session.ctl("member list -w table", ordered=False)
    session.ctl("member update {id4} --peer-urls={peer4}")
    session.ctl_until("member remove {id4}", rejected_at_first)
    newcomer.wait_exit()
    session.ctl("member remove {id4}")
    session.ctl("member list -w simple")


def _is_published(cluster: Cluster, peer_url: str) -> bool:
    """Whether all members know the name of the member at this peer URL."""
    return all(
        any(each.name and list(each.peerURLs) == [peer_url] for each in member.client.members(False).members)
        for member in cluster.members
    )


def test_member_add_promote_update_remove(compare_clusters: Compare) -> None:
    """CL-20, CL-21, CL-27, CL-30, CL-40, CL-41, CL-42, including the environment variables that `member add` prints."""
    compare_clusters(_change)


def _with_one_down(session: CtlSession) -> None:
    session.cluster.let_lead(session.ranked[0])
    session.ranked[2].kill9()
    short = "--command-timeout=4s --dial-timeout=4s"
    session.ctl(f"endpoint status --cluster -w table {short}")
    session.ctl(f"endpoint health --cluster {short}", ordered=False)
    session.ctl(f"endpoint hashkv --cluster {short}")
    session.ctl("member list")


@pytest.mark.crash
def test_status_move_leader_and_a_member_down(compare_clusters: Compare) -> None:
    """CT-01, CT-02, CT-05, MT-21, MT-22, MT-40 to MT-43. One scenario, because it takes six members."""

    def scenario(session: CtlSession) -> None:
        _inspect(session)
        _move(session)
        _with_one_down(session)

    compare_clusters(scenario)
