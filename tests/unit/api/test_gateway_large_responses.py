"""Large JSON responses: encoded as the client reads, and released from the budget however the call ends."""

from __future__ import annotations

import json
from typing import Any

import pytest

from raftkv.api.gateway import call as gateway_call
from raftkv.api.gateway.call import GatewayCall, UnaryResponder
from raftkv.api.gateway.forms import BASE64
from raftkv.api.gateway.paths import BINDINGS, Binding, in_text
from raftkv.pb import rpc_pb2
from raftkv.pb.responses import SUCCEEDED, range_op_head
from raftkv.rpc.http_exchange import HttpExchange
from raftkv.rpc.service import Method, MethodKind
from raftkv.rpc.stats import Stats
from tests.unit.api.support import ManualScheduler

HEADER = rpc_pb2.RangeResponse(header=rpc_pb2.ResponseHeader(revision=7)).SerializeToString()
TAIL = rpc_pb2.RangeResponse(more=True, count=60).SerializeToString()


def part(first: int) -> bytes:
    kvs = [
        rpc_pb2.RangeResponse().kvs.add(key=b"%02d" % number, value=b"v" * 100) for number in range(first, first + 20)
    ]
    return rpc_pb2.RangeResponse(kvs=kvs).SerializeToString()


PARTS = [HEADER, part(0), part(20), part(40), TAIL]
SIZE = sum(map(len, PARTS))


class Outlet:
    """A client that accepts `capacity` bytes before it signals backpressure."""

    def __init__(self) -> None:
        self.capacity = 1 << 30
        self.body = b""
        self.status = 0
        self.ended = False

    def start(self, status: int, headers: Any) -> None:
        self.status = status

    def send(self, data: bytes) -> bool:
        self.body += data
        return len(self.body) < self.capacity

    def finish(self) -> None:
        self.ended = True


class Harness:
    def __init__(self, monkeypatch: pytest.MonkeyPatch, binding: Binding = BINDINGS["/v3/kv/range"]) -> None:
        monkeypatch.setattr(gateway_call, "_CHUNKS_PER_CLOCK_CHECK", 4)
        ticks = iter(range(1 << 30))  # so that each step encodes one batch of chunks
        monkeypatch.setattr(gateway_call, "monotonic", lambda: next(ticks) * gateway_call.STEP_S * 0.6)
        self.outlet: Any = Outlet()
        self.scheduler = ManualScheduler()
        self.exchange = HttpExchange("POST", "/v3/kv/range", [], b"", "peer", None, self.respond, self.outlet)
        method = Method("/etcdserverpb.KV/Range", MethodKind.UNARY, lambda _call, _message: None)
        response = UnaryResponder(self.exchange, [])
        self.call = GatewayCall(self.exchange, method, {}, binding, response, Stats(), self.scheduler)
        self.responded: list[int] = []
        self.released_bytes = 0

    def respond(self, status: int, _headers: Any, _body: bytes) -> None:
        self.responded.append(status)

    def release(self, size_bytes: int) -> None:
        self.released_bytes += size_bytes

    def reply(self) -> None:
        self.call.reply_in_parts(list(PARTS), self.release)

    def run(self, steps: int = 1000) -> None:
        self.scheduler.run(steps)


@pytest.fixture
def harness(monkeypatch: pytest.MonkeyPatch) -> Harness:
    return Harness(monkeypatch)


def test_parts_form_one_response(harness: Harness) -> None:
    """H-24: the same JSON as for an unsplit response."""
    harness.reply()
    harness.run()
    whole = rpc_pb2.RangeResponse.FromString(b"".join(PARTS))
    assert harness.outlet.body.decode() == BASE64.to_json(whole)
    assert len(json.loads(harness.outlet.body)["kvs"]) == 60
    assert (harness.outlet.status, harness.outlet.ended, harness.released_bytes) == (200, True, SIZE)


def test_encoding_pauses_for_a_slow_client(harness: Harness) -> None:
    harness.outlet.capacity = 500
    harness.reply()
    harness.run()
    stopped_at = len(harness.outlet.body)
    assert 500 <= stopped_at < 2000
    assert harness.released_bytes < SIZE
    harness.outlet.capacity = 1 << 30
    harness.exchange.on_writable()
    harness.run()
    assert (harness.outlet.ended, harness.released_bytes) == (True, SIZE)


def test_range_inside_a_txn_is_released_as_the_client_reads(monkeypatch: pytest.MonkeyPatch) -> None:
    harness = Harness(monkeypatch, BINDINGS["/v3/kv/txn"])
    parts = [HEADER, SUCCEEDED, range_op_head(7, SIZE - len(HEADER)), *PARTS[1:], range_op_head(7, 0), b""]
    whole = b"".join(parts)
    harness.outlet.capacity = 4000
    harness.call.reply_in_parts(parts, harness.release)
    harness.run()
    assert len(part(0)) < harness.released_bytes < 2 * len(part(0))
    harness.outlet.capacity = 1 << 30
    harness.exchange.on_writable()
    harness.run()
    assert harness.outlet.body.decode() == BASE64.to_json(rpc_pb2.TxnResponse.FromString(whole))
    assert harness.released_bytes == len(whole)


@pytest.mark.parametrize("steps", [0, 1, 5, 20])
@pytest.mark.parametrize("end", ["disconnect", "deadline", "cut off", "handler"])
def test_budget_is_released_when_the_call_ends_early(harness: Harness, steps: int, end: str) -> None:
    harness.reply()
    harness.run(steps)
    if end == "disconnect":
        harness.exchange.disconnect()
    elif end == "deadline":
        harness.call._on_deadline()
    elif end == "cut off":
        harness.call.cut_off()
    else:
        harness.call.fail(gateway_call.Code.INTERNAL, "internal error")
    assert harness.released_bytes == SIZE
    harness.run()
    assert harness.released_bytes == SIZE
    if steps and end != "disconnect":
        assert harness.outlet.ended, "truncated"
        with pytest.raises(json.JSONDecodeError):
            json.loads(harness.outlet.body)


def test_closed_call_releases_the_budget_immediately(harness: Harness) -> None:
    harness.exchange.disconnect()
    harness.reply()
    assert (harness.released_bytes, harness.scheduler.tasks) == (SIZE, [])


def test_utf8_is_validated_before_the_response_starts(monkeypatch: pytest.MonkeyPatch) -> None:
    harness = Harness(monkeypatch, in_text(BINDINGS["/v3/kv/range"]))
    harness.reply()
    harness.run()
    assert (len(json.loads(harness.outlet.body)["kvs"]), harness.released_bytes) == (60, SIZE)

    harness = Harness(monkeypatch, in_text(BINDINGS["/v3/kv/range"]))
    bad = rpc_pb2.RangeResponse()
    bad.kvs.add(key=b"bad", value=b"\xff" * 20_000)
    parts = [*PARTS, bad.SerializeToString()]
    harness.call.reply_in_parts(parts, harness.release)
    harness.run()
    assert (harness.responded, harness.outlet.body) == ([400], b"")
    assert harness.released_bytes == SIZE + bad.ByteSize()
