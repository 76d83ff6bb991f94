"""A member counts each call by prefix and by client while an operator asks for the counts."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from raftkv.api import traffic as module
from raftkv.api.admission import RejectedStream
from raftkv.api.inspect.requests import Requests
from raftkv.api.traffic import Tally, Traffic
from raftkv.pb import inspect_pb2
from raftkv.pb import rpc_pb2 as pb
from raftkv.state.auth import Identity
from tests.support.fakes import FakeCall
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
    return {prefix: (each.writes, each.reads, each.written_bytes) for prefix, each in tally.prefixes.items()}


def test_writes_and_reads() -> None:
    tally = counted(pb.PutRequest(key=b"a/1", value=b"123"))
    counted(pb.RangeRequest(key=b"a/", range_end=b"a0"), pb.RangeResponse(header=HEADER, count=7), tally=tally)
    counted(pb.DeleteRangeRequest(key=b"b"), pb.DeleteRangeResponse(header=HEADER), tally=tally, peer="10.0.0.1:98")
    counted(pb.LeaseGrantRequest(TTL=5), tally=tally)
    assert numbers(tally) == {b"a/": (1, 1, 6), b"": (1, 0, 1)}
    (client,) = tally.clients.values()
    assert (client.writes, client.reads, client.others, len(client.ports)) == (2, 1, 1, 2)
    assert client.read_bytes > 0


@pytest.mark.parametrize("succeeded", [True, False])
def test_only_the_branch_that_ran_is_counted(succeeded: bool) -> None:
    request = pb.TxnRequest(success=[put(b"a/1", b"12"), put(b"b/1")], failure=[get(b"c/1")])
    tally = counted(request, pb.TxnResponse(header=HEADER, succeeded=succeeded))
    assert numbers(tally) == ({b"a/": (1, 0, 5), b"b/": (1, 0, 3)} if succeeded else {b"c/": (0, 1, 0)})
    (client,) = tally.clients.values()
    assert (client.writes, client.reads) == ((1, 0) if succeeded else (0, 1))


def test_branch_is_found_in_a_large_response() -> None:
    """It comes in parts, of which the first is only the header."""
    tally = Tally(1)
    traffic = Traffic()
    traffic.tallies.append(tally)
    call: Any = FakeCall()
    call.peer = "10.0.0.1:99"
    request = pb.TxnRequest(success=[get(b"a/1")], failure=[get(b"c/1")])
    header, rest = raw(pb.TxnResponse(header=HEADER)), raw(pb.TxnResponse(succeeded=True))
    traffic.counted(call, request).reply_in_parts([header, rest, bytes(100)], lambda _: None)
    assert numbers(tally) == {b"a/": (0, 1, 0)}


def test_counted_stream_passes_the_identity_through() -> None:
    """Otherwise the audit log would lose the user while requests are sampled."""
    call: Any = FakeCall()

    def identify(stream: Any) -> Any:
        stream.identity = Identity("ann", 1)
        return RejectedStream()

    Traffic().counted_stream(call, identify, pb.SnapshotRequest.FromString)
    assert call.identity == Identity("ann", 1)


def test_names_are_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    """A client could make up as many prefixes as it likes."""
    monkeypatch.setattr(module, "MAX_NAMES", 3)
    tally = Tally(1)
    for number in range(9):
        counted(pb.PutRequest(key=b"%d/x" % number), tally=tally, peer=f"10.0.0.{number}:1")
    assert len(tally.prefixes) == len(tally.clients) == 4
    assert tally.prefixes[b""].writes == 6


async def test_sampling_stops_when_the_client_disconnects(fake_node: FakeNode) -> None:
    """Concurrent samplers are limited, and each one slows every call."""
    traffic = Traffic()
    call: Any = FakeCall()
    requests = Requests(fake_node.context(), traffic, asyncio.get_running_loop())
    requests.requests(call, inspect_pb2.RequestsRequest(seconds=60), b"")
    assert traffic.tallies
    call.cancel()
    assert not traffic.tallies
