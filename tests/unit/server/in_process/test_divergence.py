"""A member whose state diverges is detected with the next message, and stops."""

from __future__ import annotations

import pytest

from raftkv.server.errors import Corrupt, Diverged
from raftkv.server.integrity import lost_votes
from raftkv.state.apply.alarms import CORRUPT
from raftkv.state.apply.errors import CorruptAlarm
from raftkv.state.mvcc.writer import Writer
from tests.support.async_waiting import until
from tests.unit.server.in_process.support import InProcessCluster, InProcessMember, MakeCluster


def alter(member: InProcessMember) -> int:
    """Simulate a bit flip by adding a revision locally. Returns the index of the entry that will reveal it."""
    node = member.node
    writer = Writer(node.store, node.backend.begin_write(), lambda _size_bytes: None)
    writer.begin()
    writer.put(b"ghost", b"", 0)
    writer.end()
    writer.finish()
    return node.applier.index + 1


@pytest.mark.parametrize("through", ["the altered one", "another"])
async def test_diverged_follower_stops_for_repair_without_an_alarm(cluster: InProcessCluster, through: str) -> None:
    """AL-11."""
    altered, other = await cluster.followers()
    leader = await cluster.leader()
    for number in range(5):
        await leader.put(b"k%d" % number)
    await cluster.converged()
    first = alter(altered)
    await (altered if through == "the altered one" else other).put(b"shows it")
    reason = await cluster.stop_reason(altered)
    assert isinstance(reason, Corrupt)
    assert f"member ({altered.id:x}) diverged from the cluster at entry {first}," in str(reason)
    await other.put(b"accepted")
    for member in (leader, other):
        assert await member.get(b"shows it") == b"v"
        assert member.node.alarms.active() == []


async def test_leader_that_diverges_after_every_repair_stops_and_alarm_is_raised(cluster: InProcessCluster) -> None:
    """AL-10, AL-11."""
    altered, (one, other) = await cluster.leader(), await cluster.followers()
    for _ in range(lost_votes.MAX_REPAIRS):
        lost_votes.record_lost_vote(altered.directory)
    await one.put(b"k")
    await cluster.converged()
    first = alter(altered)
    await one.put(b"shows it")
    reason = await cluster.stop_reason(altered)
    assert isinstance(reason, Diverged)
    for part in (f"at entry {first},", "diverged again", "raftkv rebuild", "raftkv alarm disarm"):
        assert part in str(reason)
    await altered.stop(kill=True)
    for member in (one, other):
        await until(lambda member=member: member.node.alarms.active(CORRUPT) == [(altered.id, CORRUPT)])
    with pytest.raises(CorruptAlarm):
        await other.put(b"rejected")


async def test_two_members_raise_the_alarm_and_keep_their_stores(make_cluster: MakeCluster) -> None:
    """AL-11."""
    cluster = await make_cluster(size=2).start()
    one, other = cluster.members
    await cluster.converged()
    alter(one)
    await other.put(b"shows it")
    await until(lambda: all(each.node.alarms.active() == [(0, CORRUPT)] for each in cluster.members))
    assert cluster.running == cluster.members
