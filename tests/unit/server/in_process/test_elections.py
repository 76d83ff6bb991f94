"""Early elections and leader priorities, with real sockets."""

from __future__ import annotations

import pytest

from raftkv.server.cluster import leader_priority
from raftkv.server.transport import link
from tests.support.async_waiting import until
from tests.unit.server.in_process.support import NO_TIMEOUT, MakeCluster


@pytest.mark.parametrize("pre_vote", ["true", "false"])
async def test_dead_leader_is_replaced_without_an_election_timeout(make_cluster: MakeCluster, pre_vote: str) -> None:
    cluster = make_cluster(*NO_TIMEOUT, f"--pre-vote={pre_vote}")
    await cluster.start_with_priorities(0, 0, 0)
    await cluster.members[0].stop(kill=True)
    await cluster.leader()
    await cluster.members[1].put(b"k")


async def test_writes_during_a_transfer_wait_for_the_next_leader(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(*NO_TIMEOUT)
    await cluster.start_with_priorities(0, 0, 0)
    old, new, _ = cluster.members
    old.node.rawnode.transfer_leader(new.id)
    await old.put(b"k")
    assert await cluster.leader() is new


async def test_priority_yields_to_move_leader_until_the_old_leader_restarts(
    make_cluster: MakeCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(link, "PROBE_INTERVAL_S", 0.02)
    monkeypatch.setattr(leader_priority.LeaderPriority, "_is_stable", lambda *_: is_stable)
    is_stable = False
    cluster = make_cluster(*NO_TIMEOUT)
    await cluster.start_with_priorities(0, 5, -1)
    _, preferred, distant = cluster.members
    is_stable = True
    await until(lambda: cluster.leader_now() is preferred, "the preferred member leads")
    is_stable = False
    await preferred.call(lambda done: preferred.node.leadership.move(distant.id, preferred.node.now(), done, None))
    assert await cluster.leader() is distant
    await until(lambda: any(each.pins for each in distant.node.peer_manager.links), "the leader knows of the move")
    is_stable = True
    ticks: list[float] = []
    distant.node.on_tick(ticks.append)
    await until(lambda: len(ticks) >= 5, "the leader has had time to transfer")
    assert cluster.leader_now() is distant
    await preferred.stop()
    await cluster.restart(preferred, "--leader-priority=5")
    await until(lambda: cluster.leader_now() is preferred, "the preferred member leads again")
