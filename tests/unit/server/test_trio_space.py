"""A member that has less room than the others says so, though no client ever asks it for anything."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from random import randbytes

import pytest

from raftkv.pb import rpc_pb2
from raftkv.state.apply import NOSPACE, Kind, NoSpaceAlarm
from tests.unit.server.trio_support import Seat, Trio, play, until


def test_a_follower_over_its_own_quota_raises_its_alarm(tmp_path: Path) -> None:
    """AL-24, AL-25: it applies what the others apply, and all refuse from then on."""

    async def story(trio: Trio) -> None:
        small = (await trio.followers())[0]
        await small.end()
        await trio.restart(small, "--quota-backend-bytes=200000")
        leader = await trio.leader()
        assert leader is not small
        with suppress(NoSpaceAlarm):
            for number in range(20):
                await leader.put(b"%d" % number, randbytes(40_000))  # zeros would be compressed
        own_alarm = [(small.id, NOSPACE)]
        await until(lambda: all(seat.node.alarms.active() == own_alarm for seat in trio.seats), "the alarm everywhere")
        with pytest.raises(NoSpaceAlarm):
            await leader.put(b"late")
        assert leader.node.quota.headroom_bytes > 1 << 30
        await trio.same()
        disarm = rpc_pb2.AlarmRequest(action=rpc_pb2.AlarmRequest.DEACTIVATE, memberID=small.id, alarm=NOSPACE)
        await leader.apply(Kind.ALARM, disarm)
        # What costs nothing does not bring it back; what costs something does (AL-28).
        await leader.apply(Kind.DELETE_RANGE, rpc_pb2.DeleteRangeRequest(key=b"0"))
        assert await trio.same()
        assert leader.node.alarms.active() == []
        await leader.put(b"again", bytes(300))
        await until(lambda: leader.node.alarms.active() == own_alarm, "the alarm again")

    play(tmp_path, story)


# --- full disks -------------------------------------------------------------------------------------------------------


class FullDisk:
    """The store of a member finds no more blocks than these, until `end`."""

    def __init__(self, seat: Seat, left_bytes: int = 0) -> None:
        self._reservation = seat.node.backend._space._reservation
        self._was = self._reservation.reserved_bytes, self._reservation._limit_bytes
        self._reservation.reserved_bytes = self._reservation._limit_bytes = seat.node.backend.size_bytes + left_bytes

    def end(self) -> None:
        self._reservation.reserved_bytes, self._reservation._limit_bytes = self._was


def test_a_follower_with_a_full_disk_lags_alone(tmp_path: Path) -> None:
    async def story(trio: Trio) -> None:
        leader, (victim, _) = await trio.leader(), await trio.followers()
        await leader.put(b"before")
        await trio.same()
        disk = FullDisk(victim)
        for number in range(5):
            await leader.put(b"%d" % number, bytes(10_000))
        await until(lambda: victim.node.space.is_left_behind, "it knows that it lags")
        await until(lambda: not victim.node.quota.allows(300), "it refuses what its clients want to write")
        victim.node.space.raise_alarm()
        await leader.put(b"late")
        assert (victim.look(b"before"), victim.look(b"late")) == (b"v", None)
        assert leader.node.alarms.active() == []
        disk.end()
        await trio.same()
        assert victim.look(b"late") == b"v"
        await until(lambda: victim.node.quota.allows(300), "it takes writes again")

    play(tmp_path, story)


def test_a_leader_with_a_full_disk_lets_another_lead(tmp_path: Path) -> None:
    async def story(trio: Trio) -> None:
        victim = await trio.leader()
        disk = FullDisk(victim)
        await until(lambda: not victim.node.is_leader, "another one leads")
        leader = await trio.leader()
        assert leader is not victim
        await leader.put(b"k")
        assert leader.node.alarms.active() == []
        disk.end()
        await trio.same()

    play(tmp_path, story)


def test_a_majority_without_room_stops_all_until_one_has_some(tmp_path: Path) -> None:
    """AL-25, AL-27."""

    async def story(trio: Trio) -> None:
        leader, victims = await trio.leader(), await trio.followers()
        disks = [FullDisk(each, left_bytes=2 << 20) for each in victims]
        await leader.put(b"noticed in time")
        await until(lambda: leader.node.alarms.active() == [(leader.id, NOSPACE)], "the alarm")
        with pytest.raises(NoSpaceAlarm):
            await leader.put(b"k")
        disks[0].end()
        await until(lambda: not leader.node.alarms.active(), "the alarm ends")
        await leader.put(b"k")

    play(tmp_path, story)
