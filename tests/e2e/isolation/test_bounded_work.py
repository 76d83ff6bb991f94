"""No method or route lets one client hold the event loop, and work stops when its caller has gone.

Each case sends many copies of a request on one connection, reads no response, and closes the connection.
"""

import json
import mmap
import socket
import struct
import sys
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from urllib.request import urlopen

import pytest
from google.protobuf.json_format import MessageToDict

from raftkv.api.gateway.paths import BINDINGS
from raftkv.api.methods import method_rows
from raftkv.client import Client
from raftkv.pb import rpc_pb2
from raftkv.rpc.http2 import frames
from raftkv.rpc.http2.headers import literal
from raftkv.rpc.service import MethodKind
from tests.e2e.isolation.cases import CASES, LEASE, MAX_TXN_OPS, content, largest, nested, put
from tests.support.processes import Program, Server
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.sources]

ROWS = method_rows(MAX_TXN_OPS)
MAX_CALLS_PER_ITERATION = 400_000
"""About 0.1 s."""
MAX_CALLS_AFTER_CLOSE = 4_000_000
"""Writes that were proposed are still applied."""
MAX_COPIES, MAX_BYTES = 300, 3_200_000


class CountedMember:
    def __init__(self, server: Server, counters: memoryview, victim: Client) -> None:
        self._server, self._counters, self.victim = server, counters, victim
        self.pages = server.log_path.with_name("pages").read_text().split()

    @property
    def longest(self) -> int:
        """The most calls in one loop iteration."""
        return self._counters[1]

    def reset_longest(self) -> None:
        self._counters[1] = 0

    def endure(self, *data: bytes) -> None:
        """Send each item on a connection of its own while another client works, then close them."""
        self.reset_longest()
        sockets = [socket.create_connection(("127.0.0.1", self._server.client_port), timeout=120) for _ in data]
        for each, sent in zip(sockets, data, strict=True):
            with suppress(ConnectionError):  # the member may drop such a client
                each.sendall(sent)
        for _ in range(4):
            self.victim.put("victim", "v")
            assert self.victim.get("victim").value == b"v"
        assert urlopen(f"{self._server.client_url}/livez", timeout=120).status == 200
        for each in sockets:
            each.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            each.close()
        at_close = self._counters[0]
        wait_until("the member is idle", self._is_idle, timeout_s=120)
        print(f"longest iteration: {self._counters[1]}; after the close: {self._counters[0] - at_close}")
        assert self._counters[1] < MAX_CALLS_PER_ITERATION
        assert self._counters[0] - at_close < MAX_CALLS_AFTER_CLOSE

    def _is_idle(self) -> bool:
        """Each read takes an iteration or more, in which any remaining work would advance."""
        before = self._counters[0]
        for _ in range(6):
            self.victim.get("victim", serializable=True)
        return self._counters[0] - before < 5000


@pytest.fixture(scope="module")
def member(tmp_path_factory: pytest.TempPathFactory) -> Iterator[CountedMember]:
    directory = tmp_path_factory.mktemp("counted")
    (directory / "counters").write_bytes(bytes(16))
    script = str(Path(__file__).with_name("counting_raftkv.py"))
    program = Program("raftkv", (sys.executable, script, str(directory / "counters"), "serve"))
    # The timeouts of requests follow from that of elections, and counting makes the member slow.
    flags = ["--enable-grpc-reflection", "--bcrypt-cost=4", "--heartbeat-interval=1000", "--election-timeout=50000"]
    server = Server(program, directory, flags).start()
    try:
        with (directory / "counters").open("r+b") as file, Client(server.endpoint, timeout=120) as victim:
            grant = rpc_pb2.LeaseGrantRequest(ID=LEASE, TTL=3600)
            victim.call("etcdserverpb.Lease/LeaseGrant", grant, rpc_pb2.LeaseGrantResponse)
            for txn in content():
                victim.call("etcdserverpb.KV/Txn", txn, rpc_pb2.TxnResponse)
            yield CountedMember(server, memoryview(mmap.mmap(file.fileno(), 16)).cast("Q"), victim)
        assert "Traceback" not in server.log_path.read_text()
    finally:
        server.stop()


