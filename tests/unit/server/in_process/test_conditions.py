"""A member behaves as the table of conditions says, also while two of them overlap."""

from __future__ import annotations

import asyncio
from itertools import permutations

import pytest

from raftkv.pb import health_pb2, rpc_pb2
from raftkv.rpc.causes import is_not_sent
from raftkv.server.conditions import ALLOWED, Allowed, Condition
from raftkv.storage.backend.errors import TooManyPinsError
from tests.support.fakes import FakeCall
from tests.support.probes import probe
from tests.unit.server.in_process.support import Api, InProcessMember, MakeCluster

WATCH = "etcdserverpb.Watch/Watch"
EVERYTHING = Allowed()
SERVING = health_pb2.HealthCheckResponse.SERVING


async def passes(member: InProcessMember, path: str) -> bool:
    status = asyncio.get_running_loop().create_future()
    probe(member.node, path, status.set_result)
    return await status == 200


def is_served(call: FakeCall) -> bool:
    assert call.failure is None or is_not_sent(call.failure[1]), "a client would not retry it elsewhere"
    return call.failure is None


async def observe(member: InProcessMember, api: Api, watch: FakeCall) -> Allowed:
    try:
        member.node.backend.pin().close()
        pins = True
    except TooManyPinsError:
        pins = False
    assert await passes(member, "/health") == await passes(member, "/readyz")
    [health] = api.call("grpc.health.v1.Health/Check").replies
    assert (health_pb2.HealthCheckResponse.FromString(health).status == SERVING) == await passes(member, "/readyz")
    return Allowed(
        data=await passes(member, "/readyz/data_corruption"),
        ports=member.node.conditions.allowed.ports,  # this member has no sockets: see tests/e2e/conditions
        clients=is_served(api.call("etcdserverpb.KV/Range", rpc_pb2.RangeRequest(key=b"k", serializable=True))),
        streams=watch.failure is None,
        ready=await passes(member, "/readyz"),
        live=await passes(member, "/livez"),
        leadership=member.node.inbox.probed().can_lead,
        snapshots=pins,
    )


def test_ready_member_serves_calls_and_streams() -> None:
    assert all(
        row.data and row.ports and row.clients and row.streams and row.live for row in ALLOWED.values() if row.ready
    )


@pytest.mark.parametrize("flag", ["--rate-limit=0", "--rate-limit=100000"])
async def test_every_condition_alone_and_after_another_has_ended(make_cluster: MakeCluster, flag: str) -> None:
    [member] = (await make_cluster(flag, size=1).start()).members
    api, conditions = Api(member), member.node.conditions
    set_condition, conditions.set = conditions.set, lambda *_: None  # or the next tick would clear it
    set_condition(Condition.LAGGING, False)
    for staying, passing in permutations(Condition, 2):
        watch = api.call(WATCH)
        assert await observe(member, api, watch) == EVERYTHING
        set_condition(staying, True)
        row = ALLOWED[staying]
        assert await observe(member, api, watch) == row, staying
        set_condition(passing, True)
        set_condition(passing, False)
        expected = row._replace(streams=row.clients and row.streams)
        assert await observe(member, api, api.call(WATCH)) == expected, (staying, passing)
        set_condition(staying, False)
