"""The same calls on etcd and on raftkv yield the same spans, except for raftkv's stages."""

from contextlib import suppress

import grpc
import pytest

from raftkv.pb import election_pb2, lock_pb2, rpc_pb2
from tests.e2e.tracing.support import CALLER_SPAN, STAGES, Trace
from tests.support.member_client import Stream
from tests.support.processes import RAFTKV

PUT = rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=b"b", value=b"1", lease=7))
GET = rpc_pb2.RequestOp(request_range=rpc_pb2.RangeRequest(key=b"c"))
DELETE = rpc_pb2.RequestOp(request_delete_range=rpc_pb2.DeleteRangeRequest(key=b"d"))
NESTED = rpc_pb2.RequestOp(request_txn=rpc_pb2.TxnRequest(success=[GET]))
UNARY = {
    "grant": ("Lease", "LeaseGrant", rpc_pb2.LeaseGrantRequest(ID=7, TTL=600)),
    "put": ("KV", "Put", rpc_pb2.PutRequest(key="ключ".encode(), value=b"1")),
    "put with a missing lease": ("KV", "Put", rpc_pb2.PutRequest(key=b"a", lease=8)),
    "get": ("KV", "Range", rpc_pb2.RangeRequest(key=b"a")),
    "list": ("KV", "Range", rpc_pb2.RangeRequest(key=b"a", range_end=b"z", limit=5, revision=2, keys_only=True)),
    "count": ("KV", "Range", rpc_pb2.RangeRequest(key=b"a", range_end=b"\0", count_only=True, serializable=True)),
    "future revision": ("KV", "Range", rpc_pb2.RangeRequest(key=b"a", revision=1000)),
    "delete": ("KV", "DeleteRange", rpc_pb2.DeleteRangeRequest(key=b"x", range_end=b"y")),
    "txn": ("KV", "Txn", rpc_pb2.TxnRequest(compare=[rpc_pb2.Compare(key=b"e")], success=[DELETE, PUT], failure=[GET])),
    "read-only txn": ("KV", "Txn", rpc_pb2.TxnRequest(success=[GET])),
    "nested txn": ("KV", "Txn", rpc_pb2.TxnRequest(success=[NESTED, DELETE])),
    "empty txn": ("KV", "Txn", rpc_pb2.TxnRequest()),
    "compact": ("KV", "Compact", rpc_pb2.CompactionRequest(revision=2, physical=True)),
    "time to live": ("Lease", "LeaseTimeToLive", rpc_pb2.LeaseTimeToLiveRequest(ID=7)),
    "status": ("Maintenance", "Status", rpc_pb2.StatusRequest()),
    "members": ("Cluster", "MemberList", rpc_pb2.MemberListRequest()),
    "role": ("Auth", "RoleAdd", rpc_pb2.AuthRoleAddRequest(name="r")),
    "unlock": ("Lock", "Unlock", lock_pb2.UnlockRequest(key=b"lock/7")),
    "no leader": ("Election", "Leader", election_pb2.LeaderRequest(name=b"election")),
}


def watch(calls, trace):
    with Stream(calls.Watch.Watch, trace.metadata) as stream:
        for create in (
            rpc_pb2.WatchCreateRequest(key=b"a", range_end=b"\0", prev_kv=True, watch_id=5),
            rpc_pb2.WatchCreateRequest(key=b"rejected", start_revision=-1),
            rpc_pb2.WatchCreateRequest(
                key=b"b", range_end=b"c", start_revision=99, progress_notify=True, fragment=True
            ),
        ):
            stream.send(rpc_pb2.WatchRequest(create_request=create))
        stream.send(rpc_pb2.WatchRequest(cancel_request=rpc_pb2.WatchCancelRequest(watch_id=5)))
        stream.wait("all are answered", lambda: len(stream.responses) == 4)


def run_calls(calls):
    traces = {name: Trace() for name in (*UNARY, "stream", "renew", "watch", "revoke")}
    for name, (service, method, request) in UNARY.items():
        with suppress(grpc.RpcError):
            traces[name].call(getattr(getattr(calls, service), method), request)
    list(traces["stream"].call(calls.KV.RangeStream, rpc_pb2.RangeRequest(key=b"a", range_end=b"z")))
    list(traces["renew"].call(calls.Lease.LeaseKeepAlive, iter([rpc_pb2.LeaseKeepAliveRequest(ID=7)] * 2)))
    watch(calls, traces["watch"])
    traces["revoke"].call(calls.Lease.LeaseRevoke, rpc_pb2.LeaseRevokeRequest(ID=7))
    return traces


def outline(spans, member):
    names = {each.raw.span_id.hex(): each.name for each in spans} | {CALLER_SPAN: "the caller"}
    found = []
    for each in spans:
        attributes = each.attributes
        if each.is_call:
            assert attributes.pop("server.port") == member.client_port
        if each.name not in STAGES:
            parent, events = names[each.raw.parent_span_id.hex()], [event.name for event in each.raw.events]
            status = each.raw.status.code, each.raw.status.message
            found.append((each.name, parent, each.raw.kind, sorted(attributes.items()), events, status, each.resource))
    return sorted(found, key=repr)


def test_names_attributes_events_and_parents_are_those_of_etcd(start_member, collector, etcd):
    outlines = []
    for program in (etcd, RAFTKV):
        names = ("--distributed-tracing-service-name=store", "--distributed-tracing-instance-id=one")
        member = start_member(*collector.flags, *names, program=program)
        traces = run_calls(member.client.calls)
        for trace in traces.values():
            collector.wait_for(trace)
        member.terminate()  # etcd may end a watcher's span after that of its stream
        outlines.append({name: outline(collector.of(trace), member) for name, trace in traces.items()})
    assert all(outlines[0].values())
    assert outlines[1] == outlines[0]


VALID = "0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331"
HEADERS = [
    *(f"00-{VALID}-{flags}" for flags in ("00", "01", "02", "03", "04", "09", "1", "0G", "01-more")),
    *(f"{version}-{VALID}-01" for version in ("01", "fe", "ff", "0", "0x")),
    *(f"01-{VALID}-{rest}" for rest in ("00", "09", "01-more", "01more")),
    f"00-{VALID.upper()}-01",
    f"00-{'0' * 32}-b7ad6b7169203331-01",
    f"00-0af7651916cd43dd8448eb211c80319c-{'0' * 16}-01",
    "",
    "-" * 55,
    None,
]


@pytest.mark.parametrize("rate", [0, 1_000_000])
def test_sampling_follows_the_caller_or_else_the_rate_as_in_etcd(start_member, collector, etcd, rate):
    outcomes = []
    for program in (etcd, RAFTKV):
        collector.spans.clear()
        member = start_member(*collector.flags, f"--distributed-tracing-sampling-rate={rate}", program=program)
        for header in HEADERS:
            metadata = () if header is None else (("traceparent", header),)
            member.client.calls.KV.Put(rpc_pb2.PutRequest(key=repr(header).encode()), metadata=metadata)
        collector.catch_up(member)
        puts = [each for each in collector.spans if each.name == "put"]
        outcomes.append({each.attributes["key"]: VALID.startswith(each.raw.trace_id.hex()) for each in puts})
    assert outcomes[1] == outcomes[0]
    assert ("None" in outcomes[0]) == bool(rate)
