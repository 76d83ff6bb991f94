"""The members follow the StatefulSet's `replicas` without any hook, as after `kubectl scale`."""

import pytest

from tests.e2e.statefulset.release import writing
from tests.e2e.statefulset.support import StatefulSet
from tests.support.waiting import wait_until

CANNOT_LEAVE = "beyond the StatefulSet's replicas, but cannot leave yet"


@pytest.fixture
def three(tmp_path):
    with StatefulSet(tmp_path, 3) as cluster:
        cluster.scale(3)
        cluster.members()
        cluster.wait_ready()
        yield cluster


def test_to_five_and_back_while_pods_are_killed(tmp_path):
    with StatefulSet(tmp_path, 1) as cluster:
        cluster.scale(1)
        cluster.wait_ready()
        with writing(cluster):
            cluster.scale(3)
            cluster.wait_logged(1, "added this pod as a learner")
            cluster.kill(0)
            three = cluster.members()

            cluster.scale(5)
            cluster.wait_logged(4, "added this pod as a learner")
            cluster.kill(4)
            cluster.members()

            cluster.stop(3, 4, kill=True)  # neither can leave
            cluster.scale(3)
            assert cluster.members() == three

            cluster.stop(2, kill=True)
            cluster.kill(0)
            cluster.scale(1)
            assert cluster.members() == {"kv-0": three["kv-0"]}

            cluster.scale(3)  # over the volumes of a member that has left, and of one that never learned of it
            assert set(cluster.members().items()) & set(three.items()) == {("kv-0", three["kv-0"])}
            cluster.wait_ready()


def test_no_member_leaves_at_a_restart_at_zero_replicas_or_at_an_uninstall(three):
    members = three.members()

    def being_deleted():
        three.api.replicas, three.api.metadata["deletionTimestamp"] = 1, "2030-01-02T00:00:00Z"
        three.stop(0, 1, 2)
        three.api.replicas = None
        del three.api.metadata["deletionTimestamp"]

    for stop in (lambda: three.stop(2), lambda: three.scale(0), three.uninstall, being_deleted):
        stop()
        three.scale(3)
        assert three.members() == members
    assert "removed a member" not in "".join(map(three.log, range(3)))


@pytest.mark.parametrize("status", [503, 401])
def test_without_the_api_nothing_changes_and_members_start_and_stop(three, status):
    members = three.members()
    three.api.failure = status
    three.scale(2)
    assert "stopping without leaving the cluster" in three.log(2)
    three.stop(1)
    three.start(1)
    three.wait_ready()
    with three.client() as client:
        assert {each.name: each.id for each in client.members.list()} == members
    three.api.failure = None
    assert three.members().keys() == {"kv-0", "kv-1"}


def test_pods_serve_on_until_those_that_stay_can_take_over(three):
    three.stop(0)
    three.api.replicas = 1
    three.begin_stop(1, 2)
    three.wait_logged(1, "kv-0 cannot vote")
    three.wait_logged(1, CANNOT_LEAVE)
    with three.client(1, 2) as client:
        client.put("k", "written without kv-0")
    three.start(0)
    assert three.wait_stopped(1, 2) == [0, 0]
    assert three.members().keys() == {"kv-0"}
    with three.client() as client:
        assert client.get("k").text == "written without kv-0"


def test_a_majority_that_could_not_leave_returns_with_its_pods(three):
    members = three.members()
    three.stop(1, 2, kill=True)
    three.scale(1)
    three.wait_logged(0, "scale it back")
    three.scale(3)
    assert three.members() == members


def test_a_shrink_that_is_taken_back_ends_the_wait_of_a_stopping_pod(three):
    members = three.members()
    three.stop(0)
    three.api.replicas = 1
    three.begin_stop(2)
    three.wait_logged(2, CANNOT_LEAVE)
    three.api.replicas = 3
    three.wait_stopped(2)
    three.scale(3)
    assert three.members() == members


def test_a_wrong_password_is_reported_and_read_again(tmp_path):
    with StatefulSet(tmp_path, 1, password="secret") as cluster:
        cluster.scale(1)
        cluster.wait_ready()
        cluster.password_file.write_text("outdated")
        cluster.scale(2)
        cluster.wait_logged(1, "root's present password")
        cluster.password_file.write_text("secret")
        cluster.members()


def test_a_settled_pod_logs_nothing(three):
    before = three.api.requests
    wait_until("all pods have polled several times", lambda: three.api.requests > before + 12)
    assert "cannot " not in "".join(
        line for each in range(3) for line in three.log(each).splitlines() if "statefulset" in line
    )
