"""Whatever reveals the corruption, a running member stops in the same way."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

import lmdb
import pytest

from raftkv.api.errors import STOPPED, status_of
from raftkv.raft.types import Message, MessageType
from raftkv.server.errors import Corrupt, CorruptWal, Stopped
from raftkv.server.node import Node
from raftkv.storage.backend.errors import CorruptionError, SchemaError, TooManyPinsError
from tests.support.async_waiting import until
from tests.unit.server.in_process.support import InProcessCluster

ERROR = CorruptionError(Path("data.mdb"), "a record is changed", "rebuild")


def _fail_apply(node: Node, error: Exception) -> None:
    def apply(*_args: object) -> None:
        raise error

    applier: Any = node.applier
    applier._apply_entries = apply


@pytest.mark.parametrize(
    "reveal",
    [
        lambda node: node.backend.report_corruption(ERROR),
        lambda node: node.lifecycle.end(Corrupt("its hash differs")),
        lambda node: _fail_apply(node, SchemaError("a record is too short")),
        lambda node: _fail_apply(node, lmdb.PageNotFoundError("mdb_get")),
    ],
)
async def test_corrupt_leader_hands_over(cluster: InProcessCluster, reveal: Callable[[Node], None]) -> None:
    leader, followers = await cluster.leader(), await cluster.followers()
    await cluster.converged()
    for each in followers:  # without ticks, only the leader's message can start an election
        assert each.node._tick_timer is not None
        each.node._tick_timer.cancel()
    reveal(leader.node)
    with pytest.raises(Stopped):
        await leader.put(b"k")
    assert type(leader.node.stopped.result()) is Corrupt
    with pytest.raises(TooManyPinsError):
        leader.node.backend.begin_snapshot()
    successor = await until(cluster.leader_now, "a new leader")
    await successor.put(b"k")
    assert successor.node.alarms.active() == []


async def test_commit_index_beyond_the_log_means_a_corrupt_wal(cluster: InProcessCluster) -> None:
    leader, (follower, _) = await cluster.leader(), await cluster.followers()
    core = follower.node.rawnode
    heartbeat = Message(MessageType.HEARTBEAT, follower.id, leader.id, core.term, commit=core.last_index + 100)
    follower.node.inbox.on_peer_message(heartbeat)
    assert isinstance(follower.node.lifecycle.corruption, CorruptWal)


async def test_defragmentation_reports_corruption(cluster: InProcessCluster) -> None:
    async def fail() -> None:
        raise ERROR

    node: Any = (await cluster.followers())[0].node
    node.defragmenter._copy_and_swap = fail
    with pytest.raises(Stopped):
        await node.defragment()
    assert "a record is changed" in str(node.lifecycle.corruption)


def test_clients_get_a_status_on_which_they_fail_over() -> None:
    assert {status_of(each) for each in (ERROR, SchemaError(), lmdb.CorruptedError("mdb_get"))} == {STOPPED}
