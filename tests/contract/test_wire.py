"""Headers, members, metadata, unknown methods, malformed messages, health (contract sections 1, 5, 9, 12, 15)."""

from collections.abc import Callable
from typing import Any

import grpc
import pytest

from raftkv.api.methods import method_rows
from raftkv.pb import auth_pb2, health_pb2, rpc_pb2
from raftkv.rpc.grpcio.server import server_options
from raftkv.rpc.limits import Limits
from raftkv.rpc.service import MethodKind
from tests.contract import raw_h2
from tests.contract.support import Client, Code, Connected, StartServer, put_op, range_op, rejected, txn_op
from tests.support.patience import EXPIRES_S, PATIENCE_S
from tests.support.processes import Program, Server, free_port
from tests.support.waiting import wait_until

pytestmark = pytest.mark.all_rpc_servers

# --- headers ------------------------------------------------------------------------------------------------


def _first_of_watch(client: Client) -> Any:
    with client.watch() as stream:
        return stream.create(b"k")


def _first_of_keep_alive(client: Client) -> Any:
    with client.keep_alive() as stream:
        stream.send(rpc_pb2.LeaseKeepAliveRequest(ID=1))
        return stream.next()


@pytest.mark.parametrize(
    "call",
    [
        pytest.param(lambda client: client.range(b"k"), id="Range"),
        pytest.param(lambda client: client.range(b"a", b"z", limit=1), id="Range of an interval"),
        pytest.param(lambda client: client.put(b"header"), id="Put"),
        pytest.param(lambda client: client.delete(b"header"), id="DeleteRange"),
        pytest.param(lambda client: client.txn(success=[put_op(b"header")]), id="Txn"),
        pytest.param(lambda client: client.txn(success=[range_op(b"k")]), id="read-only Txn"),
        pytest.param(lambda client: client.txn(success=[txn_op()]), id="nested Txn"),
        pytest.param(lambda client: client.compact(client.put(b"header").header.revision), id="Compact"),
        pytest.param(lambda client: client.grant(60, 4), id="LeaseGrant"),
        pytest.param(lambda client: client.revoke(client.grant(60).ID), id="LeaseRevoke"),
        pytest.param(lambda client: client.time_to_live(4), id="LeaseTimeToLive"),
        pytest.param(
            lambda client: client.calls.Lease.LeaseLeases(rpc_pb2.LeaseLeasesRequest(), timeout=PATIENCE_S),
            id="LeaseLeases",
        ),
        pytest.param(lambda client: client.status(), id="MT-01: Status"),
        pytest.param(lambda client: client.alarm(), id="Alarm"),
        pytest.param(lambda client: client.hash_kv(), id="HashKV"),
        pytest.param(_first_of_watch, id="Watch"),
        pytest.param(_first_of_keep_alive, id="LeaseKeepAlive"),
    ],
)
def test_every_response_has_a_complete_header(client: Client, call: Callable[[Client], Any]) -> None:
    """G-10, G-11, G-12, WS-04."""
    status = client.status()
    header = call(client).header
    assert (header.cluster_id, header.member_id, header.raft_term) == (
        status.header.cluster_id,
        status.header.member_id,
        status.raftTerm,
    )
    assert 0 not in (header.cluster_id, header.member_id, header.raft_term)
    assert header.revision == client.revision()
    if 4 in client.leases():
        client.revoke(4)


@pytest.mark.parametrize("linearizable", [False, True])
def test_member_list(client: Client, shared_server: Server, linearizable: bool) -> None:
    """G-15, CL-01, CL-02, CL-10."""
    response = client.members(linearizable)
    status = client.status()
    assert response.header == rpc_pb2.ResponseHeader(
        cluster_id=status.header.cluster_id, member_id=status.header.member_id, raft_term=status.raftTerm
    )
    (member,) = response.members
    assert (member.ID, member.name, member.isLearner) == (status.header.member_id, "default", False)
    assert list(member.peerURLs) == [shared_server.peer_url]
    assert list(member.clientURLs) == [f"http://{shared_server.endpoint}"]


