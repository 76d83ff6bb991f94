"""A member is defragmented while it applies writes of every kind."""

from __future__ import annotations

import asyncio
from random import Random

import pytest

from raftkv.pb import rpc_pb2
from raftkv.server.consensus import apply_queue
from raftkv.state.apply import Kind
from raftkv.state.mvcc import writer
from raftkv.storage.backend import Backend, Defragmentation
from tests.unit.server.in_process.support import InProcessMember, MakeCluster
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
