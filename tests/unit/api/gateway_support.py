"""A JSON gateway in front of handlers that record their calls, without sockets or a real clock."""

from __future__ import annotations

import base64
import json
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

from raftkv.api.admission import check_client_version
from raftkv.api.gateway.gateway import Gateway
from raftkv.api.gateway.values import Work
from raftkv.pb import rpc_pb2
from raftkv.rpc.http_exchange import HttpExchange
from raftkv.rpc.service import Call, Service, build_routes
from raftkv.rpc.stats import Stats
from tests.support.fakes import FakeLoop
from tests.unit.api.support import ManualScheduler

FOO = base64.b64encode(b"foo").decode()
CORS = [("access-control-allow-origin", "*")]


class Outlet:
    """Records a streamed response."""

    def __init__(self) -> None:
        self.status = 0
        self.headers: dict[str, str] = {}
        self.parts: list[bytes] = []
        self.ended = False
        self.capacity = True
        self.protocol: str | None = None
        self.on_text: Callable[[str], None] | None = None

    def start(self, status: int, headers: Any) -> None:
        self.status, self.headers = status, dict(headers)

    def send(self, data: bytes) -> bool:
        self.parts.append(data)
        return self.capacity

    def send_fragment(self, data: bytes) -> bool:
        return self.send(data)

    def finish(self) -> None:
        self.ended = True

    def open_socket(self, protocol: str | None, on_text: Callable[[str], None]) -> None:
        self.protocol, self.on_text = protocol, on_text

    def lines(self) -> list[Any]:
        whole = b"".join(self.parts)
        assert not whole or whole.endswith(b"\n")
        return [json.loads(line) for line in whole.splitlines()]


class Stream:
    """The receiver of a stream; the test sends its responses."""

    def __init__(self, call: Call) -> None:
        self.call = call
        self.events: list[Any] = []

    def on_message(self, message: bytes) -> None:
        self.events.append(message)

    def on_half_close(self) -> None:
        self.events.append("half closed")

    def on_closed(self) -> None:
        self.events.append("closed")

    def on_writable(self) -> None:
        self.events.append("writable")


class Harness:
    """A gateway in front of handlers that record their calls."""

    def __init__(self) -> None:
        self.calls: list[tuple[Call, bytes]] = []
        self.streams: list[Stream] = []
        self.loop = FakeLoop()
        self.scheduler = ManualScheduler()
        self.stats = Stats()
        routes = build_routes(
            [
                Service("etcdserverpb.KV")
                .unary("Put", lambda call, message: self.calls.append((call, message)))
                .unary("Range", self._raise),
                Service("etcdserverpb.Watch").bidi("Watch", self._open),
                Service("etcdserverpb.Maintenance").server_stream("Snapshot", self._open),
            ]
        )
        checked = {path: method._replace(admit=check_client_version) for path, method in routes.items()}
        self.auth: Any = SimpleNamespace(enabled=False)
        self.authenticator: Any = SimpleNamespace()
        config = SimpleNamespace(max_recv_bytes=1000, client_tls=SimpleNamespace(client_cert_auth=False))
        self.node: Any = SimpleNamespace(
            config=config, scheduler=self.scheduler, loop=self.loop, auth=self.auth, authenticator=self.authenticator
        )
        self.gateway = Gateway(self.node, checked, self.stats)

    def _raise(self, _call: Call, _message: bytes) -> None:
        raise ValueError("on purpose")

    def _open(self, call: Call) -> Stream:
        stream = Stream(call)
        self.streams.append(stream)
        return stream

    def request(
        self, path: str, body: str | bytes = "", method: str = "POST", socket: bool = False, **headers: str
    ) -> Exchange:
        request = Exchange(path, body.encode() if isinstance(body, str) else body, method, socket, headers)
        self.gateway.handle(request.exchange, CORS)
        return request

    def put(self, **headers: str) -> tuple[Exchange, Call]:
        request = self.request("/v3/kv/put", f'{{"key":"{FOO}"}}', **headers)
        return request, self.calls[-1][0]

    def watch(self, body: str = "", **headers: str) -> tuple[Exchange, Stream]:
        request = self.request("/v3/watch", body, **headers)
        return request, self.streams[-1]


class Exchange:
    """One HTTP exchange and its responses."""

    def __init__(self, path: str, body: bytes, method: str, socket: bool, headers: dict[str, str]) -> None:
        self.responses: list[tuple[int, dict[str, str], bytes]] = []
        self.outlet = Outlet()
        fields = [(name.replace("_", "-"), value) for name, value in headers.items()]
        self.exchange = HttpExchange(
            method, path, fields, body, "peer:1", "the certificate's name", self._respond, self.outlet, socket
        )

    def _respond(self, status: int, headers: Any, body: bytes) -> None:
        self.responses.append((status, dict(headers), body))

    def response(self) -> tuple[int, Any]:
        [(status, headers, body)] = self.responses
        assert headers["content-type"] == "application/json"  # H-32
        assert headers["access-control-allow-origin"] == "*"
        return status, json.loads(body)


def run(work: Work[Any]) -> Any:
    """Its result."""
    try:
        while True:
            next(work)
    except StopIteration as end:
        return end.value


def reply(**fields: Any) -> bytes:
    return rpc_pb2.PutResponse(**fields).SerializeToString()


def watched(watch_id: int) -> bytes:
    return rpc_pb2.WatchResponse(watch_id=watch_id).SerializeToString()
