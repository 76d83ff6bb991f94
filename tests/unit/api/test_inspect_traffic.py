"""A member counts each call by prefix and by client while an operator asks for the counts."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from raftkv.api import traffic as module
from raftkv.api.admission import RejectedStream
from raftkv.api.inspect import requests as requests_module
from raftkv.api.inspect.requests import Requests
from raftkv.api.traffic import OTHERS, READS, WRITES, WRITTEN_BYTES, Tally, Traffic
from raftkv.api.txn_outline import operations_of
from raftkv.pb import inspect_pb2
from raftkv.pb import rpc_pb2 as pb
from raftkv.state.auth.identity import Identity
from tests.support.fakes import FakeCall, FakeLoop
from tests.unit.api.support import FakeNode, raw

HEADER = pb.ResponseHeader(cluster_id=1, member_id=2, revision=3)


def put(key: bytes, value: bytes = b"") -> pb.RequestOp:
    return pb.RequestOp(request_put=pb.PutRequest(key=key, value=value))


def get(key: bytes) -> pb.RequestOp:
    return pb.RequestOp(request_range=pb.RangeRequest(key=key))


def counted(request: Any, response: Any = None, *, peer: str = "10.0.0.1:99", tally: Tally | None = None) -> Tally:
    traffic = Traffic()
    tally = tally or Tally(1)
    traffic.tallies.append(tally)
    call: Any = FakeCall()
    call.peer = peer
    traffic.counted(call, request).reply(raw(response or pb.PutResponse(header=HEADER)))
    assert call.replies, "the client still gets its response"
    return tally


def numbers(tally: Tally) -> dict[bytes, tuple[int, int, int]]:
    rows = tally.prefixes.items()
    return {prefix: (each[WRITES], each[READS], each[WRITTEN_BYTES]) for prefix, each in rows if any(each)}


def test_writes_and_reads() -> None:
    tally = counted(pb.PutRequest(key=b"a/1", value=b"123"))
    counted(pb.RangeRequest(key=b"a/", range_end=b"a0"), pb.RangeResponse(header=HEADER, count=7), tally=tally)
    counted(pb.DeleteRangeRequest(key=b"b"), pb.DeleteRangeResponse(header=HEADER), tally=tally, peer="10.0.0.1:98")
    counted(pb.LeaseGrantRequest(TTL=5), tally=tally)
    assert numbers(tally) == {b"a/": (1, 1, 6), b"": (1, 0, 1)}
    (client,) = tally.clients.values()
    assert (client[WRITES], client[READS], client[OTHERS]) == (2, 1, 1)
    assert list(tally.ports.values()) == [{"98", "99"}]


@pytest.mark.parametrize("succeeded", [True, False])
def test_only_the_branch_that_ran_is_counted(succeeded: bool) -> None:
    request = pb.TxnRequest(success=[put(b"a/1", b"12"), put(b"b/1")], failure=[get(b"c/1")])
    responses = [pb.ResponseOp()] * (2 if succeeded else 1)
    tally = counted(request, pb.TxnResponse(header=HEADER, succeeded=succeeded, responses=responses))
    assert numbers(tally) == ({b"a/": (1, 0, 5), b"b/": (1, 0, 3)} if succeeded else {b"c/": (0, 1, 0)})
    (client,) = tally.clients.values()
    assert (client[WRITES], client[READS]) == ((1, 0) if succeeded else (0, 1))


def test_operations_are_found_wherever_a_response_is_split() -> None:
    request = pb.TxnRequest(success=[pb.RequestOp(request_txn=pb.TxnRequest(failure=[get(b"a")])), get(b"b")])
    read = pb.ResponseOp(response_range=pb.RangeResponse(kvs=[{"value": bytes(200)}]))
    nested = pb.ResponseOp(response_txn=pb.TxnResponse(header={}, responses=[read]))
    response = raw(pb.TxnResponse(header=HEADER, succeeded=True, responses=[nested, read]))
    for at in range(len(response)):
        found = operations_of(request, [response[:at], b"", response[at:]])
        assert [(each.key, size) for each, size in found] == [(b"a", read.ByteSize()), (b"b", read.ByteSize())]


def test_counted_stream_passes_the_identity_through() -> None:
    """Otherwise the audit log would lose the user while requests are sampled."""
    call: Any = FakeCall()

    def identify(stream: Any) -> Any:
        stream.identity = Identity("ann", 1)
        return RejectedStream()

    Traffic().counted_stream(call, identify, pb.SnapshotRequest.FromString)
    assert call.identity == Identity("ann", 1)


def test_nothing_is_lost_beyond_the_limits(fake_node: FakeNode, monkeypatch: pytest.MonkeyPatch) -> None:
    """A client could make up as many prefixes as it likes."""
    monkeypatch.setattr(module, "MAX_NAMES", 40)
    monkeypatch.setattr(requests_module, "MAX_SHOWN", 3)
    call, loop = FakeCall(), FakeLoop()
    fake_node.loop, context = loop, fake_node.context()
    traffic = context.traffic
    service = Requests(context)
    service.requests(call, inspect_pb2.RequestsRequest(), b"")
    [tally] = traffic.tallies
    for number in range(100):
        counted(pb.PutRequest(key=b"users/%d/x" % number), tally=tally, peer=f"10.0.0.{number}:1")
    for _ in range(50):
        counted(pb.PutRequest(key=b"late/1"), tally=tally, peer="10.0.0.7:1")
    assert (len(tally.prefixes), len(tally.clients)) == (23, 41)
    loop.advance(1.0)
    fake_node.run_steps()
    found = inspect_pb2.RequestsResponse.FromString(call.replies[0])
    assert [(each.prefix, each.writes) for each in found.prefixes] == [(b"users/", 100), (b"late/", 50)]
    clients = [(each.address, each.writes) for each in found.clients]
    assert (len(clients), clients[0], clients[-1]) == (4, ("10.0.0.7:1", 51), ("(other clients)", 97))


async def test_sampling_stops_when_the_client_disconnects(fake_node: FakeNode) -> None:
    """Concurrent samplers are limited, and each one slows every call."""
    call: Any = FakeCall()
    fake_node.loop, context = asyncio.get_running_loop(), fake_node.context()
    traffic = context.traffic
    requests = Requests(context)
    requests.requests(call, inspect_pb2.RequestsRequest(seconds=60), b"")
    assert traffic.tallies
    call.cancel()
    assert not traffic.tallies
