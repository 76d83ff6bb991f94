"""Concurrent lists far beyond the memory budget: memory stays bounded, puts continue, and every list completes.

This is a small version of `python -m bench overload`.
"""

from __future__ import annotations

import asyncio
import json
import socket
import struct
import threading
import time
import urllib.request
from base64 import b64decode, b64encode
from collections.abc import Iterator
from pathlib import Path

import pytest

from bench.harness.procfs import memory
from bench.load.listing import ListingResult, list_at_once
from raftkv.pb import rpc_pb2
from tests.support.member_client import MemberClient
from tests.support.patience import PATIENCE_S
from tests.support.processes import RAFTKV, Server
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

MIB = 1 << 20
BUDGET = 48 * MIB
CLIENTS = 20
LIST_BYTES = 20_000_000
VALUE = bytes(10_000)
OVERHEAD_BYTES = 64 * MIB
"""What a member may use in addition to the budget: see docs/reference/limits.md, plus what the allocator retains."""


@pytest.fixture
def server(tmp_path: Path) -> Iterator[Server]:
    server = Server(RAFTKV, tmp_path, [f"--max-list-bytes-in-flight={BUDGET}"])
    try:
        yield server.start()
    finally:
        server.stop()


@pytest.fixture
def client(server: Server) -> Iterator[MemberClient]:
    client = MemberClient(server.endpoint)
    for first in range(0, LIST_BYTES // len(VALUE), 100):
        keys = (b"list/%06d" % number for number in range(first, first + 100))
        puts = [rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=key, value=VALUE)) for key in keys]
        client.txn(rpc_pb2.TxnRequest(success=puts))
    yield client
    client.close()


LIST = rpc_pb2.RangeRequest(key=b"list/", range_end=b"list0").SerializeToString()


class Lists(threading.Thread):
    """Runs the lists of all clients concurrently."""

    def __init__(self, server: Server) -> None:
        super().__init__()
        self.host, _, port = server.endpoint.rpartition(":")
        self.port = int(port)
        self.result: ListingResult | None = None

    def run(self) -> None:
        self.result = asyncio.run(list_at_once(self.host, self.port, LIST, CLIENTS, 60.0))


def metric(server: Server, name: str) -> float:
    with urllib.request.urlopen(f"http://{server.endpoint}/metrics", timeout=PATIENCE_S) as page:
        lines = page.read().decode().splitlines()
    return float(next(line for line in lines if line.startswith(f"{name} ")).split()[1])


def test_many_concurrent_large_lists(server: Server, client: MemberClient) -> None:
    idle = memory(server.pid).anon_bytes
    lists = Lists(server)
    lists.start()
    peak, puts = 0, 0
    while lists.is_alive():
        client.put(b"put", b"%d" % puts, timeout_s=PATIENCE_S)
        puts += 1
        peak = max(peak, memory(server.pid).anon_bytes)
    assert lists.result is not None
    assert lists.result.statuses == {"OK": CLIENTS}
    assert lists.result.received_bytes > CLIENTS * LIST_BYTES
    assert peak - idle < BUDGET + OVERHEAD_BYTES, f"{idle >> 20} MiB before, {peak >> 20} MiB during the lists"
    assert puts > 3, "the lists blocked the puts"
    assert client.value(b"put") == b"%d" % (puts - 1)
    wait_until("nothing is in flight", lambda: metric(server, "raftkv_list_bytes_in_flight") == 0)
    assert metric(server, "raftkv_lists_waiting") == 0


def test_large_json_response(server: Server, client: MemberClient) -> None:
    """The response is streamed in chunks, with the same content and bounded memory."""
    idle = memory(server.pid).anon_bytes
    queried = json.dumps({"key": b64encode(b"list/").decode(), "range_end": b64encode(b"list0").decode()}).encode()
    with urllib.request.urlopen(f"http://{server.endpoint}/v3/kv/range", queried, timeout=60) as response:
        length = response.headers["content-length"]
        time.sleep(1)  # let the member run ahead of a slow client
        peak = memory(server.pid).anon_bytes
        got = json.load(response)
    assert length is None
    assert peak - idle < LIST_BYTES + OVERHEAD_BYTES
    count = LIST_BYTES // len(VALUE)
    assert (got["count"], len(got["kvs"])) == (str(count), count)
    assert {each["value"] for each in got["kvs"]} == {b64encode(VALUE).decode()}
    keys = [b64decode(each["key"]) for each in got["kvs"]]
    assert keys == [b"list/%06d" % number for number in range(count)]
    assert int(got["header"]["revision"]) == client.revision()
    wait_until("nothing is in flight", lambda: metric(server, "raftkv_list_bytes_in_flight") == 0)


def test_client_that_does_not_read_is_dropped_and_others_are_served(server: Server, client: MemberClient) -> None:
    """Clients request more than the budget, keep their connections open, and read nothing."""
    host, _, port = server.endpoint.rpartition(":")
    stuck = [_request_without_reading(host, int(port)) for _ in range(4)]
    try:
        wait_until("they hold the budget", lambda: metric(server, "raftkv_lists_waiting") == 2)
        client.put(b"put", b"meanwhile")
        assert client.range(b"put").count == 1
        lists = Lists(server)
        lists.start()
        lists.join(60)
        assert lists.result is not None
        assert lists.result.statuses == {"OK": CLIENTS}
        assert metric(server, "raftkv_lists_given_up_total") >= 1
    finally:
        for sock in stuck:
            sock.close()
    wait_until("nothing is in flight", lambda: metric(server, "raftkv_list_bytes_in_flight") == 0)


def _request_without_reading(host: str, port: int) -> socket.socket:
    def frame(kind: int, flags: int, stream: int, payload: bytes) -> bytes:
        return struct.pack(">IBI", len(payload) << 8 | kind, flags, stream) + payload

    fields = {
        ":method": "POST",
        ":scheme": "http",
        ":path": "/etcdserverpb.KV/Range",
        ":authority": "x",
        "content-type": "application/grpc",
        "te": "trailers",
    }
    block = b"".join(b"\0" + bytes([len(k)]) + k.encode() + bytes([len(v)]) + v.encode() for k, v in fields.items())
    sock = socket.create_connection((host, port))
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
    message = struct.pack(">BI", 0, len(LIST)) + LIST
    sock.sendall(
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
        + frame(4, 0, 0, struct.pack(">HI", 4, 2**31 - 1))
        + frame(8, 0, 0, struct.pack(">I", 2**30))
        + frame(4, 1, 0, b"")
        + frame(1, 4, 1, block)
        + frame(0, 1, 1, message)
    )
    return sock
