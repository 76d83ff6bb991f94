"""On a member that is cut off, a command that shows data fails, or says that the data may be outdated."""

from __future__ import annotations

import json
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import pytest

from raftkv.client import Client
from raftkv.pb import rpc_pb2
from raftkv.testing import Cluster, Member
from tests.support import cluster as plain
from tests.support.cli import run_cli
from tests.support.elections import STABLE_LEADER
from tests.support.patience import PATIENCE_S
from tests.support.processes import RAFTKV
from tests.support.waiting import wait_until

READ_EXPIRES_S = 0.3
THREE_READS_EXPIRES_S = 2.0
"""Each of three endpoints gets a share of it."""
NOTE = b"These figures may be outdated"
VIEWS = ("ls a/", "history a/old", "diff a/old", "diff a/old 2..", "undelete a/ --prefix --rev=2 --dry-run")

Done = subprocess.CompletedProcess[bytes]


def run(line: str, *endpoints: str, timeout_s: float = READ_EXPIRES_S) -> Done:
    return run_cli((*line.split(), f"--endpoints={','.join(endpoints)}", f"--command-timeout={timeout_s}s"))


def until_served(line: str, *endpoints: str) -> Done:
    """The timeout is meant for the reads that need a quorum, but on a busy machine it may end another call."""
    timeouts_s = (READ_EXPIRES_S * 2**attempt for attempt in range(100))

    def served() -> Done | None:
        done = run(line, *endpoints, timeout_s=next(timeouts_s))
        return done if done.returncode == 0 else None

    return wait_until(f"`{line}` succeeds", served)


def assert_fails(done: Done) -> None:
    assert (done.returncode, done.stdout) == (1, b"")
    assert b"raftkv endpoint health" in done.stderr


def usage(done: Done) -> tuple[int, bool]:
    """The number of keys that `du -o json` has counted, and whether it may be outdated."""
    assert done.returncode == 0, done.stderr
    found = json.loads(done.stdout)
    assert (NOTE in done.stderr) == found["may_be_outdated"]
    return found["total"]["keys"], found["may_be_outdated"]


def put_on_all(cluster: Cluster, key: str) -> None:
    with cluster.client(timeout=PATIENCE_S) as client:
        client.put(key, "value")
    for member in cluster:
        with member.client(timeout=PATIENCE_S) as client:
            assert client.get(key)


# --- the first seconds of a partition ---------------------------------------------------------------------------------


class Sides(NamedTuple):
    isolated: str
    """The endpoint of a follower that has missed a key, and knows a leader for some more seconds."""
    leader: str


@pytest.fixture(scope="module")
def sides() -> Iterator[Sides]:
    with Cluster(3, flags=[STABLE_LEADER]) as cluster:
        put_on_all(cluster, "a/old")
        leader = cluster.wait_for_leader()
        follower = next(each for each in cluster if each is not leader)
        cluster.isolate(follower)
        with leader.client(timeout=PATIENCE_S) as client:
            client.put("a/new", "value")
        yield Sides(follower.endpoint, leader.endpoint)


def test_undelete_does_not_take_a_new_lease_for_expired(sides: Sides) -> None:
    with Client(sides.leader, timeout=PATIENCE_S) as client:
        revision = client.put("leased", "value", lease=client.leases.grant(3600).id).revision
        client.delete("leased")
    done = until_served(f"undelete leased --rev={revision} --dry-run -o json", sides.isolated, sides.leader)
    assert json.loads(done.stdout) == {"revision": revision, "put_back": 1, "exist": 0, "leases_ended": 0}


def test_du_on_an_isolated_follower_may_be_outdated(sides: Sides) -> None:
    assert usage(until_served("du a/ -o json", sides.isolated)) == (1, True)
    assert NOTE in until_served("du a/", sides.isolated).stderr
    assert usage(run("du a/ -o json", sides.leader, timeout_s=PATIENCE_S)) == (2, False)


