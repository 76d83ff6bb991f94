"""After the rollback of a member, the one with the only copy of acknowledged writes keeps them."""

from __future__ import annotations

import asyncio
import shutil

import pytest

from raftkv.errors import StartError
from raftkv.server.errors import Diverged
from raftkv.server.repair.conflict import reject_conflict
from raftkv.server.repair.marker import read_marker
from raftkv.state.apply.alarms import CORRUPT
from tests.support.async_waiting import until


@pytest.mark.parametrize("later_writes", [2, 40], ids=["shorter log", "longer log"])
@pytest.mark.parametrize("keeper_leads", [True, False], ids=["another term", "same term"])
async def test_conflicting_history_is_kept(cluster, tmp_path, keeper_leads, later_writes):
    leader, (follower, away) = await cluster.leader(), await cluster.followers()
    keeper, rolled_back = (leader, follower) if keeper_leads else (follower, leader)
    await keeper.put(b"first")
    await cluster.converged()
    await away.stop()
    await rolled_back.stop()
    copy = shutil.copytree(rolled_back.directory, tmp_path / "old copy")
    await cluster.restart(rolled_back)
    await cluster.converged()
    for number in range(20):
        await keeper.put(b"acknowledged/%d" % number)
    await keeper.stop(kill=True)
    await rolled_back.stop(kill=True)
    shutil.rmtree(rolled_back.directory)
    copy.rename(rolled_back.directory)
    await asyncio.gather(cluster.restart(rolled_back), cluster.restart(away))
    await cluster.converged()
    for number in range(later_writes):
        await away.put(b"later/%d" % number)

    await keeper.start()
    reason = await cluster.stop_reason(keeper)
    assert isinstance(reason, Diverged)
    assert "no disk fault" in str(reason)
    assert read_marker(keeper.directory) is None
    with pytest.raises(StartError, match="committed other entries"):
        reject_conflict(keeper.node.config)
    await keeper.stop(kill=True)
    await until(lambda: away.node.alarms.active(CORRUPT) == [(keeper.id, CORRUPT)])
