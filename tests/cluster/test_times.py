"""When revisions were written: all members say the same, whatever their own clocks say."""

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


def test_a_leader_with_a_wrong_clock_writes_the_right_times(new_cluster: NewCluster) -> None:
    cluster = new_cluster(3)
    wrong = cluster.members[0]
    wrong.program = _SKEWED
    cluster.start()
    wait_until(
        "times have begun", lambda: _times(cluster.members[1], [cluster.leader().client.put(b"k").header.revision])[0]
    )
    revisions = []
    for leader in (wrong, *cluster.others(wrong)):
        cluster.let_lead(leader)
        revisions += [member.client.put(b"k").header.revision for member in cluster.members]
    told = [_times(member, revisions) for member in cluster.members]
    assert told[0] == told[1] == told[2]
    assert told[0] == sorted(told[0])
    assert abs(told[0][0] - time.time()) < 300
    assert abs(told[0][-1] - time.time()) < 300