@pytest.mark.parametrize("line", [*VIEWS, "quota list"])
def test_other_views_fail(sides: Sides, line: str) -> None:
    assert_fails(run(line, sides.isolated))


def test_du_on_an_isolated_leader_may_be_outdated() -> None:
    with Cluster(2, flags=[STABLE_LEADER]) as cluster:
        put_on_all(cluster, "a/old")
        leader = cluster.wait_for_leader()
        cluster.isolate(leader)
        assert usage(until_served("du -o json", leader.endpoint)) == (1, True)


def test_du_on_a_learner_is_confirmed_while_there_is_a_quorum(tmp_path: Path) -> None:
    cluster = plain.Cluster(RAFTKV, tmp_path, 1, [STABLE_LEADER])
    try:
        (leader,) = cluster.start().members
        learner, _ = cluster.add("learner", leader, learner=True)
        cluster.restart(learner)
        with Client(leader.endpoint, timeout=PATIENCE_S) as client:
            client.put("a/new", "value")
        assert usage(run("du -o json", learner.endpoint, timeout_s=PATIENCE_S)) == (1, False)
        leader.kill9()
        assert usage(until_served("du -o json", learner.endpoint)) == (1, True)
    finally:
        cluster.end()


# --- without a leader, and with authentication ------------------------------------------------------------------------


class Outage(NamedTuple):
    isolated: str
    """The endpoint of a member that has missed a key, and knows no leader."""
    others: list[str]
    tokens: dict[str, str]
    """By user, from before the partition."""


def token_of(member: Member, user: str, password: str) -> str:
    request = rpc_pb2.AuthenticateRequest(name=user, password=password)
    with Client(member.endpoint, timeout=PATIENCE_S) as client:
        return client.call("etcdserverpb.Auth/Authenticate", request, rpc_pb2.AuthenticateResponse).token


@pytest.fixture(scope="module")
def outage() -> Iterator[Outage]:
    with Cluster(3, auth=True) as cluster:
        with cluster.client(timeout=PATIENCE_S) as client:
            client.auth.add_user("ann", "a")
            client.auth.add_role("reader")
            client.auth.grant_permission("reader", "read", prefix="a/")
            client.auth.grant_role("ann", "reader")
        isolated, *others = cluster.members
        passwords = {"root": cluster.client_options["password"], "ann": "a"}
        tokens = {user: token_of(isolated, user, password) for user, password in passwords.items()}
        put_on_all(cluster, "a/old")
        cluster.isolate(isolated)
        with Client(isolated.endpoint, token=tokens["root"], timeout=PATIENCE_S) as client:
            wait_until("it has no leader", lambda: not client.maintenance.status().leader)
        with cluster.wait_for_leader().client(timeout=PATIENCE_S) as client:
            client.put("a/new", "value")
        yield Outage(isolated.endpoint, [each.endpoint for each in others], tokens)


@pytest.mark.parametrize("line", [*VIEWS, "du a/"])
def test_every_view_fails_for_a_user_who_is_not_root(outage: Outage, line: str) -> None:
    assert_fails(run(f"{line} --auth-jwt-token={outage.tokens['ann']}", outage.isolated))


def test_du_does_not_wait_for_a_leader(outage: Outage) -> None:
    """Otherwise this would run into the timeout of the test."""
    line = f"du -o json --auth-jwt-token={outage.tokens['root']}"
    assert usage(run(line, outage.isolated, timeout_s=3600)) == (1, True)


def test_du_prefers_a_member_with_a_quorum(outage: Outage) -> None:
    line = f"du -o json --auth-jwt-token={outage.tokens['root']}"

    def is_confirmed() -> bool:
        done = run(line, outage.isolated, *outage.others, timeout_s=THREE_READS_EXPIRES_S)
        return done.returncode == 0 and usage(done) == (2, False)

    wait_until("another member has counted", is_confirmed)


def test_du_gives_up_a_login_after_the_command_timeout(outage: Outage) -> None:
    assert_fails(run("du --user=ann:a", outage.isolated))
