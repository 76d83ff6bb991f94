"""With many small keys, a member commits and takes checkpoints only when that pays."""

from __future__ import annotations

from collections.abc import Iterable
from random import Random

import pytest

from raftkv.pb import rpc_pb2
from raftkv.server.maintenance import store_checkpoints
from raftkv.state.apply.batch import Kind
from raftkv.storage.backend.space import reservation
from tests.support.async_waiting import until
from tests.unit.server.in_process.support import InProcessMember, MakeCluster

KEYS = 10_000
SEGMENT_BYTES = 32 << 10


@pytest.fixture(autouse=True)
def no_checkpoint_by_the_clock(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("INTERVAL_S", "MAX_INTERVAL_S", "APPLIED_S"):
        monkeypatch.setattr(store_checkpoints, name, 600)


async def write(member: InProcessMember, numbers: Iterable[int], value: bytes = b"") -> None:
    puts = [rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=b"%040d" % each, value=value)) for each in numbers]
    await member.apply(Kind.TXN, rpc_pb2.TxnRequest(success=puts))


@pytest.mark.parametrize(("stride", "waits"), [(KEYS // 100, True), (1, False)], ids=["scattered keys", "hot keys"])
async def test_a_checkpoint_waits_only_if_it_rewrites_much(
    make_cluster: MakeCluster, monkeypatch: pytest.MonkeyPatch, stride: int, waits: bool
) -> None:
    member = (await make_cluster(size=1).start()).members[0]
    node = member.node
    for first in range(0, KEYS, 1000):
        await write(member, range(first, first + 1000))
    for _ in range(2):
        await write(member, range(0, 100 * stride, stride))
        node.backend.make_durable()
    node.checkpoints.log_bytes = 0
    monkeypatch.setattr(store_checkpoints, "SEGMENT_BYTES", SEGMENT_BYTES)

    async def is_due_after(size_bytes: float) -> bool:
        node.checkpoints.pause()
        while node.checkpoints.log_bytes < size_bytes:
            await write(member, range(0, 100 * stride, stride))
        before = node.checkpoints.durations.count
        node.checkpoints.resume()
        node.checkpoints.on_tick(node.now())
        await node.checkpoints.settled()
        return node.checkpoints.durations.count > before

    assert await is_due_after(SEGMENT_BYTES) != waits
    assert await is_due_after(store_checkpoints.MAX_SEGMENTS * SEGMENT_BYTES)


async def test_updates_that_stay_within_the_index_are_not_committed(
    make_cluster: MakeCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """They declare more pages than a transaction may have, and so has the store."""
    member = (await make_cluster(size=1).start()).members[0]
    backend = member.node.backend
    for first in range(0, KEYS, 500):
        await write(member, range(first, first + 500), Random(0).randbytes(1800))
    backend.commit()
    monkeypatch.setattr(reservation, "MAX_OPEN_PAGES", backend.size_bytes // backend.page_size // 2)
    monkeypatch.setattr(reservation, "MEASURE_PAGES", 400)
    commits = backend.commit_durations.count
    for first in range(30):
        await write(member, range(first, KEYS, 100))
    assert backend.commit_durations.count == commits


async def test_a_member_that_catches_up_counts_each_entry_once(make_cluster: MakeCluster) -> None:
    """It applies only a few of its waiting entries in each loop iteration."""
    cluster = await make_cluster().start()
    leader = await cluster.leader()
    lagging = next(each for each in cluster.members if each is not leader)
    await cluster.converged()
    lagging.stall_apply()
    for member in (leader, lagging):
        member.node.backend.commit()
        member.node.counters.applied_bytes = 0
    for _ in range(20):
        await write(leader, range(400))
    lagging.resume_apply()
    await until(lambda: lagging.node.applier.index == leader.node.applier.index)
    assert lagging.node.backend._space._value_bytes == leader.node.backend._space._value_bytes
    assert lagging.node.counters.applied_bytes == leader.node.counters.applied_bytes
