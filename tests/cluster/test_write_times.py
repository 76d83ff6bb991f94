"""All members report the same write time for a revision, whatever their own clocks show."""

import sys
import time
from collections.abc import Callable
from pathlib import Path

from tests.support.cluster import Cluster, Member
from tests.support.endpoints import client_of
from tests.support.processes import Program
from tests.support.waiting import wait_until

NewCluster = Callable[..., Cluster]
_AHEAD_S = 7200
_SKEWED = Program("raftkv", (sys.executable, str(Path(__file__).with_name("skewed_raftkv.py")), str(_AHEAD_S), "serve"))


def _times(member: Member, revisions: list[int]) -> list[int]:
    with client_of([member.endpoint], 30) as client:
        found = [client.time_of(revision) for revision in revisions]
    return [0 if each is None else int(each.timestamp()) for each in found]


def test_leader_with_a_skewed_clock_records_correct_times(new_cluster: NewCluster) -> None:
    cluster = new_cluster(3)
    wrong = cluster.members[0]
    wrong.program = _SKEWED
    cluster.start()
    wait_until(
        "write times are recorded",
        lambda: _times(cluster.members[1], [cluster.leader().client.put(b"k").header.revision])[0],
    )
    revisions = []
    for leader in (wrong, *cluster.others(wrong)):
        cluster.let_lead(leader)
        revisions += [member.client.put(b"k").header.revision for member in cluster.members]
    reported = [_times(member, revisions) for member in cluster.members]
    assert reported[0] == reported[1] == reported[2]
    assert reported[0] == sorted(reported[0])
    assert abs(reported[0][0] - time.time()) < 300
    assert abs(reported[0][-1] - time.time()) < 300
