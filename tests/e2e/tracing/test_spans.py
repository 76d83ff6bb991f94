"""What the spans of one member hold, and what they never do."""

import json
from urllib.request import Request, urlopen

import grpc
import pytest

from bench.harness.ports import free_port
from raftkv.api.tracing.calls import MAX_WATCHERS
from raftkv.api.tracing.operations import MAX_KEY_BYTES
from raftkv.pb import lock_pb2, rpc_pb2
from raftkv.system.launcher.ports import HOST
from tests.e2e.tracing.support import CALLER_SPAN, Trace
from tests.support.member_client import Stream, WatchStream
from tests.support.patience import PATIENCE_S
from tests.support.waiting import wait_until

WRITE = {"etcdserverpb.KV/Put", "put", "queue", "wal_fsync", "quorum", "apply"}
PUT = rpc_pb2.PutRequest(key=b"k", value=b"v")


@pytest.mark.parametrize("flags", ["", "--audit-log=audit.log", "--rpc-server=grpcio", "--metrics=extensive"])
def test_a_put_continues_the_trace_and_has_its_stages(start_member, collector, flags):
    pages = f"--listen-client-http-urls=http://{HOST}:{free_port()}"
    member, trace = start_member(*collector.flags, pages, *flags.split()), Trace()
    trace.call(member.client.calls.KV.Put, PUT, metadata=[("tracestate", "vendor=7")])
    spans = collector.wait_for(trace)
    assert spans.keys() == WRITE
    assert spans["etcdserverpb.KV/Put"].raw.parent_span_id.hex() == CALLER_SPAN
    assert {each.raw.trace_state for each in spans.values()} == {"vendor=7"}
    for name in ("queue", "wal_fsync", "quorum", "apply"):
        assert spans[name].raw.parent_span_id == spans["put"].raw.span_id
        assert spans[name].attributes == {}


def test_only_a_linearizable_read_waits_for_read_index(member, collector):
    for is_serializable in (False, True):
        trace = Trace()
        trace.call(member.client.calls.KV.Range, rpc_pb2.RangeRequest(key=b"k", serializable=is_serializable))
        assert ("read_index" in collector.wait_for(trace)) != is_serializable


def test_a_rejected_write_has_no_stages(member, collector):
    trace = Trace()
    with pytest.raises(grpc.RpcError):
        trace.call(member.client.calls.KV.Put, rpc_pb2.PutRequest())
    spans = collector.wait_for(trace)
    assert spans.keys() == {"etcdserverpb.KV/Put", "put"}
    assert spans["etcdserverpb.KV/Put"].attributes["rpc.response.status_code"] == "INVALID_ARGUMENT"


def test_a_malformed_request_gets_the_usual_error(member, collector):
    trace = Trace()
    with pytest.raises(grpc.RpcError, match="error unmarshalling request"):
        trace.call(member.client.channel.unary_unary("/etcdserverpb.KV/Put"), b"\xff")
    assert collector.wait_for(trace).keys() == {"etcdserverpb.KV/Put"}


def test_the_rate_is_per_million_calls(start_member, collector):
    member = start_member(*collector.flags, "--distributed-tracing-sampling-rate=250000")
    for _ in range(800):
        member.client.status()
    collector.catch_up(member)
    assert 110 < sum(each.name.endswith("/Status") for each in collector.spans) < 290  # seven standard deviations


