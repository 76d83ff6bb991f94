"""Responses that are large, or are read in several steps, say the same in JSON as over gRPC."""

from __future__ import annotations

from contextlib import closing

import grpc
import pytest
from google.protobuf.json_format import MessageToDict, ParseDict

from raftkv.pb.rpc_pb2 import (
    Compare,
    DeleteRangeRequest,
    PutRequest,
    RangeRequest,
    RangeResponse,
    RequestOp,
    TxnRequest,
    TxnResponse,
)
from tests.contract.gateway import Gateway, Socket, b64, raw
from tests.support.patience import PATIENCE_S
from tests.support.processes import Server

pytestmark = pytest.mark.native_only("the grpcio server serves no HTTP on its ports")

SMALL = {"key": b"long/small/", "range_end": b"long/small0"}
LARGE = {"key": b"long/large/", "range_end": b"long/large0"}
NONE = {"key": b"long/none/", "range_end": b"long/none0"}
SMALL_KEYS = 2100
LARGE_VALUE = b"v" * 400_000


def get(**fields):
    return RequestOp(request_range=RangeRequest(**fields))


REQUESTS = {
    "a large value": RangeRequest(key=b"long/large/0"),
    "many keys": RangeRequest(**SMALL),
    "many keys, sorted": RangeRequest(**SMALL, sort_order="DESCEND", sort_target="KEY", limit=2050),
    "txn, a large value": TxnRequest(success=[get(key=b"long/large/0")]),
    "txn, many small ranges": TxnRequest(success=[get(**SMALL, limit=1)] * 20),
    "txn, sorted": TxnRequest(success=[get(**SMALL, sort_order="DESCEND", sort_target="KEY", limit=2)]),
    "txn, empty and large ranges": TxnRequest(success=[get(**NONE), get(**LARGE), get(**NONE), get(**SMALL)]),
    "txn, the failure branch": TxnRequest(
        compare=[Compare(**SMALL, target="VERSION", result="LESS")], failure=[get(**LARGE, limit=1), get(**NONE)]
    ),
    "txn, nested": TxnRequest(success=[RequestOp(request_txn=TxnRequest(success=[get(**LARGE)]))]),
    "txn, with a write": TxnRequest(success=[RequestOp(request_delete_range=DeleteRangeRequest(**NONE)), get(**LARGE)]),
}


@pytest.fixture(scope="module")
def gateway_server(subject_program, tmp_path_factory):
    """Not the shared member, on which another test's lease could expire between two calls that are compared."""
    server = Server(subject_program, tmp_path_factory.mktemp("long"))
    try:
        yield server.start()
    finally:
        server.stop()


@pytest.fixture
def gateway(gateway_server):
    return Gateway(gateway_server)


@pytest.fixture(scope="module")
def over_grpc(gateway_server):
    """Stores the keys, and returns a function that makes a Range or Txn call."""
    with grpc.insecure_channel(gateway_server.endpoint) as channel:

        def call(request):
            method, kind = ("Txn", TxnResponse) if isinstance(request, TxnRequest) else ("Range", RangeResponse)
            send = channel.unary_unary(f"/etcdserverpb.KV/{method}")
            return kind.FromString(send(request.SerializeToString(), timeout=PATIENCE_S))

        def put(keys, value):
            call(TxnRequest(success=[RequestOp(request_put=PutRequest(key=key, value=value)) for key in keys]))

        for first in range(0, SMALL_KEYS, 100):
            put([b"long/small/%04d" % number for number in range(first, first + 100)], b"v")
        for number in range(4):
            put([b"long/large/%d" % number], LARGE_VALUE)
        yield call


@pytest.mark.parametrize("name", REQUESTS)
def test_long_response_equals_that_of_grpc(gateway: Gateway, over_grpc, name: str) -> None:
    """H-24."""
    request = REQUESTS[name]
    expected = over_grpc(request)
    response = gateway("kv/txn" if isinstance(request, TxnRequest) else "kv/range", MessageToDict(request))
    assert ParseDict(response, type(expected)()) == expected


@pytest.mark.beyond_etcd("etcd responds only when the client closes the socket")
@pytest.mark.usefixtures("over_grpc")
def test_long_txn_over_a_websocket(gateway_server) -> None:
    with closing(Socket(gateway_server, "kv/txn")) as socket:
        socket.send({"success": [{"request_range": {"key": b64(b"long/large/0")}}]})
        [response] = socket.message()["responses"]
    assert raw(response["response_range"]["kvs"][0]["value"]) == LARGE_VALUE


@pytest.mark.beyond_etcd("etcd has only base64")
@pytest.mark.usefixtures("over_grpc")
def test_long_txn_as_text(gateway: Gateway) -> None:
    gateway.put(b"long/binary", b"\xff")
    reads = [{"request_range": {"key": key}} for key in ("long/large/0", "long/binary")]
    responses = gateway("kv/txn?bytes=utf-8", {"success": reads})["responses"]
    values = [each["response_range"]["kvs"][0]["value"] for each in responses]
    assert values == [LARGE_VALUE.decode(), {"base64": "/w=="}]
