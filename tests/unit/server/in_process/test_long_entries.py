"""A long entry on three members is applied between heartbeats, and nothing is lost.

Each step waits for a heartbeat, so a member that could not handle one during the entry would never finish. All steps
together take longer than an election timeout.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable, Sequence
from contextlib import closing
from typing import Any

import pytest

from raftkv.pb import rpc_pb2
from raftkv.raft.types import Message, MessageType
from raftkv.server.consensus import apply_queue
from raftkv.state.apply.batch import Kind
from raftkv.state.mvcc import writer
from raftkv.steps import Steps
from tests.support.async_waiting import until
from tests.unit.server.in_process.support import InProcessCluster, InProcessMember, MakeCluster

KEYS = [b"k%02d" % number for number in range(20)]
DELETE_ALL = rpc_pb2.DeleteRangeRequest(key=b"k", range_end=b"l")


@pytest.fixture(autouse=True)
def small_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(apply_queue, "MAX_WORK", 10)
    monkeypatch.setattr(writer, "KEYS_PER_STEP", 1)


class Gate:
    """Lets a member run a step of a long entry whenever `opens` returns True."""

    def __init__(self, member: InProcessMember, opens: Callable[[Gate], bool]) -> None:
        node: Any = member.node
        self.beats = 0
        """Heartbeats sent or acknowledged since the last step."""
        self.steps = 0
        self._opens = opens
        self._send, self._finish = node.peer_manager.links.send, node.apply_queue._finish
        node.peer_manager.links.send, node.apply_queue._finish = self.send, self.finish

    def send(self, messages: Sequence[Message]) -> None:
        self.beats += sum(each.type in (MessageType.HEARTBEAT, MessageType.HEARTBEAT_RESP) for each in messages)
        self._send(messages)

    def finish(self, long_entry: Steps[None]) -> Steps[None]:
        with closing(self._finish(long_entry)) as steps:
            while True:
                if self._opens(self):
                    self.beats = 0
                    self.steps += 1
                    try:
                        next(steps)
                    except StopIteration:
                        return
                yield


async def fill(cluster: InProcessCluster) -> InProcessMember:
    leader = await cluster.leader()
    for key in KEYS:
        await leader.put(key)
    await cluster.converged()
    return leader


async def test_heartbeats_continue_and_reads_see_previous_state(cluster: InProcessCluster) -> None:
    leader = await fill(cluster)
    term = leader.node.raft_status().term
    last_step = len(KEYS) // 2 + 1  # the first to get there waits for the others
    gates = [Gate(member, lambda gate: gate.beats > 0 and gate.steps < last_step) for member in cluster.members]
    deleting = asyncio.create_task(leader.apply(Kind.DELETE_RANGE, DELETE_ALL))
    await until(lambda: all(gate.steps == last_step for gate in gates))
    for member in cluster.members:
        assert [member.read_local(key) for key in KEYS] == [b"v"] * len(KEYS)
    last_step = math.inf
    write = asyncio.create_task(leader.put(b"k00", b"new"))
    read = asyncio.create_task(cluster.members[0].get(KEYS[-1]))

    _, body = await deleting
    assert rpc_pb2.DeleteRangeResponse.FromString(body).deleted == len(KEYS)
    assert await read is None, "a linearizable read that comes after the commit waits for its effect"
    await write
    await cluster.converged()
    assert min(gate.steps for gate in gates) >= len(KEYS)
    assert leader.node.raft_status().term == term, "the leader was lost"
    for member in cluster.members:
        assert [member.read_local(key) for key in KEYS] == [b"new"] + [None] * (len(KEYS) - 1)


async def test_leader_change_during_long_entry(cluster: InProcessCluster) -> None:
    old = await fill(cluster)
    is_open = False
    gates = [Gate(member, lambda gate: is_open or not gate.steps) for member in cluster.members]
    deleting = asyncio.create_task(old.apply(Kind.DELETE_RANGE, DELETE_ALL))
    await until(lambda: all(gate.steps for gate in gates))
    old.partition()
    others = [member for member in cluster.members if member is not old]
    new = await until(lambda: next((member for member in others if member.node.leader_id == member.id), None))
    old.reconnect()
    is_open = True
    await new.put(b"k00", b"new")
    await cluster.converged()
    await deleting
    for member in cluster.members:
        assert [member.read_local(key) for key in KEYS] == [b"new"] + [None] * (len(KEYS) - 1)


@pytest.mark.parametrize("kill", [True, False], ids=["killed", "stopped"])
async def test_member_stopped_during_long_entry_applies_it_again(cluster: InProcessCluster, kill: bool) -> None:
    leader = await fill(cluster)
    member, _ = await cluster.followers()
    gate = Gate(member, lambda gate: not gate.steps)
    await leader.apply(Kind.DELETE_RANGE, DELETE_ALL)
    await until(lambda: gate.steps)
    await member.stop(kill=kill)
    await cluster.restart(member)
    await cluster.converged()
    assert [member.read_local(key) for key in KEYS] == [None] * len(KEYS)


async def test_defragmentation_waits_for_long_entry(make_cluster: MakeCluster) -> None:
    cluster = await make_cluster(size=1).start()
    [member] = cluster.members
    await fill(cluster)
    is_open = False
    gate = Gate(member, lambda gate: is_open or not gate.steps)
    deleting = asyncio.create_task(member.apply(Kind.DELETE_RANGE, DELETE_ALL))
    await until(lambda: gate.steps)
    assert await member.get(KEYS[0]) == b"v", "the delete is not acknowledged yet"
    defragmenting = asyncio.create_task(member.node.defragment())
    await asyncio.sleep(0)
    is_open = True
    await defragmenting
    await deleting
    assert await member.get(KEYS[0]) is None


@pytest.mark.parametrize("waiting_snapshots", [0, 1])
async def test_entries_stay_whole_while_a_snapshot_waits(make_cluster: MakeCluster, waiting_snapshots: int) -> None:
    cluster = await make_cluster(size=1).start()
    [member] = cluster.members
    await fill(cluster)
    backend, is_open = member.node.backend, False
    backend.waiting_snapshots = waiting_snapshots
    gate = Gate(member, lambda gate: is_open or not gate.steps)
    writing = asyncio.gather(member.put(b"first"), member.apply(Kind.DELETE_RANGE, DELETE_ALL))
    await until(lambda: gate.steps)
    assert backend.is_partially_applied == (not waiting_snapshots)
    is_open = True
    await writing
    assert [await member.get(key) for key in (b"first", KEYS[0])] == [b"v", None]
