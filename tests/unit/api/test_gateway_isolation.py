"""No JSON request or response holds the event loop: limits, credentials first, and work in steps."""

from __future__ import annotations

import json
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftkv.api.errors import TOO_DEEP
from raftkv.api.gateway import call as gateway_call
from raftkv.api.gateway import requests
from raftkv.api.gateway.requests import MAX_ANONYMOUS_CHARS, VALUES_PER_STEP
from raftkv.api.gateway.values import MAX_NESTING, SHORT_CHARS, MalformedJSON, next_value
from raftkv.pb import rpc_pb2
from raftkv.rpc.codes import Code
from raftkv.scheduler import Flow
from raftkv.state.auth.errors import InvalidAuthToken, UserEmpty
from raftkv.state.auth.identity import Identity
from tests.support.fakes import FakeCall
from tests.unit.api.gateway_support import CORS, FOO, Exchange, Harness, reply, run, watched
from tests.unit.api.support import FakeNode, Served

PADDING = " " * (SHORT_CHARS + 1)


@pytest.fixture
def harness() -> Harness:
    return Harness()


def put_with(values: int) -> str:
    return json.dumps({"unknown": [0] * values, "key": FOO})


def on_flow(harness: Harness, flow: Flow, path: str, body: str) -> Exchange:
    request = Exchange(path, body.encode(), "POST", False, {})
    request.exchange.flow = flow
    harness.gateway.handle(request.exchange, CORS)
    return request


def parsed(text: str) -> Any:
    try:
        return run(next_value(text, 0, 1000))
    except MalformedJSON:
        return "malformed"


# --- requests -----------------------------------------------------------------------------------------------------

_JSON = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats() | st.text(max_size=5),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(max_size=2), inner, max_size=3),
    max_leaves=8,
).map(json.dumps)


@given(_JSON, st.integers(0, 30), st.sampled_from(["", *'{}[],:" 1']), st.integers(0, 1))
def test_long_and_short_texts_parse_alike(text: str, at: int, inserted: str, removed: int) -> None:
    text = text[:at] + inserted + text[at + removed :]
    assert parsed(text + PADDING) == parsed(text)


def test_long_request_is_parsed_in_steps(harness: Harness) -> None:
    harness.request("/v3/kv/put", put_with(10 * VALUES_PER_STEP))
    harness.scheduler.run(8)
    assert not harness.calls
    harness.scheduler.run()
    assert rpc_pb2.PutRequest.FromString(harness.calls[0][1]).key == b"foo"


def test_parsing_stops_when_the_client_disconnects(harness: Harness) -> None:
    harness.request("/v3/kv/put", put_with(10 * VALUES_PER_STEP)).exchange.disconnect()
    harness.scheduler.run(1)
    assert (harness.scheduler.tasks, harness.calls) == ([], [])


def test_connection_parses_one_long_request_at_a_time(harness: Harness) -> None:
    greedy, other = Flow(harness.scheduler), Flow(harness.scheduler)
    for flow in [greedy] * 20 + [other]:
        on_flow(harness, flow, "/v3/kv/put", put_with(2 * VALUES_PER_STEP))
    assert [task.flow for task in harness.scheduler.tasks] == [greedy, other]
    harness.scheduler.run()
    assert len(harness.calls) == 21