def requests_of(method: str) -> list:
    return [*CASES[method], ROWS[method].request(), largest(ROWS[method].request)]


def copies_of(request: bytes) -> int:
    return max(1, min(MAX_COPIES, MAX_BYTES // (len(request) + 1)))


def grpc_calls(method: str, request: bytes) -> bytes:
    """A whole HTTP/2 conversation with many calls, or with many messages on one stream."""
    fields = {":method": "POST", ":scheme": "http", ":path": f"/{method}", "content-type": "application/grpc"}
    head = b"".join(literal(name.encode(), value.encode()) for name, value in fields.items())
    message, copies = struct.pack(">BI", 0, len(request)) + request, copies_of(request)
    is_bidi = ROWS[method].kind is MethodKind.BIDI
    body = message * (copies * (10 if len(request) < 100 else 1)) if is_bidi else message
    parts = [frames.PREFACE, frames.settings({}), frames.SETTINGS_ACK]
    for stream in range(1, 2 if is_bidi else 2 * copies, 2):
        parts.append(frames.frame(frames.HEADERS, frames.END_HEADERS, stream, head))
        for at in range(0, len(body), 65536):
            is_last = at + 65536 >= len(body) and not is_bidi
            parts.append(frames.frame(frames.DATA, frames.END_STREAM * is_last, stream, body[at : at + 65536]))
    return b"".join(parts)


def http_requests(verb: str, path: str, body: bytes = b"") -> list[bytes]:
    """Pipelined requests if they are small, else one on each of a few connections."""
    request = f"{verb} {path} HTTP/1.1\r\nhost: localhost\r\ncontent-length: {len(body)}\r\n\r\n".encode() + body
    return [request * MAX_COPIES] if len(request) < 1000 else [request] * 2


def test_every_method_has_a_case() -> None:
    assert sorted(CASES) == sorted(ROWS)


def test_deeply_nested_transaction_runs_in_steps(member: CountedMember) -> None:
    def tenth(part: int) -> rpc_pb2.RequestOp:
        return rpc_pb2.RequestOp(request_txn=nested(lambda number: put(b"many/%d/%d" % (part, number)), 55))

    member.reset_longest()
    txn = rpc_pb2.TxnRequest(success=[tenth(part) for part in range(10)])
    member.victim.call("etcdserverpb.KV/Txn", txn, rpc_pb2.TxnResponse)
    assert member.longest < MAX_CALLS_PER_ITERATION
    assert member.victim.delete(prefix="many/").deleted == 10 * 55 * 55


@pytest.mark.parametrize("method", sorted(CASES))
def test_grpc_method(member: CountedMember, method: str) -> None:
    for request in requests_of(method):
        member.endure(grpc_calls(method, request.SerializeToString()))


def method_of(path: str) -> str:
    return BINDINGS[path].path.decode()[1:]


# A route calls its gRPC method. So CI tries the gateway only with the methods that have expensive requests.
@pytest.mark.parametrize(
    "path",
    [pytest.param(each, marks=() if CASES[method_of(each)] else pytest.mark.nightly) for each in sorted(BINDINGS)],
)
def test_gateway_route(member: CountedMember, path: str) -> None:
    for request in requests_of(method_of(path)):
        member.endure(*http_requests("POST", path, json.dumps(MessageToDict(request)).encode()))


def test_pages(member: CountedMember) -> None:
    assert "/metrics" in member.pages
    for path in member.pages:
        print(path)
        member.endure(*http_requests("GET", path))
        member.endure(*http_requests("GET", f"{path}?{'exclude=x&' * 6000}"))
