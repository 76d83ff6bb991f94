"""The JSON gateway with fake handlers: unary calls (H-20 to H-32, G-25)."""

from __future__ import annotations

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from raftkv.api.gateway import call as gateway_call
from raftkv.api.gateway.call import HTTP_STATUS
from raftkv.api.gateway.paths import BINDINGS
from raftkv.pb import kv_pb2, rpc_pb2
from raftkv.rpc.codes import Code
from tests.unit.api.gateway_support import FOO, Harness, reply


@pytest.fixture
def harness() -> Harness:
    return Harness()


# --- unary --------------------------------------------------------------------------------------------------------


def test_unary_call_gets_exactly_one_response(harness: Harness) -> None:
    """H-26, H-32."""
    request, call = harness.put()
    assert rpc_pb2.PutRequest.FromString(harness.calls[0][1]) == rpc_pb2.PutRequest(key=b"foo")
    assert (call.peer, call.cancelled, call.deadline) == ("peer:1", False, None)
    assert request.responses == []
    call.reply(reply(header=rpc_pb2.ResponseHeader(cluster_id=2**63, revision=2)))
    call.reply(reply())
    call.fail(Code.INTERNAL, "too late")
    assert request.response() == (200, {"header": {"cluster_id": str(2**63), "revision": "2"}})
    counts = harness.stats.methods[b"/etcdserverpb.KV/Put"]
    assert (counts.started, counts.sent, counts.handled[Code.OK]) == (1, 1, 1)


def test_text_after_the_object_is_ignored(harness: Harness) -> None:
    harness.request("/v3/kv/put", f'{{"key":"{FOO}"}} more')
    assert len(harness.calls) == 1


@pytest.mark.parametrize("path", ["/v3/kv/put", "/v3beta/kv/put", "/v3/kv/put?key=x", "//v3/kv//put"])
def test_equivalent_paths(harness: Harness, path: str) -> None:
    """H-23."""
    harness.request(path, "{}")
    assert len(harness.calls) == 1


@pytest.mark.parametrize("code", [code for code in Code if code is not Code.OK])
def test_errors(harness: Harness, code: Code) -> None:
    """H-30."""
    request, call = harness.put()
    call.fail(code, 'a "text"')
    assert request.response() == (HTTP_STATUS[code], {"code": code, "message": 'a "text"'})
    assert ("www-authenticate" in request.responses[0][1]) == (request.responses[0][0] == 401)


def test_every_code_has_its_status() -> None:
    """H-30."""
    by_status: dict[int, set[int]] = {}
    for code, status in HTTP_STATUS.items():
        by_status.setdefault(status, set()).add(code)
    assert by_status == {
        200: {0},
        499: {1},
        500: {2, 13, 15},
        400: {3, 9, 11},
        504: {4},
        404: {5},
        409: {6, 10},
        403: {7},
        401: {16},
        429: {8},
        501: {12},
        503: {14},
    }


def test_a_handler_that_raises(harness: Harness, caplog: pytest.LogCaptureFixture) -> None:
    assert harness.request("/v3/kv/range").response() == (500, {"code": 13, "message": "internal error"})
    assert "request handler raised an exception" in caplog.text
    assert harness.stats.handler_errors == 1


def test_bugs_in_the_conversion_count_as_handler_errors(harness: Harness, monkeypatch: pytest.MonkeyPatch) -> None:
    request, call = harness.put()
    call.reply(b"\xff")  # not a message
    assert (request.response()[0], harness.stats.handler_errors) == (500, 1)
    monkeypatch.setattr("raftkv.api.gateway.requests.next_value", None)
    assert (harness.request("/v3/kv/put", "{}").response()[0], harness.stats.handler_errors) == (500, 2)


def test_disconnect_cancels_the_call(harness: Harness) -> None:
    request, call = harness.put()
    events: list[str] = []
    call.when_closed(lambda: events.append("closed"))
    request.exchange.disconnect()
    assert call.cancelled
    assert events == ["closed"]
    call.reply(reply())
    assert request.responses == []
    assert harness.stats.methods[b"/etcdserverpb.KV/Put"].handled[Code.CANCELLED] == 1
    lazy: list[str] = []
    call.when_closed(lambda: lazy.append("closed"))
    assert lazy == ["closed"]


def test_completed_call_gets_no_close_callback(harness: Harness) -> None:
    request, call = harness.put()
    call.when_closed(lambda: pytest.fail("it has responded"))
    call.reply(reply())
    request.exchange.disconnect()


def test_a_deadline(harness: Harness) -> None:
    request, call = harness.put(grpc_timeout="1500m")
    assert call.deadline == 101.5
    assert harness.loop.delays == [1.5]
    harness.loop.advance(1.5)
    assert call.cancelled
    assert request.response() == (504, {"code": 4, "message": "context deadline exceeded"})


def test_timer_is_cancelled_by_the_response(harness: Harness) -> None:
    _, call = harness.put(grpc_timeout="1S")
    call.reply(reply())
    assert harness.loop.idle


