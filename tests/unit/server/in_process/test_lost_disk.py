"""A member loses its disk before all others have applied which data directory it had (RF-72).

It had acknowledged entries with the first member, and the third one was partitioned. If it came back as if nothing had
happened, it and the third one would be a majority that has never seen these entries.
"""

from __future__ import annotations

import asyncio
import shutil
from collections.abc import Awaitable, Callable

import pytest

from raftkv.raft.types import NOBODY
from raftkv.server.errors import DataDirectoryMismatch
from tests.support.async_waiting import until
from tests.support.patience import PATIENCE_S
from tests.unit.server.in_process.support import InProcessMember, MakeCluster


async def _heals(member: InProcessMember) -> None:
    """The partition heals without a restart."""
    member.reconnect()


async def _restarts(member: InProcessMember) -> None:
    await member.stop(kill=True)
    await member.start()


@pytest.mark.parametrize("comes_back", [_heals, _restarts])
async def test_partitioned_member_does_not_form_quorum_with_one_that_lost_its_disk(
    make_cluster: MakeCluster, comes_back: Callable[[InProcessMember], Awaitable[None]]
) -> None:
    cluster = make_cluster()
    first, lost, partitioned = cluster.members
    await partitioned.start()
    partitioned.partition()
    await asyncio.gather(await first.start(), await lost.start())
    await until(lambda: all(partitioned.node.peer_manager.links.reaches(each.id) for each in (first, lost)))
    await first.put(b"k", b"acknowledged")
    assert not any(each.data_id for each in cluster.member_list(partitioned)), "it does not know their data directories"

    await first.stop(kill=True)
    await lost.stop(kill=True)
    await until(lambda: not partitioned.node.peer_service._streams, "no heartbeat of the old leader is in flight")
    shutil.rmtree(lost.directory)
    await comes_back(partitioned)
    with pytest.raises(DataDirectoryMismatch):
        await asyncio.wait_for(await lost.start(), PATIENCE_S)
    assert partitioned.node.leader_id == NOBODY

    await lost.stop(kill=True)
    await cluster.restart(first)
    assert await partitioned.get(b"k") == b"acknowledged"