def test_no_span_has_a_value_a_password_or_a_token(start_member, collector):
    member = start_member(*collector.flags, "--distributed-tracing-sampling-rate=1000000", "--bcrypt-cost=4")
    calls = member.client.calls
    calls.Auth.UserAdd(rpc_pb2.AuthUserAddRequest(name="root", password="SECRET password"))
    calls.Auth.UserGrantRole(rpc_pb2.AuthUserGrantRoleRequest(user="root", role="root"))
    calls.Auth.AuthEnable(rpc_pb2.AuthEnableRequest())
    token = calls.Auth.Authenticate(rpc_pb2.AuthenticateRequest(name="root", password="SECRET password")).token
    login, put = (("token", token), ("baggage", "a=SECRET")), rpc_pb2.PutRequest(key=b"k", value=b"SECRET value")
    with WatchStream(member.client, b"k", metadata=login).wait_created() as watch:
        calls.KV.Put(put, metadata=login)
        watch.events_until(2)
    wait_until("the watcher is exported", lambda: "watch" in {each.name for each in collector.spans})
    compare = rpc_pb2.Compare(key=b"k", target=rpc_pb2.Compare.VALUE, value=b"SECRET compared")
    calls.KV.Txn(rpc_pb2.TxnRequest(compare=[compare], success=[rpc_pb2.RequestOp(request_put=put)]), metadata=login)
    calls.KV.Range(rpc_pb2.RangeRequest(key=b"k"), metadata=login)
    with pytest.raises(grpc.RpcError):
        calls.Auth.Authenticate(rpc_pb2.AuthenticateRequest(name="root", password="SECRET but wrong"))
    with pytest.raises(grpc.RpcError):
        calls.KV.Put(put, metadata=[("token", "SECRET.1")])
    collector.catch_up(member, login)
    names = {each.name for each in collector.spans}
    assert names >= {"etcdserverpb.Auth/Authenticate", "watch", "txn", "range", "read_index", *WRITE}
    exported = b"".join(each.raw.SerializeToString() for each in collector.spans)
    assert b"SECRET" not in exported
    assert token.encode() not in exported


def test_any_key_and_any_tracestate_can_be_exported(member, collector):
    for state in ("no equals sign", "a=" + "b" * 5000):
        trace = Trace()
        put = rpc_pb2.PutRequest(key=b"\xff\x00" + b"k" * 2 * MAX_KEY_BYTES)
        trace.call(member.client.calls.KV.Put, put, metadata=[("tracestate", state)])
        span = collector.wait_for(trace)["put"]
        assert span.attributes == {"key": "\\xff\x00" + "k" * (MAX_KEY_BYTES - 2)}
        assert span.raw.trace_state == ""


def test_a_lease_grant_names_the_id_that_the_member_chose(member, collector):
    trace = Trace()
    lease = trace.call(member.client.calls.Lease.LeaseGrant, rpc_pb2.LeaseGrantRequest(TTL=60)).ID
    assert collector.wait_for(trace)["lease_grant"].attributes == {"id": lease, "ttl": 60}


def test_a_cancelled_wait_for_a_lock_ends_its_span_and_still_gives_up_its_place(member, collector):
    client, trace = member.client, Trace()
    client.calls.Lock.Lock(lock_pb2.LockRequest(name=b"lock", lease=client.grant(600)))
    waiting = client.calls.Lock.Lock.future(
        lock_pb2.LockRequest(name=b"lock", lease=client.grant(600)), metadata=trace.metadata
    )
    wait_until("it waits", lambda: client.range(b"lock/", b"lock0").count == 2)
    waiting.cancel()
    spans = collector.wait_for(trace)
    assert spans["v3lockpb.Lock/Lock"].attributes["rpc.response.status_code"] == "CANCELLED"
    assert spans["txn"].raw.parent_span_id == spans["v3lockpb.Lock/Lock"].raw.span_id
    wait_until("its key is deleted", lambda: client.range(b"lock/", b"lock0").count == 1)


def test_a_stream_has_spans_for_a_bounded_number_of_watchers(member, collector):
    trace, count = Trace(), MAX_WATCHERS + 50
    with Stream(member.client.calls.Watch.Watch, trace.metadata) as stream:
        for number in range(count):
            stream.send(rpc_pb2.WatchRequest(create_request=rpc_pb2.WatchCreateRequest(key=b"%d" % number)))
        stream.send(rpc_pb2.WatchRequest(cancel_request=rpc_pb2.WatchCancelRequest(watch_id=7)))
        [cancelled] = wait_until("the cancelled watcher is exported", lambda: collector.of(trace))
        assert cancelled.attributes["key"] == "7"
    collector.wait_for(trace)
    assert sum(each.name == "watch" for each in collector.of(trace)) == MAX_WATCHERS


def test_the_gateway_continues_a_trace(member, collector):
    trace = Trace()
    headers = {"Grpc-Metadata-Traceparent": trace.metadata[0][1]}
    request = Request(f"{member.client_url}/v3/kv/put", json.dumps({"key": "aw=="}).encode(), headers)
    urlopen(request, timeout=PATIENCE_S).close()
    assert collector.wait_for(trace).keys() == WRITE
