"""Which bytes of a program the proxy takes for a write."""

import gzip
import struct

import hpack
import pytest
from google.protobuf.json_format import MessageToJson
from wsproto.frame_protocol import FrameProtocol

from raftkv.pb.rpc_pb2 import TxnRequest
from raftkv.proxy.writes import WriteDetector
from raftkv.rpc.http2 import frames

PATHS = {
    "/etcdserverpb.KV/Put": True,
    "/etcdserverpb.KV/Txn": True,
    "/etcdserverpb.KV/DeleteRange": True,
    "/etcdserverpb.Lease/LeaseRevoke": True,
    "/v3lockpb.Lock/Unlock": True,
    "/v3electionpb.Election/Campaign": True,
    "/v3/kv/put": True,
    "/v3beta/kv/txn": True,
    "/v3/kv/lease/revoke": True,
    "/v3/lock/lock": True,
    "//v3/kv/put": True,
    "/v3/kv%2Fput": True,
    "/v3//kv/put?bytes=utf-8": True,
    "http://127.0.0.1:2379/v3/kv/put": True,
    "/etcdserverpb.KV/Range": False,
    "/etcdserverpb.Auth/Authenticate": False,
    "/etcdserverpb.Lease/LeaseGrant": False,
    "/etcdserverpb.Lease/LeaseKeepAlive": False,
    "/v3electionpb.Election/Leader": False,
    "/v3/kv/range": False,
}
GET = {"request_range": {"key": b"request_put"}}
PUT = {"request_put": {"key": b"k"}}
TRANSACTIONS = {
    "empty": ({}, False),
    "compare": ({"compare": [{"key": b"k", "version": 1}]}, False),
    "ranges": ({"success": [GET], "failure": [GET]}, False),
    "nested range": ({"success": [{"request_txn": {"failure": [GET]}}]}, False),
    "put": ({"success": [GET, PUT]}, True),
    "delete otherwise": ({"success": [GET], "failure": [{"request_delete_range": {"key": b"k"}}]}, True),
    "nested put": ({"failure": [{"request_txn": {"success": [{"request_txn": {"success": [PUT]}}]}}]}, True),
}


def http2(path, body, flags=frames.END_STREAM):
    block = hpack.Encoder().encode([(":method", "POST"), (":path", path)])
    return (
        frames.PREFACE
        + frames.settings({})
        + frames.header_frames(1, block, end_stream=False, max_frame_bytes=8)
        + frames.frame(frames.DATA, frames.PADDED, 1, b"\x02" + body[:1] + b"\0\0")
        + frames.frame(frames.DATA, flags, 1, body[1:])
    )


def grpc(message, is_compressed=False):
    return struct.pack(">BI", is_compressed, len(message)) + message


def http1(path, body):
    head = f"POST {path} HTTP/1.1\r\nHost: a\r\nExpect: 100-continue\r\nContent-Length: {len(body)}\r\n\r\n"
    return head.encode() + body


def chunked(path, body):
    head = f"POST {path} HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n"
    return head.encode() + b"".join(b"1\r\n%c\r\n" % byte for byte in body) + b"0\r\n\r\n"


def websocket(path, body):
    head = (
        f"GET {path} HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"
        "Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: a\r\n\r\n"
    )
    return head.encode() + FrameProtocol(client=True, extensions=[]).send_data(body.decode())


def check(data, is_write):
    """A write counts once, with its last byte, whether it arrives whole or in parts."""
    assert WriteDetector().count_writes(data) == is_write
    detector = WriteDetector()
    assert [detector.count_writes(bytes([byte])) for byte in data] == [0] * (len(data) - 1) + [is_write]


@pytest.mark.parametrize("encode", [http2, http1])
@pytest.mark.parametrize(("path", "is_write"), PATHS.items())
def test_the_path_decides_if_the_request_cannot_be_decoded(path, is_write, encode):
    check(encode(path, grpc(b"\xff")), is_write)


@pytest.mark.parametrize("name", TRANSACTIONS)
def test_a_grpc_transaction_is_a_write_if_it_can_change_keys(name):
    fields, is_write = TRANSACTIONS[name]
    message = TxnRequest(**fields).SerializeToString()
    for body in (grpc(message), grpc(gzip.compress(message), is_compressed=True)):
        check(http2("/etcdserverpb.KV/Txn", body), is_write)


@pytest.mark.parametrize("encode", [http2, http1, chunked, websocket])
@pytest.mark.parametrize("name", TRANSACTIONS)
def test_a_json_transaction_is_a_write_if_it_can_change_keys(name, encode):
    fields, is_write = TRANSACTIONS[name]
    for has_underscores in (False, True):
        body = MessageToJson(TxnRequest(**fields), preserving_proto_field_name=has_underscores)
        check(encode("/v3/kv/txn", body.encode()), is_write)


def test_a_null_operation_or_a_key_of_that_name_is_no_write():
    body = b'{"success": [{"request_put": null, "request_range": {"key": "request_put"}}]}'
    check(http1("/v3/kv/txn?bytes=utf-8", body), is_write=False)


def test_a_grpc_write_counts_before_its_stream_ends():
    detector = WriteDetector()
    assert detector.count_writes(http2("/etcdserverpb.KV/Put", grpc(b""), flags=0)) == 1
    assert detector.count_writes(frames.frame(frames.DATA, frames.END_STREAM, 1, b"")) == 0


def test_each_write_counts_until_a_malformed_request():
    assert WriteDetector().count_writes(http1("/v3/kv/put", b"{}") * 2 + b"nonsense\r\n") == 2