# --- metadata -----------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "metadata",
    [
        pytest.param((("hasleader", "true"),), id="G-20: there is a leader"),
        pytest.param((("client-api-version", "3.6"),), id="G-24: version"),
        pytest.param(
            (("authorization", "Bearer x"),),
            id="G-23: a token that is not needed",
            marks=pytest.mark.beyond_etcd("3.5.1 checks tokens while authentication is off"),
        ),
        pytest.param((("x-anything", "at all"), ("any-bin", b"\x00\xff")), id="others"),
    ],
)
def test_metadata_that_changes_nothing(client: Client, prefix: bytes, metadata: Any) -> None:
    put = rpc_pb2.PutRequest(key=prefix, value=b"v")
    revision = client.calls.KV.Put(put, timeout=PATIENCE_S, metadata=metadata).header.revision
    response = client.calls.KV.Range(rpc_pb2.RangeRequest(key=prefix), timeout=PATIENCE_S, metadata=metadata)
    assert response.kvs[0].mod_revision == revision
    with client.watch(metadata) as stream:
        stream.create(prefix, start_revision=revision)
        assert len(stream.events(1)) == 1


# --- what is not served -------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("path", "text"),
    [
        ("/etcdserverpb.KV/Nope", "unknown method Nope for service etcdserverpb.KV"),
        ("/etcdserverpb.Watch/nope", "unknown method nope for service etcdserverpb.Watch"),
        ("/nope.Nope/Range", "unknown service nope.Nope"),
        ("/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo", None),
    ],
)
def test_unknown_method_is_unimplemented(client: Client, path: str, text: str | None) -> None:
    """ER-05, G-01."""
    text = text or f"unknown service {path.split('/')[1]}"
    with rejected((Code.UNIMPLEMENTED, text)):
        client.raw(path)


# --- messages -----------------------------------------------------------------------------------------------

_UNARY = [name for name, row in method_rows(128).items() if row.kind is MethodKind.UNARY]
_MALFORMED = (b"\x0a\xff", b"\x08", b"\xff" * 20, b"\x07")
"""A length beyond the end, an unterminated varint, an overlong tag, and field number 0."""


@pytest.mark.parametrize("method", _UNARY)
def test_malformed_request_is_rejected(client: Client, subject_program: Program, method: str) -> None:
    """WS-02: by the protobuf layer, so that nothing is proposed."""
    if subject_program.kind == "etcd" and not method.startswith("etcdserverpb."):
        pytest.skip("calibrated on etcd's core services only")
    index = client.status().raftIndex
    for message in _MALFORMED:
        with pytest.raises(grpc.RpcError) as raised:
            client.raw(f"/{method}", message)
        error: Any = raised.value
        assert error.code() is Code.INTERNAL
        assert error.details().startswith("grpc: ")
    assert client.status().raftIndex == index


@pytest.mark.parametrize(
    "method",
    [
        "etcdserverpb.Watch/Watch",
        "etcdserverpb.Lease/LeaseKeepAlive",
        pytest.param("etcdserverpb.KV/RangeStream", marks=pytest.mark.beyond_etcd("new in 3.7")),
        "v3electionpb.Election/Observe",
        "grpc.health.v1.Health/Watch",
    ],
)
def test_malformed_message_fails_only_its_stream(client: Client, prefix: bytes, method: str) -> None:
    call = client.channel.stream_stream(f"/{method}")
    with client.watch() as other:
        other.create(prefix)
        with pytest.raises(grpc.RpcError) as raised:
            list(call(iter([b"\x0a\xff"]), timeout=PATIENCE_S))
        error: Any = raised.value
        assert error.code() in (Code.INTERNAL, Code.UNKNOWN)
        client.put(prefix)
        assert len(other.events(1)) == 1


def test_unknown_fields_are_ignored(client: Client, prefix: bytes) -> None:
    """WS-02: also when the request is applied."""
    unknown = b"\xba\x06\x03xyz" + b"\xc0\x06\x2a"  # fields 103 (bytes) and 104 (varint)
    put = rpc_pb2.PutRequest(key=prefix, value=b"v").SerializeToString()
    client.raw("/etcdserverpb.KV/Put", unknown + put + unknown)
    response = rpc_pb2.RangeResponse.FromString(
        client.raw("/etcdserverpb.KV/Range", rpc_pb2.RangeRequest(key=prefix).SerializeToString() + unknown)
    )
    assert [kv.value for kv in response.kvs] == [b"v"]


