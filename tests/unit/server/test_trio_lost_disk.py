"""A member loses its disk before all others have applied which data directory it had (RF-72).

It had acknowledged entries with the first member, and the third one was cut off. If it came back as if nothing had
happened, it and the third one would be a majority that has never heard of these entries.
"""

from __future__ import annotations

import asyncio
import shutil
from collections.abc import Awaitable, Callable
from pathlib import Path

import pytest

from raftkv.raft import NOBODY
from raftkv.server.errors import DataDirectoryMismatch
from tests.unit.server.trio_support import PATIENCE_S, Seat, Trio, until


async def _stays_cut_off(seat: Seat) -> None:
    """It runs all the time, and hears the others again."""
    seat.reconnect()


async def _restarts(seat: Seat) -> None:
    await seat.end(cut=True)
    await seat.begin()


@pytest.mark.parametrize("comes_back", [_stays_cut_off, _restarts])
def test_a_member_that_was_cut_off_from_the_start_does_not_elect_with_one_that_lost_its_disk(
    tmp_path: Path, comes_back: Callable[[Seat], Awaitable[None]]
) -> None:
    async def story(trio: Trio) -> None:
        first, lost, cut_off = trio.seats
        await cut_off.begin()
        cut_off.cut_off()
        await asyncio.gather(await first.begin(), await lost.begin())
        await until(lambda: all(cut_off.node.peer_manager.links.reaches(each.id) for each in (first, lost)))
        await first.put(b"k", b"acknowledged")
        assert not any(each.data_id for each in trio.known(cut_off)), "it has not heard of their data directories"

        await first.end(cut=True)
        await lost.end(cut=True)
        await until(lambda: not cut_off.node.peer_service._streams, "no heartbeat of the old leader is in flight")
        shutil.rmtree(lost.directory)
        await comes_back(cut_off)
        with pytest.raises(DataDirectoryMismatch):
            await asyncio.wait_for(await lost.begin(), PATIENCE_S)
        assert cut_off.node.leader_id == NOBODY

        await lost.end(cut=True)
        await trio.restart(first)
        assert await cut_off.get(b"k") == b"acknowledged"

    async def scenario() -> None:
        trio = Trio(tmp_path)
        try:
            await story(trio)
        finally:
            await trio.end()

    asyncio.run(scenario())