def test_too_many_values(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(requests, "MIN_MAX_VALUES", 4096)
    harness = Harness()
    request = harness.request("/v3/kv/put", put_with(4096))
    harness.scheduler.run()
    status, error = request.response()
    assert (status, harness.calls) == (400, [])
    assert "more than 4096 JSON values" in error["message"]


@pytest.mark.parametrize(("text", "values"), [('{"key":"AA"},', 2), ('{"requestPut":{"key":"AA"}},', 3)])
def test_limit_on_values_is_above_the_densest_txn(text: str, values: int) -> None:
    assert len(text) / values > 2 * requests.MESSAGE_BYTES_PER_VALUE


def test_nesting_is_limited(harness: Harness) -> None:
    status, error = harness.request("/v3/kv/put", '{"a":' + "[" * MAX_NESTING + PADDING).response()
    assert status == 400
    assert f"nested {MAX_NESTING} levels" in error["message"]


@pytest.mark.parametrize("levels", [49, 50])
def test_nested_transactions_over_grpc(fake_node: FakeNode, levels: int) -> None:
    fake_node.config.max_txn_ops = 128
    txn = inner = rpc_pb2.TxnRequest()
    for _ in range(levels):
        inner = inner.success.add().request_txn
    inner.success.add().request_put.key = b"k"
    call = FakeCall()
    Served(fake_node, fake_node.kv()).txn(call, txn.SerializeToString())
    assert call.status == ((Code.OK, "") if levels == 49 else TOO_DEEP)


@pytest.mark.parametrize("path", ["/v3/kv/put", "/v3/watch"])
@pytest.mark.parametrize(
    ("token", "text"), [(None, "user name is empty"), ("forged", "invalid auth token"), ("valid", "Expecting value")]
)
def test_credentials_are_checked_before_a_large_body_is_parsed(
    harness: Harness, path: str, token: str | None, text: str
) -> None:
    def check(identity: Identity) -> None:
        if not identity.user:
            raise UserEmpty

    def identify(token: str, found: Any, context: Any, _caller: Any) -> None:
        found(context, Identity("alice", 1) if token == "valid" else InvalidAuthToken())

    harness.auth.enabled, harness.auth.check_authenticated = True, check
    harness.authenticator.identify = identify
    headers: dict[str, Any] = {} if token is None else {"authorization": token}
    assert text in harness.request(path, "x" * (MAX_ANONYMOUS_CHARS + 1), **headers).response()[1]["message"]
    assert "Expecting value" in harness.request(path, "x", **headers).response()[1]["message"]


# --- responses ----------------------------------------------------------------------------------------------------


class BusyFlow(Flow):
    """Has no share left: its work runs only in `take_turn`."""

    def _has_share(self) -> bool:
        return False

    def take_turns(self) -> None:
        while self.take_turn():
            pass


@pytest.mark.parametrize("fails", [False, True])
def test_stream_messages_wait_for_the_flow_and_keep_their_order(harness: Harness, fails: bool) -> None:
    flow = BusyFlow(harness.scheduler)
    request = on_flow(harness, flow, "/v3/watch", "{}")
    call = harness.streams[0].call
    large = rpc_pb2.WatchResponse(watch_id=2)
    for _ in range(100):
        large.events.add().kv.value = bytes(100)
    for message in (watched(1), large.SerializeToString(), watched(3)):
        assert call.send(message)
    if fails:
        call.fail(Code.UNAVAILABLE, "no leader")
    else:
        call.finish()
    assert (request.outlet.parts, request.outlet.ended) == ([], False)
    flow.take_turns()
    lines = request.outlet.lines()
    assert [line["result"]["watch_id"] for line in lines[:3]] == ["1", "2", "3"]
    assert (len(lines[1]["result"]["events"]), len(lines), request.outlet.ended) == (100, 3 + fails, True)


def test_unconverted_messages_cause_backpressure(harness: Harness) -> None:
    flow = BusyFlow(harness.scheduler)
    on_flow(harness, flow, "/v3/watch", "{}")
    [stream] = harness.streams
    large = rpc_pb2.WatchResponse(cancel_reason="x" * gateway_call.MAX_UNCONVERTED_BYTES)
    assert not stream.call.send(large.SerializeToString())
    flow.take_turns()
    assert stream.events[-1] == "writable"
    assert stream.call.send(watched(1))


def test_unary_response_waits_for_the_flow(harness: Harness) -> None:
    flow = BusyFlow(harness.scheduler)
    request = on_flow(harness, flow, "/v3/kv/put", "{}")
    harness.calls[0][0].reply(reply())
    assert not request.responses
    flow.take_turns()
    assert request.response() == (200, {})