def test_fields_in_any_order_and_twice(client: Client, prefix: bytes) -> None:
    """WS-05: if a scalar field is repeated, the last value wins."""
    first = rpc_pb2.PutRequest(value=b"1", key=b"wrong").SerializeToString()
    client.raw("/etcdserverpb.KV/Put", first + rpc_pb2.PutRequest(key=prefix, value=b"2").SerializeToString())
    assert client.only(prefix).value == b"2"
    assert client.range(b"wrong").count == 0


@pytest.mark.beyond_etcd("KV-21: etcd treats it as an open end")
def test_an_empty_range_end_is_no_range_end(client: Client, prefix: bytes) -> None:
    """KV-21: encoded with length zero."""
    client.put(prefix)
    client.put(prefix + b"x")
    request = rpc_pb2.RangeRequest(key=prefix).SerializeToString() + b"\x12\x00"
    response = rpc_pb2.RangeResponse.FromString(client.raw("/etcdserverpb.KV/Range", request))
    assert response.count == 1
    deleted = rpc_pb2.DeleteRangeResponse.FromString(client.raw("/etcdserverpb.KV/DeleteRange", request))
    assert deleted.deleted == 1


# --- health -------------------------------------------------------------------------------------------------

_Health = health_pb2.HealthCheckResponse


def _check(client: Client, service: str) -> int:
    request = health_pb2.HealthCheckRequest(service=service).SerializeToString()
    return _Health.FromString(client.raw("/grpc.health.v1.Health/Check", request)).status


def test_health(client: Client) -> None:
    """G-02."""
    assert _check(client, "") == _Health.SERVING
    with rejected((Code.NOT_FOUND, "unknown service")):
        _check(client, "etcdserverpb.KV")


@pytest.mark.beyond_etcd("3.5.1 has no such method")
def test_health_list(client: Client) -> None:
    """G-02."""
    listed = health_pb2.HealthListResponse.FromString(client.raw("/grpc.health.v1.Health/List"))
    assert {name: health.status for name, health in listed.statuses.items()} == {"": _Health.SERVING}


@pytest.mark.parametrize(
    ("service", "status"),
    [("", _Health.SERVING), ("no.Such", _Health.SERVICE_UNKNOWN)],
    ids=["all", "unknown"],
)
def test_health_watch(client: Client, service: str, status: int) -> None:
    """G-02."""
    call = client.channel.unary_stream("/grpc.health.v1.Health/Watch")
    stream = call(health_pb2.HealthCheckRequest(service=service).SerializeToString(), timeout=PATIENCE_S)
    assert _Health.FromString(next(stream)).status == status
    stream.cancel()


@pytest.mark.beyond_etcd("3.5.1 has no such flag")
def test_max_concurrent_streams(start_server: StartServer, connected: Connected) -> None:
    """LIM-07: the next call waits until a stream closes."""
    client = connected(start_server("--max-concurrent-streams=2"))
    with client.watch() as one, client.watch() as other:
        one.create(b"k")
        other.create(b"k")
        with pytest.raises(grpc.RpcError) as raised:
            client.calls.KV.Range(rpc_pb2.RangeRequest(key=b"k"), timeout=EXPIRES_S)
        assert raised.value.code() is Code.DEADLINE_EXCEEDED
    assert client.range(b"k").count == 0


def test_cancelling_writes_that_wait_for_a_leader(start_server: StartServer, connected: Connected) -> None:
    """G-53, G-51: the member keeps serving."""
    client = connected(start_server("--heartbeat-interval=20", "--election-timeout=200"))
    second = rpc_pb2.MemberAddRequest(peerURLs=[f"http://127.0.0.1:{free_port()}"])
    client.calls.Cluster.MemberAdd(second, timeout=PATIENCE_S)
    waiting = [client.calls.KV.Put.future(rpc_pb2.PutRequest(key=b"%d" % number)) for number in range(20)]
    with pytest.raises(grpc.FutureTimeoutError):
        waiting[0].result(timeout=EXPIRES_S)
    for each in waiting:
        assert each.cancel()
    wait_until("it steps down", lambda: client.status().leader == 0)
    assert client.range(b"0", b":", serializable=True).count == 0


