"""A member whose state diverges is detected with the next message, and stops."""

from __future__ import annotations

import pytest

from raftkv.server.errors import Diverged
from raftkv.state.apply import CORRUPT, CorruptAlarm
from raftkv.state.mvcc.writer import Writer
from tests.support.async_waiting import until
from tests.unit.server.in_process.support import InProcessCluster, InProcessMember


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
async def test_diverged_follower_stops_and_alarm_is_raised(cluster: InProcessCluster, through: str) -> None:
    """AL-10, AL-11."""
    altered, other = await cluster.followers()
    leader = await cluster.leader()
    for number in range(5):
        await leader.put(b"k%d" % number)
    await cluster.converged()
    first = alter(altered)
    await (altered if through == "the altered one" else other).put(b"shows it")
    reason = await cluster.stop_reason(altered)
    assert isinstance(reason, Diverged)
    assert f"member ({altered.id:x}) diverged" in str(reason)
    assert f"at entry {first}," in str(reason)
    assert "raftkv rebuild" in str(reason)
    assert "raftkv alarm disarm" in str(reason)
    for member in (leader, other):
        await until(lambda member=member: member.node.alarms.active(CORRUPT) == [(altered.id, CORRUPT)])  # type: ignore[misc]
        assert not member.node.stopped.done()
        assert member.read_local(b"shows it") == b"v"
    with pytest.raises(CorruptAlarm):
        await other.put(b"rejected")


async def test_diverged_leader_stops_and_alarm_is_raised(cluster: InProcessCluster) -> None:
    """AL-11."""
    altered, (one, other) = await cluster.leader(), await cluster.followers()
    await one.put(b"k")
    await cluster.converged()
    first = alter(altered)
    await one.put(b"shows it")
    reason = await cluster.stop_reason(altered)
    assert isinstance(reason, Diverged)
    assert f"at entry {first}," in str(reason)
    await altered.stop(kill=True)
    for member in (one, other):
        await until(lambda member=member: member.node.alarms.active(CORRUPT) == [(altered.id, CORRUPT)])  # type: ignore[misc]
