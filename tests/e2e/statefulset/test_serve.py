"""`raftkv statefulset serve`: what a pod does with its volume, and when it founds a cluster.

tests/unit/tools/test_statefulset_start.py has the rarer cases of a leftover volume.
"""

import os
import signal

import pytest

from raftkv.errors import StartError
from tests.e2e.statefulset.api import STATE
from tests.e2e.statefulset.release import Release
from tests.e2e.statefulset.support import StatefulSet
from tests.support.cli import run_cli, run_raising
from tests.support.patience import EXPIRES_S
from tests.support.waiting import wait_until

EARLIER = "may have left one on these claims: data-kv-1 data-kv-2"
OTHER = "has led a different cluster"


def install(cluster, size):
    cluster.set_members(size)
    cluster.scale(size)


def put(cluster, value):
    cluster.wait_ready()
    with cluster.client() as client:
        client.put("k", value)


def values(cluster):
    cluster.members()
    cluster.wait_ready()
    found = set()
    for each in cluster.running:
        with cluster.client(each) as client:
            found.add(getattr(client.get("k"), "text", None))
    return found


def test_one_member_founds_a_cluster_only_once(tmp_path):
    with StatefulSet(tmp_path, 1) as cluster:
        cluster.config_map["ETCD_INITIAL_CLUSTER"] = "other=http://127.0.0.1:1"
        cluster.scale(1)
        wait_until("the pod has recorded its cluster", lambda: cluster.config_map.get(STATE) == "existing")
        del cluster.config_map[STATE]  # as `helm upgrade --force` does
        wait_until("it has done so again", lambda: cluster.config_map.get(STATE) == "existing")
        cluster.lose_volume(0)
        cluster.wait_logged(0, "no member with data responds")
        assert cluster.probe(0, "/livez")
        assert not cluster.probe(0)


def test_no_cluster_is_founded_beside_the_claims_of_an_earlier_install(tmp_path, monkeypatch):
    with StatefulSet(tmp_path) as cluster:
        install(cluster, 3)
        put(cluster, "real")
        cluster.uninstall()
        cluster.lose_volume(0)

        install(cluster, 1)
        cluster.wait_logged(0, EARLIER)
        with pytest.raises(StartError, match=f"{EARLIER}.*at most 3"):
            Release(cluster, monkeypatch).after(1, f"--command-timeout={EXPIRES_S}s", wait_s=0)
        assert not list(cluster.volume(0).iterdir())
        cluster.scale(3)  # MEMBERS still has only kv-0
        assert values(cluster) == {"real"}

        cluster.uninstall()
        cluster.lose_volume(0)
        starts = cluster.log(0).count(EARLIER)
        install(cluster, 1)
        cluster.wait_logged(0, EARLIER, starts + 1)
        cluster.lose_volume(1, 2)
        assert values(cluster) == {None}


def test_claims_without_data_do_not_keep_a_cluster_from_being_founded(tmp_path):
    with StatefulSet(tmp_path, 1) as cluster:
        cluster.api.claim(1, is_bound=False)
        cluster.api.install()
        cluster.api.claim(2)  # of a pod that did not fit on the nodes
        cluster.api.failure = 503
        cluster.scale(1)
        cluster.wait_logged(0, "503 Service Unavailable")
        assert not list(cluster.volume(0).iterdir())
        cluster.api.failure = None
        cluster.wait_ready()


def two_clusters(cluster, founders=3):
    """Claim 0 has a cluster of its own, and claims 1 and 2 have the quorum of another, as 0.7.0 could leave them. With
    one founder, both have the same id."""
    cluster.set_members(founders)
    cluster.scale(3)
    cluster.members()
    put(cluster, "old")
    cluster.uninstall()
    cluster.lose_volume(0)
    cluster.api.claims.clear()
    install(cluster, 1)
    put(cluster, "new")


@pytest.mark.parametrize("founders", [1, 3])
def test_the_data_of_another_cluster_neither_serves_nor_is_set_aside(tmp_path, founders):
    with StatefulSet(tmp_path) as cluster:
        two_clusters(cluster, founders)
        install(cluster, 3)
        for each in (1, 2):
            cluster.wait_logged(each, f"kv-0 {OTHER}")
        assert cluster.probe(0)

        cluster.stop(0)
        starts = [cluster.log(each).count(OTHER) for each in (1, 2)]
        for each, count in zip((1, 2), starts, strict=True):
            cluster.wait_logged(each, OTHER, count + 2)
        cluster.lose_volume(0)
        cluster.start(0)
        assert values(cluster) == {"old"}


