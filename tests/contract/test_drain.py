"""A stopping member closes every kind of connection gracefully: GOAWAY, a status for each stream, and a response to
each write that it accepted (ER-03, RF-71). After a restart it has exactly the writes that it acknowledged.
"""

from __future__ import annotations

import http.client
import json
import socket
import ssl
import threading
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from itertools import product
from typing import Final

import grpc
import pytest
from wsproto.events import AcceptConnection, CloseConnection

from raftkv.pb import rpc_pb2
from raftkv.rpc.http2 import frames
from tests.contract.gateway import Socket, b64
from tests.contract.support import Client, Code, Stream, new_prefix, prefix_end
from tests.support.patience import PATIENCE_S
from tests.support.processes import Program, Server
from tests.support.secure import SecureServer, credentials
from tests.support.waiting import wait_until

_WRITERS: Final = 8
_WRITES: Final = 200
"""In total, before the member is stopped."""
_STOPPED: Final = {"error": {"code": 14, "message": "etcdserver: server stopped"}}


class Transport:
    """Connects to a member over TCP or a Unix socket, with or without TLS."""

    def __init__(self, kind: str, server: Server, path: str = "") -> None:
        self.also_rejected_with = {Code.CANCELLED} if kind == "grpcio" else set()
        """grpcio's status for a call that arrives after shutdown has started, but before its client has noticed."""
        self.server = server
        self._path = path
        """Of the Unix socket; empty: TCP."""

    @property
    def target(self) -> str:
        return f"unix:{self._path}" if self._path else self.server.endpoint

    def channel(self) -> grpc.Channel:
        if not isinstance(self.server, SecureServer):
            return grpc.insecure_channel(self.target)
        secured = credentials(self.server.authority, self.server.admin)
        return grpc.secure_channel(self.target, secured, [("grpc.ssl_target_name_override", "localhost")])

    @contextmanager
    def socket(self, protocol: str) -> Iterator[socket.socket]:
        """A connected socket. With TLS, `protocol` is negotiated by ALPN."""
        if self._path:
            raw = socket.socket(socket.AF_UNIX)
            raw.settimeout(PATIENCE_S)
            raw.connect(self._path)
        else:
            raw = socket.create_connection(("127.0.0.1", self.server.client_port), PATIENCE_S)
        with raw:
            if isinstance(self.server, SecureServer):
                with self._tls(protocol).wrap_socket(raw, server_hostname="localhost") as wrapped:
                    yield wrapped
            else:
                yield raw

    def http(self) -> http.client.HTTPConnection:
        if not isinstance(self.server, SecureServer):
            return http.client.HTTPConnection("127.0.0.1", self.server.client_port, timeout=PATIENCE_S)
        return http.client.HTTPSConnection(
            "localhost", self.server.client_port, timeout=PATIENCE_S, context=self._tls("http/1.1")
        )

    def _tls(self, protocol: str) -> ssl.SSLContext:
        assert isinstance(self.server, SecureServer)
        context = ssl.create_default_context(cafile=str(self.server.authority.ca))
        context.load_cert_chain(self.server.admin.cert, self.server.admin.key)
        context.set_alpn_protocols([protocol])
        return context


@pytest.fixture(
    params=[
        pytest.param(each, marks=() if each in (("native", "http"), ("native", "unixs")) else pytest.mark.slow)
        for each in product(("native", "grpcio"), ("http", "https", "unix", "unixs"))
    ],
    ids="-".join,
)
def transport(
    request: pytest.FixtureRequest, subject_program: Program, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Transport]:
    kind, scheme = request.param
    if subject_program.kind == "etcd":
        pytest.skip("the RPC servers are chosen by a flag of raftkv's")
    directory = tmp_path_factory.mktemp("drain")
    make = SecureServer if scheme in ("https", "unixs") else Server
    server = make(subject_program, directory, [f"--rpc-server={kind}"])
    path = ""
    if scheme.startswith("unix"):
        path = str(directory / f"localhost:{server.client_port}")
        # H-06: the socket file is named like an address.
        server.client_url += f",{scheme}://localhost:{server.client_port}"
    try:
        yield Transport(kind, server.start(), path)
    finally:
        server.stop()


class Writers:
    """Threads that each write keys until `write(key)` raises."""

    def __init__(self, prefix: bytes, make_write: Callable[[], Callable[[bytes], None]]) -> None:
        self._prefix = prefix
        self.acknowledged: set[bytes] = set()
        self.rejections: list[Exception] = []
        self._threads = [threading.Thread(target=self._run, args=(make_write(), n)) for n in range(_WRITERS)]
        for thread in self._threads:
            thread.start()
        wait_until("enough is written", lambda: len(self.acknowledged) >= _WRITES)

    def _run(self, write: Callable[[bytes], None], name: int) -> None:
        number = 0
        while True:
            key = self._prefix + b"%d-%d" % (name, number)
            try:
                write(key)
            except Exception as rejection:
                self.rejections.append(rejection)
                return
            self.acknowledged.add(key)
            number += 1

    def join(self) -> None:
        for thread in self._threads:
            thread.join(PATIENCE_S)
            assert not thread.is_alive()
        assert len(self.rejections) == _WRITERS


