"""A member is defragmented while it applies writes of every kind."""

from __future__ import annotations

import asyncio
from random import Random

import pytest

from raftkv.pb import rpc_pb2
from raftkv.server.consensus import apply_queue
from raftkv.state.apply.batch import Kind
from raftkv.state.mvcc import scan, writer
from raftkv.storage.backend.backend import Backend
from raftkv.storage.backend.snapshot.defragmentation import Defragmentation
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


ALL = {"key": b"k", "range_end": b"l", "serializable": True}


@pytest.mark.parametrize(
    ("method", "request_", "count_of"),
    [
        ("Range", rpc_pb2.RangeRequest(**ALL), lambda reply: len(rpc_pb2.RangeResponse.FromString(reply).kvs)),
        (
            "Txn",
            rpc_pb2.TxnRequest(success=[{"request_range": ALL}]),
            lambda reply: len(rpc_pb2.TxnResponse.FromString(reply).responses[0].response_range.kvs),
        ),
    ],
    ids=["range", "txn"],
)
async def test_a_list_that_waits_with_its_snapshot_starts_again_after_the_swap(
    make_cluster: MakeCluster, monkeypatch: pytest.MonkeyPatch, method, request_, count_of
) -> None:
    """Otherwise slow or overlapping lists keep a full store from being defragmented."""
    monkeypatch.setattr(scan, "KEYS_PER_STEP", 5)
    member = await (await make_cluster("--max-list-bytes-in-flight=1048576", size=1).start()).leader()
    await asyncio.gather(*(member.put(b"k%03d" % number, bytes(number // 50 * 50_000)) for number in range(100)))
    budget, backend = member.node.list_budget, member.node.backend
    slow_client = budget.acquire(1)
    call = Api(member).call(f"etcdserverpb.KV/{method}", request_)
    await until(lambda: budget.waiting and backend.pin_count, "the list waits for the budget")
    await member.node.defragment()
    await member.put(b"k after the swap")
    slow_client.close()
    await until(lambda: call.status, "the list has finished")
    assert (count_of(call.replies[0]), backend.pin_count) == (101, 0)
