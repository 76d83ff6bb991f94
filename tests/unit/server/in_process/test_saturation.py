"""A member holds back writes while they outrun a watcher that reads, and only then."""

import asyncio

import pytest

from raftkv.pb import rpc_pb2
from raftkv.server.consensus import apply_queue
from raftkv.server.maintenance import watch_catchup
from tests.unit.server.in_process.support import Api, InProcessMember, MakeCluster

HISTORY = 2000


@pytest.fixture
async def member(make_cluster: MakeCluster, monkeypatch: pytest.MonkeyPatch) -> InProcessMember:
    """It has history, which watchers read one event at a time, and every batch seems to take it a second."""
    member = await (await make_cluster(size=1).start()).leader()
    await asyncio.gather(*(member.put(b"key") for _ in range(HISTORY)))
    clock = apply_queue.perf_counter
    monkeypatch.setattr(apply_queue, "perf_counter", lambda: clock() - 1)
    monkeypatch.setattr(watch_catchup, "EVENTS_PER_STEP", 1)
    return member


@pytest.mark.parametrize(("start_revision", "is_held"), [(1, True), (0, False)], ids=["behind", "synced"])
async def test_writes_wait_for_a_watcher(member: InProcessMember, start_revision: int, is_held: bool) -> None:
    create = rpc_pb2.WatchCreateRequest(key=b"key", start_revision=start_revision)
    Api(member).call("etcdserverpb.Watch/Watch", rpc_pb2.WatchRequest(create_request=create))
    for _ in range(5):
        await member.put(b"key")
    assert (member.node.scheduler.held_s > 0) == is_held
