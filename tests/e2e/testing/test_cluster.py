"""`raftkv.testing.Cluster`: members that fail, and links that are cut."""

import asyncio
import time
from contextlib import closing
from http.client import HTTPConnection
from types import SimpleNamespace

import pytest

from raftkv.client import EtcdError
from raftkv.system.launcher.process import START_TIMEOUT_S
from raftkv.testing import Cluster, MemberFailed
from raftkv.tools.devcluster.faults import between, links_of
from tests.support.patience import EXPIRES_S
from tests.support.waiting import wait_until

CALL_EXPIRES_S = 1
pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def shared():
    with Cluster(3) as cluster:
        yield cluster


@pytest.fixture
def cluster(shared):
    shared.reset()
    return shared


def test_another_member_leads_after_the_leader_was_killed(cluster):
    with cluster.client(timeout=60) as client:
        client.put("greeting", "hello")
        leader = cluster.wait_for_leader()
        cluster.kill(leader)
        assert cluster.wait_for_leader() is not leader
        assert client.get("greeting").text == "hello"
        cluster.restart(leader)
        with leader.client() as own:
            assert own.get("greeting").text == "hello"


def test_a_paused_leader_no_longer_counts(cluster):
    leader = cluster.wait_for_leader()
    cluster.pause(leader)
    assert cluster.wait_for_leader() is not leader
    cluster.resume(leader)
    assert leader.state == "running"


def states(cluster):
    return [member.state for member in cluster]


def test_faults_without_arguments_act_on_all_members(cluster):
    cluster.kill(1)
    cluster.pause()
    assert states(cluster) == ["stopped", "paused", "paused"]
    cluster.resume()
    assert states(cluster) == ["stopped", "running", "running"]
    cluster.pause(2)
    cluster.kill()
    assert states(cluster) == ["stopped"] * 3
    for fault in (cluster.kill, cluster.pause):
        with pytest.raises(MemberFailed, match="no member is running"):
            fault()


def test_resuming_the_leader_means_the_one_that_was_paused(cluster):
    cluster.pause("leader")
    successor = cluster.wait_for_leader()
    follower = next(each for each in cluster if each.state == "running" and each is not successor)
    cluster.pause(follower)
    cluster.resume("leader")
    assert [each for each in cluster if each.state == "paused"] == [follower]
    with pytest.raises(ValueError, match=f"paused: {follower.name}"):
        cluster.resume("leader")


def test_a_single_member_has_no_network_faults():
    with closing(Cluster(1)) as cluster:
        for fault in (cluster.isolate, cluster.split, cluster.delay):
            with pytest.raises(ValueError, match=r"same side|no links to peers"):
                fault(1)


@pytest.mark.parametrize("sides", [(), ("1,2,3",)])
def test_a_partition_with_one_side_connects_all_members(cluster, sides):
    cluster.partition(1)
    for _ in ("partitioned", "connected"):
        cluster.partition(*sides)
        assert cut_links(cluster) == set()


def test_a_partitioned_leader_cannot_write(cluster):
    old = cluster.wait_for_leader()
    cluster.partition(old)
    with old.client(timeout=CALL_EXPIRES_S) as client, pytest.raises(EtcdError):
        client.put("side", "old")
    new = cluster.wait_for_leader()
    assert new is not old
    with new.client(timeout=60) as client:
        client.put("side", "new")
    with old.client() as client:
        assert client.get("side", serializable=True) is None
    cluster.heal()
    with old.client(timeout=60) as client:
        assert client.get("side").text == "new"


def test_no_side_without_a_majority_has_a_leader(cluster):
    cluster.partition("m1", "m2", ["m3"])
    assert cluster.leader is None
    with pytest.raises(TimeoutError, match="no leader within"):
        cluster.wait_for_leader(timeout=EXPIRES_S)
    cluster.heal()
    cluster.wait_for_leader()


def cut_links(cluster):
    return {pair for pair, route in cluster._routes.items() if route.is_cut}


def both_ways(pairs):
    return {ends for pair in pairs for ends in (pair, pair[::-1])}


def test_the_verbs_mean_what_they_mean_on_the_command_line():
    cluster = Cluster(5)
    network = SimpleNamespace(names=[member.name for member in cluster])
    cases = [
        (lambda: cluster.isolate(1, "m2"), between(network, [["1"], ["2"]])),
        (lambda: cluster.split("1,2"), between(network, [["1", "2"]])),
        (lambda: cluster.split([cluster["m1"], 2], "m3"), between(network, [["1", "2"], ["3"]])),
        (lambda: cluster.cut(2, "1"), links_of(network, ["2", "1"])),
    ]
    with closing(cluster):
        for fault, links in cases:
            cluster.heal()
            fault()
            assert cut_links(cluster) == both_ways(links)
        for members in ((), ("3",), ("3", "5")):
            cluster.heal()
            cluster.delay("50ms", *members)
            delays = {pair: route.delay_s for pair, route in cluster._routes.items() if route.has_fault}
            assert delays == dict.fromkeys(both_ways(links_of(network, members)), 0.05)


def test_cuts_add_up_and_a_partition_replaces_them(cluster):
    cluster.cut(1, 2)
    cluster.cut(1, 3)
    with cluster["m1"].client(timeout=CALL_EXPIRES_S) as client, pytest.raises(EtcdError):
        client.get("any")
    cluster.partition("m2")
    assert cut_links(cluster) == both_ways([("m1", "m2"), ("m2", "m3")])
    with cluster["m1"].client(timeout=60) as client:
        assert client.get("any") is None


