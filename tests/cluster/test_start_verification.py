"""A member verifies its whole store before it serves, and votes meanwhile."""

import os
import signal
from collections.abc import Callable
from urllib.error import HTTPError
from urllib.request import urlopen

import pytest

from raftkv.storage.backend.snapshot.verification import SMALL_BYTES
from tests.e2e.conditions.testbed import Faults
from tests.support.children import children_of
from tests.support.cli import run_cli
from tests.support.cluster import Cluster, Member
from tests.support.patience import PATIENCE_S
from tests.support.processes import RAFTKV, START_S
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

NewCluster = Callable[..., Cluster]


def _fill(member: Member) -> None:
    """Enough that a child process verifies it."""
    for number in range(SMALL_BYTES // 1_000_000 + 2):
        member.client.put(b"large/%d" % number, os.urandom(1_000_000))


def _page(member: Member, path: str) -> tuple[int, str]:
    try:
        with urlopen(member.client_url + path, timeout=PATIENCE_S) as response:
            return response.status, response.read().decode()
    except HTTPError as error:
        with error:
            return error.code, error.read().decode()


@pytest.mark.parametrize("size", [1, 3])
def test_corruption_that_no_read_meets_is_repaired_before_the_member_serves(new_cluster: NewCluster, size: int) -> None:
    """Without the scrubber, nothing else would read a superseded revision."""
    cluster = new_cluster(size, "--scrub-interval=0", program=RAFTKV, failover=True).start()
    member = cluster.members[0]
    member.client.put(b"k", b"superseded value")
    member.client.put(b"k", b"current")
    _fill(member)
    member.terminate()
    member.rot(b"superseded value", b"SUPERSEDED VALUE")

    member.once = ("--feature-gates=InitialCorruptCheck=false",)
    member.start()
    assert "verified the store" not in member.log_text()
    member.terminate()

    member.start()
    log = member.wait_logged("ready to serve client requests")
    assert log.index("data is corrupt") < log.index("ready to serve client requests")
    assert member.client.value(b"k") == b"current"


def test_member_votes_and_replicates_while_it_verifies(new_cluster: NewCluster, tmp_path) -> None:
    cluster = new_cluster(3, program=RAFTKV, failover=True).start()
    verifying, serving, _ = cluster.members
    cluster.kill9(*cluster.members)
    faults = Faults(tmp_path / "faults")
    faults("verifying")
    verifying.program = faults.program()
    serving.once = ("--election-timeout=20000", "--initial-election-tick-advance=false")  # the other one wins
    verifying.spawn()
    serving.start()
    verifying.wait_logged("transferring leadership while the store is verified", START_S)
    wait_until("the member that serves leads", lambda: serving.client.status().leader == serving.id)
    serving.client.put(b"meanwhile")
    assert serving.client.keep_alive(serving.client.grant(60)).TTL == 60

    assert _page(verifying, "/livez")[0] == 200
    wait_until("it shows its progress", lambda: "verifying its store: 0% of" in _page(verifying, "/readyz")[1])
    status = run_cli(("status", f"--endpoints={serving.endpoint}"))
    assert "verifying its store: 0% of" in " ".join(status.stdout.decode().split())
    assert "ready to serve" not in verifying.log_text()

    faults("")
    verifying.wait_serving()
    assert verifying.client.value(b"meanwhile", serializable=True) == b"v"


@pytest.mark.parametrize("ends", ["stopped", "its child is killed"])
def test_store_is_not_served_unless_the_verification_has_finished(new_cluster: NewCluster, tmp_path, ends: str) -> None:
    member = new_cluster(1, program=RAFTKV).start().members[0]
    _fill(member)
    member.terminate()
    faults = Faults(tmp_path / "faults")
    faults("verifying")
    member.program = faults.program()
    member.spawn()
    [child] = wait_until("a child verifies", lambda: children_of(member.pid, "check_snapshot"), START_S)
    if ends == "stopped":
        assert member.terminate() == 0
    else:
        os.kill(child, signal.SIGKILL)
        assert member.wait_exit() == 1
        assert "InitialCorruptCheck=false" in member.log_text()
    assert "ready to serve" not in member.log_text()
