"""A member holds back writes while they outrun a watcher that reads, and only then."""

import asyncio
from functools import partial
from itertools import count

import pytest

from raftkv.pb import rpc_pb2
from raftkv.server.consensus import apply_queue
from raftkv.server.maintenance import watch_catchup
from tests.unit.server.in_process.support import Api, InProcessCluster, InProcessMember

HISTORY = 5000
BATCH = 100
"""On a busy machine, the last of thousands of concurrent writes would time out."""


@pytest.fixture
async def member(cluster: InProcessCluster, monkeypatch: pytest.MonkeyPatch) -> InProcessMember:
    """A follower with history, which watchers read one event at a time."""
    member = (await cluster.followers())[0]
    for _ in range(HISTORY // BATCH):
        await asyncio.gather(*(member.put(b"key") for _ in range(BATCH)))
    monkeypatch.setattr(watch_catchup, "EVENTS_PER_STEP", 1)
    monkeypatch.setattr(apply_queue, "perf_counter", count().__next__)  # each batch seems to take a second
    return member


def watch(member: InProcessMember, start_revision: int) -> None:
    """A watch of history is repeated at each tick, so that one is behind however long the writes take."""
    create = rpc_pb2.WatchCreateRequest(key=b"key", start_revision=start_revision)
    start = partial(Api(member).call, "etcdserverpb.Watch/Watch", rpc_pb2.WatchRequest(create_request=create))
    start()
    if start_revision:
        member.node.on_tick(lambda _now: start())


@pytest.mark.parametrize(("start_revision", "is_held"), [(1, True), (0, False)], ids=["behind", "synced"])
async def test_writes_wait_for_a_watcher(member: InProcessMember, start_revision: int, is_held: bool) -> None:
    watch(member, start_revision)
    for _ in range(5):
        await member.put(b"key")
    assert (member.node.scheduler.held_s > 0) == is_held


async def test_a_client_does_not_pay_for_those_of_another_member(
    cluster: InProcessCluster, member: InProcessMember
) -> None:
    leader = await cluster.leader()
    watch(member, 1)
    for _ in range(5):
        await leader.put(b"key")
    await member.get(b"key")
    assert member.node.scheduler.has_jobs
    await member.put(b"key")
    assert member.node.scheduler.held_s == 0