def test_isolating_the_leader_elects_another(cluster):
    old = cluster.wait_for_leader()
    cluster.isolate("leader")
    assert cluster.wait_for_leader() is not old


def test_a_member_restarts_behind_a_cut_link(cluster):
    leader = cluster.wait_for_leader()
    follower = next(member for member in cluster if member is not leader)
    cluster.cut(leader, follower)
    follower.restart()
    cluster.heal()
    with follower.client(timeout=60) as client:
        assert client.get("any") is None


def test_a_write_waits_for_a_delayed_round_trip(cluster):
    cluster.delay(0.1)
    with cluster.client(timeout=60) as client:
        began = time.monotonic()
        client.put("greeting", "hello")
        assert time.monotonic() - began >= 0.2


@pytest.mark.parametrize(
    ("verb", "arguments", "message"),
    [
        ("isolate", (), "all members are on the same side"),
        ("isolate", (1, 4), "there is no member 4"),
        ("isolate", (None,), "there is no member None"),
        ("split", ("1,2,3",), "all members are on the same side"),
        ("cut", (1, "m1"), "two different members"),
        ("delay", (0.1, 1, 2, 3), "two different members"),
        ("delay", ("50",), "the unit is missing"),
        ("delay", (-1,), "must be 0 to 60 seconds"),
        ("delay", (200,), "must be 0 to 60 seconds"),
        ("delay", (float("nan"),), "must be 0 to 60 seconds"),
        ("delay", (None,), "must be 0 to 60 seconds"),
    ],
)
def test_a_wrong_fault_changes_nothing(cluster, verb, arguments, message):
    with pytest.raises((KeyError, ValueError), match=message):
        getattr(cluster, verb)(*arguments)
    assert not any(route.has_fault for route in cluster._routes.values())


def test_a_member_can_be_started_without_a_majority(cluster):
    """It cannot serve yet, so the start does not wait for that."""
    cluster.kill("m1", "m2", "m3")
    cluster["m1"].start()
    assert cluster["m1"].state == "running"
    cluster.restart("m2")
    assert cluster.wait_for_leader().name in ("m1", "m2")


def test_all_members_can_be_restarted(cluster):
    with cluster.client(timeout=60) as client:
        client.put("greeting", "hello")
        cluster.restart()
        assert client.get("greeting").text == "hello"


def test_reset_repairs_and_empties(cluster):
    with cluster.client(timeout=60) as client:
        client.put("greeting", "hello")
        cluster.partition("m3")
        cluster.kill("m1")
        cluster.pause("m2")
        cluster.reset()
        assert {member.state for member in cluster} == {"running"}
        for member in cluster.members:
            with member.client() as own:
                assert own.get("greeting", serializable=True) is None


def test_reset_leaves_no_write_that_was_held_between_members(cluster):
    leader = cluster.wait_for_leader()
    # Not a Client, which would repeat a rejected write, perhaps after the reset.
    with closing(HTTPConnection(leader.endpoint)) as connection:
        cluster.isolate(leader)
        connection.request("POST", "/v3/kv/put?bytes=utf-8", '{"key": "late"}')
        cluster.wait_for_leader()
        cluster.reset()
        connection.getresponse().read()
    with cluster.client(timeout=60) as client:
        assert client.get("late") is None


def test_reset_brings_a_removed_member_back(cluster):
    with cluster.client(timeout=60) as client:
        removed = next(each for each in client.members.list() if each.name == "m1")
        # Rejected until the members have been connected for a while.
        wait_until("m1 is removed", lambda: succeeds(client.members.remove, removed.id))
    cluster.reset()
    with cluster.client() as client:
        assert len(client.members.list()) == len(cluster)


@pytest.mark.parametrize("is_killed", [False, True])
def test_reset_does_not_wait_long_for_a_lost_quorum(monkeypatch, is_killed):
    monkeypatch.setattr("raftkv.testing._cluster._RECOVERY_TIMEOUT_S", 0.5)
    with Cluster(1) as cluster:
        with cluster.client(timeout=60) as client:
            client.members.add("unix://absent.sock")
        wait_until("the leader steps down", lambda: cluster.leader is None)
        if is_killed:
            cluster.kill()
        started = time.monotonic()
        cluster.reset()
        assert time.monotonic() - started < START_TIMEOUT_S
        with cluster.client(timeout=60) as client:
            assert len(client.members.list()) == 1


def test_wrong_names_are_rejected(cluster):
    with pytest.raises(KeyError, match="there are m1, m2, m3"):
        cluster.kill("m4")
    with pytest.raises(ValueError, match="two sides"):
        cluster.partition("m1", ["m1", "m2"])
    with pytest.raises(ValueError, match="at least one"):
        Cluster(0)


async def test_tls_authentication_and_asyncio():
    async with Cluster(3, tls=True, auth=True) as cluster, cluster.async_client(timeout=60) as client:
        await client.put("greeting", "hello")
        assert await asyncio.to_thread(cluster.wait_for_leader)
        await asyncio.to_thread(cluster.reset)
        assert await client.get("greeting") is None


def succeeds(call, *arguments):
    try:
        call(*arguments)
    except EtcdError:
        return False
    return True


def test_reset_turns_authentication_off_again(cluster):
    with cluster.client(timeout=60) as client:
        client.auth.add_user("root", "secret")
        client.auth.grant_role("root", "root")
        client.auth.enable()
    with pytest.raises(EtcdError, match="user name is empty"):
        cluster.wait_for_leader()
    cluster.reset()
    with cluster.client() as client:
        assert not client.auth.is_enabled()
