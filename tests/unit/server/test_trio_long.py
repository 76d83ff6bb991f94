"""A long entry on three members: it is applied between heartbeats, and nothing is lost.

Every slice waits here for a heartbeat, so a member that could not send or answer one before the end would never get
there; and all of them together take longer than an election would.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from raftkv.pb import rpc_pb2
from raftkv.raft import Message, MessageType
from raftkv.server.consensus import apply_queue
from raftkv.state.apply import Kind
from raftkv.state.mvcc import writer
from raftkv.steps import Steps
from tests.unit.server.trio_support import Seat, Trio, play, until

KEYS = [b"k%02d" % number for number in range(20)]
DELETE_ALL = rpc_pb2.DeleteRangeRequest(key=b"k", range_end=b"l")


@pytest.fixture(autouse=True)
def small_slices(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(apply_queue, "MAX_WORK", 10)
    monkeypatch.setattr(writer, "KEYS_PER_STEP", 1)


class Gate:
    """Between a member and its slices: one is done whenever `opens` says so."""

    def __init__(self, seat: Seat, opens: Callable[[Gate], bool]) -> None:
        node: Any = seat.node
        self.beats = 0
        """Heartbeats sent or answered since the last slice."""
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


def one_for_each_heartbeat(gate: Gate) -> bool:
    return gate.beats > 0


async def fill(trio: Trio) -> Seat:
    leader = await trio.leader()
    for key in KEYS:
        await leader.put(key)
    await trio.same()
    return leader


def test_heartbeats_go_on_and_reads_have_the_state_before(tmp_path: Path) -> None:
    async def story(trio: Trio) -> None:
        leader = await fill(trio)
        term = leader.node.raft_status().term
        gates = [Gate(seat, one_for_each_heartbeat) for seat in trio.seats]
        deleting = asyncio.create_task(leader.apply(Kind.DELETE_RANGE, DELETE_ALL))
        await until(lambda: all(gate.steps > len(KEYS) // 2 for gate in gates))
        for seat in trio.seats:
            assert [seat.look(key) for key in KEYS] == [b"v"] * len(KEYS)
        write = asyncio.create_task(leader.put(b"k00", b"new"))
        read = asyncio.create_task(trio.seats[0].get(KEYS[-1]))

        _, body = await deleting
        assert rpc_pb2.DeleteRangeResponse.FromString(body).deleted == len(KEYS)
        assert await read is None, "a linearizable read that comes after the commit waits for its effect"
        await write
        await trio.same()
        assert min(gate.steps for gate in gates) >= len(KEYS)
        assert leader.node.raft_status().term == term, "the leader was lost"
        for seat in trio.seats:
            assert [seat.look(key) for key in KEYS] == [b"new"] + [None] * (len(KEYS) - 1)

    play(tmp_path, story)


def test_another_leader_in_the_middle(tmp_path: Path) -> None:
    async def story(trio: Trio) -> None:
        old = await fill(trio)
        is_open = False
        gates = [Gate(seat, lambda gate: is_open or not gate.steps) for seat in trio.seats]
        deleting = asyncio.create_task(old.apply(Kind.DELETE_RANGE, DELETE_ALL))
        await until(lambda: all(gate.steps for gate in gates))
        old.cut_off()
        others = [seat for seat in trio.seats if seat is not old]
        new = await until(lambda: next((seat for seat in others if seat.node.leader_id == seat.id), None))
        old.reconnect()
        is_open = True
        await new.put(b"k00", b"new")
        await trio.same()
        await deleting
        for seat in trio.seats:
            assert [seat.look(key) for key in KEYS] == [b"new"] + [None] * (len(KEYS) - 1)

    play(tmp_path, story)


@pytest.mark.parametrize("cut", [True, False], ids=["killed", "stopped"])
def test_a_member_that_stops_in_the_middle_does_it_again(tmp_path: Path, cut: bool) -> None:
    async def story(trio: Trio) -> None:
        leader = await fill(trio)
        seat, _ = await trio.followers()
        gate = Gate(seat, lambda gate: not gate.steps)
        await leader.apply(Kind.DELETE_RANGE, DELETE_ALL)
        await until(lambda: gate.steps)
        await seat.end(cut=cut)
        await trio.restart(seat)
        await trio.same()
        assert [seat.look(key) for key in KEYS] == [None] * len(KEYS)

    play(tmp_path, story)


def test_the_store_is_defragmented_afterwards(tmp_path: Path) -> None:
    async def story(trio: Trio) -> None:
        [seat] = trio.seats
        await fill(trio)
        is_open = False
        gate = Gate(seat, lambda gate: is_open or not gate.steps)
        deleting = asyncio.create_task(seat.apply(Kind.DELETE_RANGE, DELETE_ALL))
        await until(lambda: gate.steps)
        assert await seat.get(KEYS[0]) == b"v", "no client was told that it is deleted"
        defragmenting = asyncio.create_task(seat.node.defragment())
        await asyncio.sleep(0)
        is_open = True
        await defragmenting
        await deleting
        assert await seat.get(KEYS[0]) is None

    play(tmp_path, story, size=1)
