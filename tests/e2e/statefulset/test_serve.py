"""`raftkv statefulset serve`. tests/unit/tools/test_statefulset_start.py has the rarer cases of a leftover volume."""

from __future__ import annotations

from pathlib import Path

from tests.e2e.statefulset.support import StatefulSet
from tests.support.cli import run_cli
from tests.support.waiting import wait_until


def change(cluster: StatefulSet, *words: str) -> None:
    """It is rejected until the members have been connected for a while."""
    flags = cluster.flags([0], login=False) + ([f"--user=root:{cluster.password}"] if cluster.password else [])
    wait_until(f"member {words} succeeds", lambda: run_cli(["member", *words, *flags]).returncode == 0)


def add_learner(cluster: StatefulSet, ordinal: int) -> None:
    change(cluster, "add", cluster.pods.name(ordinal), f"--peer-urls={cluster.pods.peer_url(ordinal)}", "--learner")


def wait_voter(cluster: StatefulSet, ordinal: int) -> int:
    """Returns its id."""
    name = cluster.pods.name(ordinal)
    with cluster.client(0) as client:

        def voters() -> list[int]:
            return [each.id for each in client.members.list() if each.name == name and not each.is_learner]

        return wait_until(f"{name} is a voter", voters)[0]


def test_one_member_founds_a_cluster_only_once(tmp_path: Path) -> None:
    with StatefulSet(tmp_path, 1) as cluster:
        cluster.config_map["ETCD_INITIAL_CLUSTER"] = "other=http://127.0.0.1:1"
        cluster.scale(1)
        cluster.wait_ready()
        cluster.config_map["ETCD_INITIAL_CLUSTER_STATE"] = "existing"
        cluster.lose_volume(0)
        cluster.wait_logged(0, "no member with data responds")
        assert cluster.probe(0, "/livez")
        assert not cluster.probe(0)


def test_a_removed_member_joins_again_with_the_same_volume(tmp_path: Path) -> None:
    with StatefulSet(tmp_path, 1, tls=True, password="secret") as cluster:
        former = cluster.volume(1) / "former"
        cluster.scale(2)
        cluster.wait_logged(1, "no member with its peer URL")  # MEMBERS lacks it, so it founds nothing
        cluster.wait_ready(0)
        add_learner(cluster, 1)
        first_id = wait_voter(cluster, 1)

        change(cluster, "remove", f"{first_id:x}")
        cluster.wait_logged(1, "set aside the data of a former member")
        add_learner(cluster, 1)
        second_id = wait_voter(cluster, 1)
        assert second_id != first_id
        assert former.exists()

        # Its only peer hangs, which must not keep it from starting.
        cluster.container(0).pause()
        starts = cluster.log(1).count("starting raftkv")
        cluster.kill(1)
        cluster.wait_logged(1, "starting raftkv", starts + 1)
        assert former.exists()
        cluster.container(0).resume()
        cluster.wait_ready()
        assert wait_voter(cluster, 1) == second_id


def test_a_volume_from_an_earlier_size_joins_under_a_new_id(tmp_path: Path) -> None:
    with StatefulSet(tmp_path, 3) as cluster:
        former = cluster.volume(2) / "former"
        cluster.scale(3)
        cluster.wait_ready()
        first_id = wait_voter(cluster, 2)
        cluster.scale(2)
        change(cluster, "remove", f"{first_id:x}")
        add_learner(cluster, 2)

        cluster.scale(3)
        second_id = wait_voter(cluster, 2)
        assert second_id != first_id
        assert former.exists()

        def restart_deletes_it() -> bool:  # not if the leader is slow to respond
            cluster.stop(2)
            cluster.start(2)
            cluster.wait_ready()
            return not former.exists()

        wait_until("the former data is deleted", restart_deletes_it)
        assert cluster.log(2).count("set aside") == 1