def stored(transport: Transport, prefix: bytes) -> set[bytes]:
    """The keys that the member has after a restart."""
    transport.server.start()
    with transport.channel() as channel:
        return {kv.key for kv in Client(channel).range(prefix, prefix_end(prefix), keys_only=True).kvs}


class Idle:
    """An idle HTTP/2 connection. It acknowledges pings, and records each GOAWAY."""

    def __init__(self, sock: socket.socket) -> None:
        self.goaways: list[int] = []
        self._sock = sock
        sock.sendall(frames.PREFACE + frames.settings({}) + frames.SETTINGS_ACK)
        self._thread = threading.Thread(target=self._run)
        self._thread.start()

    def _run(self) -> None:
        with (
            suppress(BrokenPipeError),
            self._sock.makefile("rb") as sent,
        ):  # the TLS close_notify may be sent too late
            while head := sent.read(9):
                payload = sent.read(int.from_bytes(head[:3], "big"))
                if head[3] == frames.GOAWAY:
                    self.goaways.append(int.from_bytes(payload[4:8], "big"))
                elif head[3] == frames.PING:
                    with suppress(OSError):  # closed meanwhile
                        self._sock.sendall(frames.ping(payload, ack=True))

    def join(self) -> None:
        self._thread.join(PATIENCE_S)
        assert not self._thread.is_alive()


def test_er_03_every_stream_is_closed_and_every_write_gets_a_response(transport: Transport) -> None:
    """F-08, KV-10, W-34: UNAVAILABLE makes a Go client resume its watch; most other codes would cancel it."""
    prefix = new_prefix()
    with transport.channel() as channel, transport.socket("h2") as sock:
        client, idle = Client(channel), Idle(sock)
        lease = client.grant(60).ID
        with client.watch() as watch, client.keep_alive() as keep_alive:
            watch.create(prefix, prefix_end(prefix))
            keep_alive.send(rpc_pb2.LeaseKeepAliveRequest(ID=lease))
            assert keep_alive.next().TTL == 60
            writers = Writers(prefix, lambda: lambda key: client.put(key) and None)
            assert transport.server.terminate() == 0
            writers.join()
            assert {rejection.code() for rejection in writers.rejections} <= {
                Code.UNAVAILABLE,
                *transport.also_rejected_with,
            }
            for stream in (watch, keep_alive):
                assert final_code(stream) is Code.UNAVAILABLE
        idle.join()
        assert set(idle.goaways) == {frames.ErrorCode.NO_ERROR}
    assert stored(transport, prefix) == writers.acknowledged


def final_code(stream: Stream) -> grpc.StatusCode:
    """Drain the stream, and return its status code."""
    try:
        while True:
            stream.next()
    except grpc.RpcError as error:
        code: grpc.StatusCode = error.code()
        return code


# --- the JSON gateway -------------------------------------------------------------------------------------------------


@pytest.fixture(params=["http", pytest.param("https", marks=pytest.mark.slow)])
def gateway_transport(
    request: pytest.FixtureRequest, subject_program: Program, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Transport]:
    if subject_program.kind == "etcd":
        pytest.skip("the gateway's shutdown is not in the contract")
    directory = tmp_path_factory.mktemp("drain-gateway")
    server = (
        SecureServer(subject_program, directory) if request.param == "https" else Server(subject_program, directory)
    )
    try:
        yield Transport("native", server.start())
    finally:
        server.stop()


def test_er_03_h_27_h_28_streams_of_the_gateway_are_closed(gateway_transport: Transport) -> None:
    """Streams of lines and WebSockets get the error and an orderly end; a connection without a request is closed."""
    prefix, transport = new_prefix(), gateway_transport
    created = {"create_request": {"key": b64(prefix), "range_end": b64(prefix_end(prefix))}}

    def make_write() -> Callable[[bytes], None]:
        connection = transport.http()

        def write(key: bytes) -> None:
            connection.request("POST", "/v3/kv/put", json.dumps({"key": b64(key), "value": "dg=="}))
            response = connection.getresponse()
            body = response.read()
            assert response.status == 200, body

        return write

    with (
        closing(transport.http()) as idle,
        closing(transport.http()) as streaming,
        transport.socket("http/1.1") as sock,
    ):
        web = Socket(transport.server, "watch", sock)
        assert isinstance(web.opening, AcceptConnection)
        idle.request("GET", "/version")
        assert idle.getresponse().read()
        streaming.request("POST", "/v3/watch", json.dumps(created))
        lines = streaming.getresponse()
        web.send(created)
        assert json.loads(lines.readline())["result"]["created"]
        assert web.message()["result"]["created"]
        writers = Writers(prefix, make_write)
        assert transport.server.terminate() == 0
        writers.join()
        last = json.loads(lines.read().splitlines()[-1])
        assert last == _STOPPED
        while "error" not in (message := web.message()):
            pass
        assert message == _STOPPED
        assert isinstance(web.event(), CloseConnection)
        assert idle.sock.recv(1) == b""
    assert stored(transport, prefix) == writers.acknowledged
