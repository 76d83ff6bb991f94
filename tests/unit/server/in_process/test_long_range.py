"""A Range of several steps, while the member overwrites its keys and compacts."""

import asyncio

import pytest

from raftkv.pb import rpc_pb2
from raftkv.state.apply.batch import Kind
from raftkv.state.mvcc import scan
from tests.support.async_waiting import until
from tests.unit.server.in_process.support import Api, MakeCluster


@pytest.mark.parametrize("names_revision", [False, True])
async def test_range_outlives_the_compaction_of_its_revision(
    make_cluster: MakeCluster, monkeypatch: pytest.MonkeyPatch, names_revision: bool
) -> None:
    monkeypatch.setattr(scan, "KEYS_PER_STEP", 5)
    member = await (await make_cluster("--max-list-bytes-in-flight=1048576", size=1).start()).leader()
    values = {b"k%03d" % number: bytes(number // 50 * 50_000) for number in range(100)}
    revision = max(await asyncio.gather(*(member.put(key, value) for key, value in values.items())))
    slow_client = member.node.list_budget.acquire(1)
    request = rpc_pb2.RangeRequest(key=b"k", range_end=b"l", revision=revision if names_revision else 0)
    call = Api(member).call("etcdserverpb.KV/Range", request)
    await until(lambda: member.node.list_budget.waiting, "the list waits for the budget, halfway")

    await member.apply(Kind.DELETE_RANGE, rpc_pb2.DeleteRangeRequest(key=b"k098"))
    await member.apply(Kind.COMPACT, rpc_pb2.CompactionRequest(revision=await member.put(b"k099")))
    await until(lambda: not member.node.store.compaction.pending, "the old values are removed")
    slow_client.close()

    await until(lambda: call.status, "the list has finished")
    response = rpc_pb2.RangeResponse.FromString(call.replies[0])
    assert {kv.key: kv.value for kv in response.kvs} == values
    assert (response.header.revision, member.node.backend.pin_count) == (revision, 0)