@pytest.mark.parametrize(("timeout", "delays_s"), [("0S", []), ("2500000000n", [2.5])])
def test_gateway_specific_timeout_formats(harness: Harness, timeout: str, delays_s: list[float]) -> None:
    """As in etcd, whose gateway parses the header itself: zero means no deadline, and there may be many digits."""
    _, call = harness.put(grpc_timeout=timeout)
    assert harness.loop.delays == delays_s
    assert (call.deadline is None) == (not delays_s)


def test_large_response_is_encoded_in_steps(harness: Harness, monkeypatch: pytest.MonkeyPatch) -> None:
    """Other work runs in between."""
    monkeypatch.setattr(gateway_call, "STEP_S", 0.0)
    monkeypatch.setitem(BINDINGS, "/v3/kv/put", BINDINGS["/v3/kv/put"]._replace(response=rpc_pb2.RangeResponse))
    request, call = harness.put()
    kvs = [kv_pb2.KeyValue(key=b"%d" % number, value=bytes(100)) for number in range(2000)]
    call.reply(rpc_pb2.RangeResponse(kvs=kvs, count=2000).SerializeToString())
    [task] = harness.scheduler.tasks
    assert harness.scheduler.step(task)
    assert request.responses == []
    monkeypatch.setattr(gateway_call, "STEP_S", 10.0)
    assert not harness.scheduler.step(task)
    status, body = request.response()
    assert (status, body["count"], len(body["kvs"])) == (200, "2000", 2000)


def test_encoding_stops_when_the_client_disconnects(harness: Harness) -> None:
    request, call = harness.put()
    call.reply(reply(prev_kv=kv_pb2.KeyValue(value=bytes(100_000))))
    request.exchange.disconnect()
    assert harness.scheduler.tasks == []


# --- metadata -----------------------------------------------------------------------------------------------------


def test_headers_become_metadata(harness: Harness) -> None:
    """H-29; the first header of a name wins."""
    _, call = harness.put(
        authorization="a token", grpc_metadata_hasleader="true", grpc_metadata_x_bin="/w", other="not this"
    )
    assert call.metadata("authorization") == "a token"
    assert call.metadata("hasleader") == "true"
    assert call.metadata("x-bin") == "\udcff"
    assert call.metadata("other") is None


def test_gateway_calls_are_marked_in_metadata(harness: Harness) -> None:
    """G-25: with or without the header Accept. Certificates never identify a user here."""
    _, call = harness.put()
    assert call.metadata("grpcgateway-accept") == ""
    _, call = harness.put(accept="application/json", grpc_metadata_grpcgateway_accept="x")
    assert call.metadata("grpcgateway-accept") == "application/json"
    assert call.tls_common_name is None


@pytest.mark.parametrize(("verified", "auth"), [(True, True), (True, False), (False, True)])
def test_client_relying_on_its_certificate_gets_an_explanation(harness: Harness, verified: bool, auth: bool) -> None:
    """AU-62: if both are on."""
    harness.node.config.client_tls.client_cert_auth, harness.auth.enabled = verified, auth
    request = harness.request("/v3/kv/put", f'{{"key":"{FOO}"}}')
    if verified and auth:
        [(status, headers, body)] = request.responses
        assert (status, headers["content-type"]) == (400, "text/plain; charset=utf-8")
        assert b"/v3/auth/authenticate" in body
    assert bool(harness.calls) == (not (verified and auth))


def test_invalid_metadata_is_rejected(harness: Harness) -> None:
    """G-24."""
    status, error = harness.request("/v3/kv/put", grpc_metadata_client_api_version="\xff").response()
    assert (status, error["message"]) == (400, "etcdserver: invalid client api version")
    assert harness.request("/v3/kv/put", grpc_metadata_x_bin="?").response()[0] == 400
    harness.request("/v3/kv/put", grpc_metadata_client_api_version="3.\xc3\xa9")
    assert harness.calls[0][0].metadata("client-api-version") == "3.\u00e9"


# --- fuzzing ------------------------------------------------------------------------------------------------------


@settings(deadline=None)
@given(
    path=st.sampled_from(["/v3/kv/put", "/v3/watch", "/v3/maintenance/snapshot", "/v3/kv/range", "/v3/x", "/v3beta/"])
    | st.text(max_size=20).map(lambda text: f"/v3/{text}"),
    body=st.binary(max_size=60) | st.text(alphabet='{}[]":,\\u0e1tf -_request', max_size=60).map(str.encode),
    socket=st.booleans(),
    header=st.sampled_from(
        ["authorization", "grpc_timeout", "grpc_metadata_x_bin", "sec_websocket_protocol", "accept"]
    ),
    value=st.text(alphabet=[chr(code) for code in range(32, 256)], max_size=10),
)
def test_any_request_gets_a_response_or_reaches_a_handler(
    path: str, body: bytes, socket: bool, header: str, value: str
) -> None:
    harness = Harness()
    request = harness.request(path, body, socket=socket, **{header: value})
    if request.outlet.on_text is not None:
        request.outlet.on_text(body.decode("latin-1"))
    harness.loop.run_once()
    taken = harness.calls or harness.streams or request.outlet.on_text
    assert bool(request.responses) != bool(taken)
