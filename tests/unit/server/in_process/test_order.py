"""What others wait for goes first, and nothing starves behind it."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from typing import Any

import pytest

from raftkv.pb import rpc_pb2
from raftkv.rpc.channel import CHANNEL_LIMITS, Channel
from raftkv.rpc.http2 import outbox
from raftkv.rpc.listener import Listener
from raftkv.server.consensus import apply_queue
from raftkv.server.maintenance import watch_catchup
from raftkv.state.apply.batch import Kind
from raftkv.state.mvcc import scan, writer
from tests.support.async_waiting import until
from tests.support.fakes import FakeCall
from tests.unit.server.in_process.support import Api, InProcessCluster, InProcessMember, MakeCluster
from tests.unit.server.peers_support import bound_socket

EVENT_LOOPS = ["asyncio", "uvloop"]
pytestmark = pytest.mark.sources

KEYS = [b"k%03d" % number for number in range(200)]
LIST = rpc_pb2.RangeRequest(key=b"k", range_end=b"l", serializable=True)
REPLAY = rpc_pb2.WatchRequest(create_request=rpc_pb2.WatchCreateRequest(key=b"k", range_end=b"l", start_revision=1))


@pytest.fixture(autouse=True)
def small_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(apply_queue, "MAX_WORK", 10)
    monkeypatch.setattr(writer, "KEYS_PER_STEP", 1)
    monkeypatch.setattr(scan, "KEYS_PER_STEP", 10)
    monkeypatch.setattr(watch_catchup, "EVENTS_PER_STEP", 10)


async def fill(member: InProcessMember) -> InProcessMember:
    await member.apply(Kind.LEASE_GRANT, rpc_pb2.LeaseGrantRequest(ID=7, TTL=600))
    for _ in range(2):
        await asyncio.gather(*(member.put(key) for key in KEYS))
    return member


async def long_delete(member: InProcessMember, number: int = 0) -> rpc_pb2.DeleteRangeRequest:
    """Writes the keys for it."""
    await asyncio.gather(*(member.put(b"t%d/%d" % (number, each)) for each in range(20)))
    return rpc_pb2.DeleteRangeRequest(key=b"t%d/" % number, range_end=b"t%d0" % number)


@pytest.fixture
async def member(make_cluster: MakeCluster) -> InProcessMember:
    return await fill((await make_cluster(size=1).start()).members[0])


class Crowd:
    """Jobs of the last rank that never end, as the lists of many clients."""

    SIZE = 100

    def __init__(self, member: InProcessMember) -> None:
        self.steps = 0
        for _ in range(self.SIZE):
            member.node.scheduler.add(self._job())

    def _job(self) -> Any:
        while True:
            self.steps += 1
            yield


@pytest.fixture
def no_saturation(monkeypatch: pytest.MonkeyPatch) -> None:
    """So the crowd takes one step in each iteration, however slow the machine is."""
    monkeypatch.setattr("raftkv.scheduler.BURST_S", 1.0)


@pytest.mark.usefixtures("no_saturation")
async def test_long_entry_does_not_take_turns_with_lists(member: InProcessMember) -> None:
    queue: Any = member.node.apply_queue
    finish = queue._finish
    crowd = Crowd(member)
    waited = []

    def counting(long_entry: Any) -> Any:
        for _ in finish(long_entry):
            before = crowd.steps
            yield
            waited.append(crowd.steps - before)

    queue._finish = counting
    await member.apply(Kind.DELETE_RANGE, await long_delete(member))
    assert max(waited) <= 1


@pytest.mark.usefixtures("no_saturation")
async def test_catching_up_does_not_take_turns_with_lists(member: InProcessMember) -> None:
    crowd = Crowd(member)
    call = Api(member).call("etcdserverpb.Watch/Watch", REPLAY)
    while sum(len(rpc_pb2.WatchResponse.FromString(each).events) for each in call.sent) < 2 * len(KEYS):
        await asyncio.sleep(0)
    assert crowd.steps < 2 * len(call.sent) + Crowd.SIZE


@pytest.fixture
async def channel(member: InProcessMember) -> AsyncIterator[Channel]:
    loop = asyncio.get_running_loop()
    listener = Listener(loop, Api(member).services.routes(), scheduler=member.node.scheduler)
    sock = bound_socket()
    port = sock.getsockname()[1]
    await listener.start(sock)
    channel = Channel(loop, "127.0.0.1", port, limits=CHANNEL_LIMITS._replace(recv_window_bytes=16 << 20))
    yield channel
    channel.close()
    listener.close()


class Events:
    """The client's side of a watch stream."""

    def __init__(self) -> None:
        self.count = 0

    def on_message(self, message: bytes) -> None:
        self.count += len(rpc_pb2.WatchResponse.FromString(message).events)

    def __getattr__(self, _name: str) -> Callable[..., None]:
        return lambda *_: None