@pytest.mark.beyond_etcd("CL-52: etcd lets a change wait for as long as its client")
@pytest.mark.slow
def test_member_change_times_out_without_a_leader(start_server: StartServer, connected: Connected) -> None:
    """CL-52, G-50, G-51: after the request timeout, like every other request that finds no leader."""
    client = connected(start_server("--heartbeat-interval=20", "--election-timeout=200"))
    second = rpc_pb2.MemberAddRequest(peerURLs=[f"http://127.0.0.1:{free_port()}"])
    response = client.calls.Cluster.MemberAdd(second, timeout=PATIENCE_S)
    wait_until("it steps down", lambda: client.status().leader == 0)
    update = rpc_pb2.MemberUpdateRequest(ID=response.member.ID, peerURLs=["http://127.0.0.1:1"])
    with rejected((Code.DEADLINE_EXCEEDED, "context deadline exceeded")):  # the member's text; grpcio's own differs
        client.calls.Cluster.MemberUpdate(update, timeout=3 * PATIENCE_S)


def test_ids_are_unsigned_and_leases_signed(client: Client, prefix: bytes) -> None:
    """PY-06, L-01, G-18: also where both have their highest bit set."""
    header = client.status().header
    assert header.member_id > 0
    assert header.cluster_id > 0
    high = (1 << 63) + 5
    client.alarm(rpc_pb2.AlarmRequest.ACTIVATE, high, rpc_pb2.CORRUPT)
    try:
        assert (high, rpc_pb2.CORRUPT) in client.alarms()
        assert f"memberID:{high} alarm:CORRUPT" in client.status().errors
    finally:
        client.alarm(rpc_pb2.AlarmRequest.DEACTIVATE, high, rpc_pb2.CORRUPT)
    for lease in (-1, -(1 << 63), (1 << 63) - 1):
        assert lease == client.grant(60, lease).ID
        client.put(prefix, lease=lease)
        assert (client.only(prefix).lease, client.time_to_live(lease).ID) == (lease, lease)
        client.revoke(lease)
    assert client.range(prefix).count == 0


def test_the_numbers_of_enums(client: Client) -> None:
    """WS-01: the wire values are etcd's."""
    own = client.status().header.member_id
    client.raw("/etcdserverpb.Maintenance/Alarm", _varints(1, 1) + _varints(2, own) + _varints(3, 1))
    assert client.alarms() == [(own, rpc_pb2.NOSPACE)]
    client.raw("/etcdserverpb.Maintenance/Alarm", _varints(1, 2) + _varints(2, own) + _varints(3, 1))
    assert client.alarms() == []
    names = (auth_pb2.Permission.READ, auth_pb2.Permission.WRITE, auth_pb2.Permission.READWRITE)
    assert names == (0, 1, 2)
    actions = rpc_pb2.DowngradeRequest
    assert (actions.VALIDATE, actions.ENABLE, actions.CANCEL) == (0, 1, 2)
    assert (rpc_pb2.NONE, rpc_pb2.NOSPACE, rpc_pb2.CORRUPT) == (0, 1, 2)


def _varints(field: int, value: int) -> bytes:
    """One field of a message, as bytes."""
    encoded = bytearray([field << 3])
    while value > 0x7F:
        encoded.append(value & 0x7F | 0x80)
        value >>= 7
    encoded.append(value)
    return bytes(encoded)


def test_a_rejection_is_a_code_and_a_text(shared_server: Server) -> None:
    """PY-02: read without a client library, the text percent-encoded where it must be."""
    code, text = raw_h2.call(shared_server.endpoint, "/etcdserverpb.KV/Range", b"", [])
    assert (code, text) == (Code.INVALID_ARGUMENT.value[0], "etcdserver: key is not provided")


def test_options_of_the_reference_server() -> None:
    """PY-01, G-40, G-41, LIM-03, LIM-04: grpcio's own defaults would disconnect a kube-apiserver."""
    options = dict(server_options(Limits()))
    assert options["grpc.max_receive_message_length"] == 2 << 20
    assert options["grpc.max_send_message_length"] == -1
    assert options["grpc.http2.min_recv_ping_interval_without_data_ms"] == 5000
    assert options["grpc.http2.max_ping_strikes"] == 2
    assert (options["grpc.keepalive_time_ms"], options["grpc.keepalive_timeout_ms"]) == (7_200_000, 20_000)
    assert options["grpc.so_reuseport"] == 0
    for off in (Limits(keepalive_interval_s=0.0), Limits(keepalive_timeout_s=0.0)):
        assert dict(server_options(off))["grpc.keepalive_time_ms"] == 2**31 - 1
