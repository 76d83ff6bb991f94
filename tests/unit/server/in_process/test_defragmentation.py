"""A member is defragmented while it applies writes of every kind."""

from __future__ import annotations

import asyncio
from random import Random

import pytest

from raftkv.pb import rpc_pb2
from raftkv.server.consensus import apply_queue
from raftkv.server.maintenance import defragment
from raftkv.state.apply import Kind
from raftkv.state.mvcc import scan, writer
from raftkv.storage.backend import Backend, Defragmentation
from tests.support.async_waiting import until
from tests.unit.server.in_process.support import Api, InProcessMember, MakeCluster
from tests.unit.storage.backend.test_defragmentation import everything


async def write_randomly(member: InProcessMember, rng: Random, lease_id: int) -> None:
    """Puts with and without a lease, some of long keys; then a range delete, a compaction or a revoke."""
    await member.apply(Kind.LEASE_GRANT, rpc_pb2.LeaseGrantRequest(ID=lease_id, TTL=600))
    puts = [
        rpc_pb2.PutRequest(
            key=b"%02d" % rng.randrange(60) * rng.choice((1, 1, 300)),
            value=rng.randbytes(rng.choice((0, 50, 5000))),
            lease=rng.choice((0, lease_id)),
        )
        for _ in range(20)
    ]
    revision = max(each[0] for each in await asyncio.gather(*(member.apply(Kind.PUT, put) for put in puts)))
    kind, request = rng.choice(
        (
            (Kind.DELETE_RANGE, rpc_pb2.DeleteRangeRequest(key=b"%d" % rng.randrange(5), range_end=b"5")),
            (Kind.COMPACT, rpc_pb2.CompactionRequest(revision=revision)),
            (Kind.LEASE_REVOKE, rpc_pb2.LeaseRevokeRequest(ID=lease_id)),
        )
    )
    await member.apply(kind, request)


@pytest.mark.slow
async def test_all_tables_are_equal_after_each_swap(make_cluster: MakeCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(apply_queue, "MAX_WORK", 10)  # so that deletes and revokes are long entries
    monkeypatch.setattr(writer, "KEYS_PER_STEP", 1)
    cluster = await make_cluster(size=1).start()
    [member] = cluster.members
    finish, equal = Backend.finish_defragment, []

    def finish_and_compare(backend: Backend, job: Defragmentation) -> None:
        before = everything(backend)
        finish(backend, job)
        equal.append(everything(backend) == before)

    async def defragment_repeatedly() -> None:
        for _ in range(15):
            await member.node.defragment()

    monkeypatch.setattr(Backend, "finish_defragment", finish_and_compare)
    defragmenting, rng, lease_id = asyncio.create_task(defragment_repeatedly()), Random(0), 0
    while not defragmenting.done():
        lease_id += 1
        await write_randomly(member, rng, lease_id)
    await defragmenting
    assert equal == [True] * 15
    values = [member.read_local(b"%02d" % number) for number in range(60)]
    await member.stop(kill=True)
    await cluster.restart(member)
    await cluster.converged()
    assert [member.read_local(b"%02d" % number) for number in range(60)] == values


async def test_a_long_read_that_starts_while_the_swap_waits_lets_it_go_first(
    make_cluster: MakeCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise overlapping reads keep a full store from being defragmented."""
    monkeypatch.setattr(scan, "KEYS_PER_STEP", 5)
    monkeypatch.setattr(defragment, "WAIT_FOR_READERS_S", 60)
    member = await (await make_cluster(size=1).start()).leader()
    await asyncio.gather(*(member.put(b"k%d" % number) for number in range(100)))
    backend = member.node.backend
    earlier_read = backend.pin()
    defragmenting = asyncio.ensure_future(member.node.defragment())
    await until(lambda: backend.defer_pins, "the swap waits")
    call = Api(member).call("etcdserverpb.KV/Range", rpc_pb2.RangeRequest(key=b"k", range_end=b"l", serializable=True))
    assert (call.status, backend.blocking_pin_count) == (None, 1)
    await member.put(b"k meanwhile")
    earlier_read.close()
    await defragmenting
    await until(lambda: call.status, "the read has finished")
    assert len(rpc_pb2.RangeResponse.FromString(call.replies[0]).kvs) == 101
