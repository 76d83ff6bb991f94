"""Wall clocks that jump by hours, independently on each member, cause no election and no outage (RF-74).

Containers use the host's clock, which a test must not set, so the members' clock functions are patched instead.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.cluster import Cluster
from tests.support.processes import Program
from tests.support.waiting import stays_true

JUMPING = Path(__file__).parents[2] / "contract" / "jumping_raftkv.py"
SPREAD_S = 6 * 3600
WATCHED_S = 5.0


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    """The election timeout is too long for a busy machine to trigger it, but much shorter than the jumps."""
    program = Program("raftkv", (sys.executable, str(JUMPING), str(SPREAD_S), "serve"))
    cluster = Cluster(program, tmp_path, flags=("--heartbeat-interval=500", "--election-timeout=5000"))
    try:
        yield cluster.start()
    finally:
        cluster.discard()


@pytest.mark.slow
def test_rf_74_no_election_and_no_lost_lease_for_a_clock_that_jumps(cluster: Cluster) -> None:
    leader = cluster.leader()
    term = leader.client.status().raftTerm
    lease = leader.client.grant(3600)
    leader.client.put(b"under-a-lease", b"kept", lease=lease)

    def undisturbed() -> bool:
        responses = [member.client.status() for member in cluster.members]
        assert {response.leader for response in responses} == {leader.id}
        assert {response.raftTerm for response in responses} == {term}
        for member in cluster.members:
            member.client.put(b"from-" + member.name.encode(), b"on")
        return leader.client.value(b"under-a-lease") == b"kept"

    stays_true("the cluster is undisturbed", undisturbed, WATCHED_S)
    cluster.wait_same_hash()