@pytest.mark.usefixtures("no_saturation")
@pytest.mark.parametrize("is_watching", [True, False], ids=["watching", "closed"])
async def test_output_goes_first_while_its_connection_watches(
    member: InProcessMember, channel: Channel, monkeypatch: pytest.MonkeyPatch, is_watching: bool
) -> None:
    await member.put(b"k", bytes(1 << 20))
    events = Events()
    stream = channel.stream(b"/etcdserverpb.Watch/Watch", events)
    stream.send(REPLAY.SerializeToString())
    await until(lambda: events.count > 2 * len(KEYS))
    if not is_watching:
        stream.cancel()
        await until(lambda: not member.node.hub.statistics().watchers)
    crowd = Crowd(member)
    asked = [0]
    waited: list[int] = []
    serve = outbox.Outbox._serve_ring
    begin = outbox.Outbox.begin_step
    monkeypatch.setattr(outbox.Outbox, "_serve_ring", lambda self: (serve(self), asked.append(crowd.steps)))
    monkeypatch.setattr(outbox.Outbox, "begin_step", lambda self: (waited.append(crowd.steps - asked[-1]), begin(self)))
    if is_watching:
        await member.put(b"k", bytes(1 << 20))
        await until(lambda: events.count > 2 * len(KEYS) + 1)
    else:
        await channel.unary_future(b"/etcdserverpb.KV/Range", rpc_pb2.RangeRequest(key=b"k").SerializeToString())
    assert (max(waited) < Crowd.SIZE // 2) == is_watching


def start_the_rest(member: InProcessMember) -> list[FakeCall]:
    api = Api(member)
    return [
        api.call("etcdserverpb.KV/Range", LIST),
        api.call("etcdserverpb.Maintenance/HashKV", rpc_pb2.HashKVRequest()),
        api.call("etcdserverpb.Lease/LeaseKeepAlive", rpc_pb2.LeaseKeepAliveRequest(ID=7)),
    ]


def is_the_rest_done(member: InProcessMember, calls: list[FakeCall]) -> bool:
    assert not any(call.failure for call in calls)
    return all(call.replies or call.sent for call in calls) and not member.node.store.compaction.pending


async def test_the_rest_continues_while_watchers_always_catch_up(cluster: InProcessCluster) -> None:
    leader = await fill(await cluster.leader())
    term = leader.node.raft_status().term
    api = Api(leader)
    start = len(KEYS)
    replay = rpc_pb2.WatchRequest(create_request=rpc_pb2.WatchCreateRequest(key=b"k000", start_revision=start))
    hub: Any = leader.node.hub
    catch_up = hub.catch_up

    def never_done(txn: Any, budget: int) -> bool:
        catch_up(txn, budget)
        api.call("etcdserverpb.Watch/Watch", replay)
        return True

    hub.catch_up = never_done
    api.call("etcdserverpb.Watch/Watch", replay)
    await leader.apply(Kind.COMPACT, rpc_pb2.CompactionRequest(revision=start))
    calls = start_the_rest(leader)
    await leader.apply(Kind.DELETE_RANGE, await long_delete(leader))
    await until(lambda: is_the_rest_done(leader, calls))
    await cluster.converged()
    del hub.catch_up
    assert leader.node.raft_status().term == term


async def commit_without_applying(
    member: InProcessMember, requests: list[rpc_pb2.DeleteRangeRequest]
) -> list[asyncio.Task[Any]]:
    """Each request becomes an entry."""
    writes = []
    member.stall_apply()
    for request in requests:
        index = member.node.rawnode.committed
        writes.append(asyncio.create_task(member.apply(Kind.DELETE_RANGE, request)))
        while member.node.rawnode.committed == index:
            await asyncio.sleep(0)
    return writes


async def test_the_rest_continues_while_long_entries_follow_each_other(member: InProcessMember) -> None:
    """The compactor runs only while they do."""
    node = member.node
    node.compactor.pause()
    await member.apply(Kind.COMPACT, rpc_pb2.CompactionRequest(revision=2 * len(KEYS)))
    for _ in range(30):
        writes = await commit_without_applying(member, [await long_delete(member, number) for number in range(30)])
        member.resume_apply()
        while not node.backend.is_held:
            await asyncio.sleep(0)
        node.compactor.resume()
        calls = start_the_rest(member)
        await writes[-2]
        node.compactor.pause()
        is_done = is_the_rest_done(member, calls)
        await asyncio.gather(*writes)
        if is_done:
            return
    pytest.fail("a list, a hash, a lease renewal or the compaction starves")