def test_two_clusters_that_start_together_do_not_both_serve_on(tmp_path):
    with StatefulSet(tmp_path) as cluster:
        two_clusters(cluster)
        cluster.send_signal(0, signal.SIGSTOP)
        install(cluster, 3)
        cluster.wait_ready(*cluster.running[1:])
        for each in (1, 2):
            cluster.send_signal(each, signal.SIGSTOP, to_member=False)
        cluster.send_signal(0, signal.SIGCONT)
        cluster.send_signal(0, signal.SIGSTOP, to_member=False)
        with pytest.raises(StartError, match=r"was not read back|does not serve"):
            run_raising("statefulset", "check", *cluster.flags(range(3)))

        cluster.send_signal(0, signal.SIGCONT)
        cluster.wait_logged(0, OTHER, times=2)

        cluster.stop(1, 2, kill=True)
        cluster.scale(1)
        cluster.lose_volume(1, 2)
        assert values(cluster) == {"new"}


def test_a_removed_member_joins_again_with_the_same_volume(tmp_path):
    with StatefulSet(tmp_path, 1, tls=True, password="secret") as cluster:
        former = cluster.volume(1) / "former"
        cluster.scale(3)
        first_id = cluster.members()["kv-1"]

        remove = ["member", "remove", f"{first_id:x}", *cluster.flags([0], login=False), "--user=root:secret"]
        wait_until("the members have been connected for a while", lambda: run_cli(remove).returncode == 0)
        second_id = cluster.members()["kv-1"]
        assert second_id != first_id
        assert former.exists()

        # The only peer in MEMBERS hangs, which must not keep it from starting. So does the other, which may lead.
        for each in (0, 2):
            cluster.send_signal(each, signal.SIGSTOP)
        starts = cluster.log(1).count("starting raftkv")
        cluster.kill(1)
        cluster.wait_logged(1, "starting raftkv", starts + 1)
        assert former.exists()
        for each in (0, 2):
            cluster.send_signal(each, signal.SIGCONT)
        assert cluster.members()["kv-1"] == second_id

        def restart_deletes_it():  # not if the leader is slow to respond
            cluster.stop(1)
            cluster.start(1)
            cluster.wait_ready()
            return not former.exists()

        wait_until("the former data is deleted", restart_deletes_it)
        assert cluster.log(1).count("set aside") == 1


def test_the_first_pod_joins_again_although_members_lists_no_other(tmp_path):
    with StatefulSet(tmp_path, 1) as cluster:
        cluster.scale(3)
        first_id = cluster.members()["kv-0"]
        remove = ["member", "remove", f"{first_id:x}", *cluster.flags([1])]
        wait_until("the members have been connected for a while", lambda: run_cli(remove).returncode == 0)
        assert cluster.members()["kv-0"] != first_id


def test_without_a_service_account_the_member_runs_and_says_so(tmp_path):
    with StatefulSet(tmp_path, 1) as cluster:
        del cluster.variables["KUBERNETES_SERVICE_HOST"]
        cluster.scale(1)
        cluster.wait_ready()
        assert "running without the Kubernetes API" in cluster.log(0)


def test_a_signal_that_does_not_interrupt_the_main_thread_stops_the_container(tmp_path):
    with StatefulSet(tmp_path, 1) as cluster:
        cluster.scale(1)
        cluster.wait_ready()
        pid = cluster.pid(0)
        os.kill(min({int(each) for each in os.listdir(f"/proc/{pid}/task")} - {pid}), signal.SIGTERM)
        wait_until("the container was started again", lambda: cluster.pid(0) != pid)


def test_the_container_ends_with_its_member_and_has_its_exit_code(tmp_path):
    with StatefulSet(tmp_path, 1) as cluster:
        cluster.scale(1)
        cluster.wait_ready()
        cluster.begin_stop(0)
        assert cluster.wait_stopped(0) == [0]
        environ = cluster.environment(0) | {"KUBERNETES_SERVICE_PORT": ""}
        environ["ETCD_LISTEN_PEER_URLS"] = "http://192.0.2.1:2380"  # no address of this machine
        done = run_cli(["statefulset", "serve"], environ=environ)
        assert (done.returncode, b"192.0.2.1" in done.stderr) == (1, True), done.stderr
