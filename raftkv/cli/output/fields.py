"""`-w fields`: one field per line, as etcdctl prints them."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import TYPE_CHECKING, Any, Final

from raftkv.cli.output.gotext import go_bool, quoted
from raftkv.pb import auth_pb2, kv_pb2, rpc_pb2

if TYPE_CHECKING:
    from google.protobuf.message import Message

Lines = Iterator[str]


def lines_of(message: Message, is_hex: bool) -> Lines:
    yield from _header(message.header, is_hex)  # type: ignore[attr-defined]
    yield from _BODIES.get(type(message), _nothing)(message, is_hex)


def _header(header: rpc_pb2.ResponseHeader, is_hex: bool) -> Lines:
    yield f'"ClusterID" : {_id(header.cluster_id, is_hex)}'
    yield f'"MemberID" : {_id(header.member_id, is_hex)}'
    if header.revision > 0:
        yield f'"Revision" : {header.revision}'
    yield f'"RaftTerm" : {header.raft_term}'


def _id(number: int, is_hex: bool) -> str:
    return f"{number:x}" if is_hex else str(number)


def _lease_id(number: int, is_hex: bool) -> str:
    return f"{number:016x}" if is_hex else str(number)


def _kv(kv: kv_pb2.KeyValue, is_hex: bool, prefix: str = "") -> Lines:
    yield f'"{prefix}Key" : {quoted(kv.key)}'
    yield f'"{prefix}CreateRevision" : {kv.create_revision}'
    yield f'"{prefix}ModRevision" : {kv.mod_revision}'
    yield f'"{prefix}Version" : {kv.version}'
    yield f'"{prefix}Value" : {quoted(kv.value)}'
    yield f'"{prefix}Lease" : {_lease_id(kv.lease, is_hex)}'


def _kvs(kvs: Iterable[kv_pb2.KeyValue], is_hex: bool, prefix: str = "") -> Lines:
    for kv in kvs:
        yield from _kv(kv, is_hex, prefix)


def _nothing(_response: Any, _is_hex: bool) -> Lines:
    yield from ()


def _get(response: rpc_pb2.RangeResponse, is_hex: bool) -> Lines:
    yield from _kvs(response.kvs, is_hex)
    yield f'"More" : {go_bool(response.more)}'
    yield f'"Count" : {response.count}'


def _put(response: rpc_pb2.PutResponse, is_hex: bool) -> Lines:
    if response.HasField("prev_kv"):
        yield from _kv(response.prev_kv, is_hex, "Prev")


def _delete(response: rpc_pb2.DeleteRangeResponse, is_hex: bool) -> Lines:
    yield f'"Deleted" : {response.deleted}'
    yield from _kvs(response.prev_kvs, is_hex, "Prev")


def _txn(response: rpc_pb2.TxnResponse, is_hex: bool) -> Lines:
    yield f'"Succeeded" : {go_bool(response.succeeded)}'
    for result in response.responses:
        name = result.WhichOneof("response")
        if name:
            yield from lines_of(getattr(result, name), is_hex)


def _watch(response: rpc_pb2.WatchResponse, is_hex: bool) -> Lines:
    for event in response.events:
        yield f'"Type" : {kv_pb2.Event.EventType.Name(event.type)}'
        if event.HasField("prev_kv"):
            yield from _kv(event.prev_kv, is_hex, "Prev")
        yield from _kv(event.kv, is_hex)


def _grant(response: rpc_pb2.LeaseGrantResponse | rpc_pb2.LeaseKeepAliveResponse, is_hex: bool) -> Lines:
    yield f'"ID" : {_lease_id(response.ID, is_hex)}'
    yield f'"TTL" : {response.TTL}'


def _time_to_live(response: rpc_pb2.LeaseTimeToLiveResponse, is_hex: bool) -> Lines:
    yield f'"ID" : {_lease_id(response.ID, is_hex)}'
    yield f'"TTL" : {response.TTL}'
    yield f'"GrantedTTL" : {response.grantedTTL}'
    for key in response.keys:
        yield f'"Key" : {quoted(key)}'


def _leases(response: rpc_pb2.LeaseLeasesResponse, is_hex: bool) -> Lines:
    for lease in response.leases:
        yield f'"ID" : {_lease_id(lease.ID, is_hex)}'


def _members(response: rpc_pb2.MemberListResponse, is_hex: bool) -> Lines:
    for member in response.members:
        yield f'"ID" : {_id(member.ID, is_hex)}'
        yield f'"Name" : {quoted(member.name)}'
        for url in member.peerURLs:
            yield f'"PeerURL" : {quoted(url)}'
        for url in member.clientURLs:
            yield f'"ClientURL" : {quoted(url)}'
        yield f'"IsLearner" : {go_bool(member.isLearner)}'
        yield ""


def _alarms(response: rpc_pb2.AlarmResponse, is_hex: bool) -> Lines:
    for alarm in response.alarms:
        yield f'"MemberID" : {_id(alarm.memberID, is_hex)}'
        yield f'"AlarmType" : {rpc_pb2.AlarmType.Name(alarm.alarm)}'
        yield ""


def _role(response: rpc_pb2.AuthRoleGetResponse, _is_hex: bool) -> Lines:
    for permission in response.perm:
        yield f'"PermType" :  {auth_pb2.Permission.Type.Name(permission.permType)}'
        yield f'"Key" : {quoted(permission.key)}'
        yield f'"RangeEnd" : {quoted(permission.range_end)}'


def _roles(response: rpc_pb2.AuthRoleListResponse, _is_hex: bool) -> Lines:
    yield '"Roles" :' + "".join(f" {quoted(role)}" for role in response.roles)


def status_lines(endpoint: str, response: rpc_pb2.StatusResponse, is_hex: bool) -> Lines:
    yield from _header(response.header, is_hex)
    yield f'"Version" : {quoted(response.version)}'
    yield f'"StorageVersion" : {quoted(response.storageVersion)}'
    yield f'"DBSize" : {response.dbSize}'
    yield f'"DBSizeInUse" : {response.dbSizeInUse}'
    yield f'"DBSizeQuota" : {response.dbSizeQuota}'
    yield f'"Leader" : {response.leader}'
    yield f'"IsLearner" : {go_bool(response.isLearner)}'
    yield f'"RaftIndex" : {response.raftIndex}'
    yield f'"RaftAppliedIndex" : {response.raftAppliedIndex}'
    yield f'"Errors" : [{" ".join(response.errors)}]'
    yield f'"Endpoint" : {quoted(endpoint)}'
    yield f'"DowngradeTargetVersion" : {quoted(response.downgradeInfo.targetVersion)}'
    yield f'"DowngradeEnabled" : {go_bool(response.downgradeInfo.enabled)}'
    yield ""


def hash_lines(endpoint: str, response: rpc_pb2.HashKVResponse, is_hex: bool) -> Lines:
    yield from _header(response.header, is_hex)
    yield f'"Endpoint" : {quoted(endpoint)}'
    yield f'"Hash" : {response.hash}'
    yield f'"HashRevision" : {response.hash_revision}'
    yield ""


_BODIES: Final[Mapping[type, Callable[[Any, bool], Lines]]] = {
    rpc_pb2.RangeResponse: _get,
    rpc_pb2.PutResponse: _put,
    rpc_pb2.DeleteRangeResponse: _delete,
    rpc_pb2.TxnResponse: _txn,
    rpc_pb2.WatchResponse: _watch,
    rpc_pb2.LeaseGrantResponse: _grant,
    rpc_pb2.LeaseKeepAliveResponse: _grant,
    rpc_pb2.LeaseTimeToLiveResponse: _time_to_live,
    rpc_pb2.LeaseLeasesResponse: _leases,
    rpc_pb2.MemberListResponse: _members,
    rpc_pb2.AlarmResponse: _alarms,
    rpc_pb2.AuthRoleGetResponse: _role,
    rpc_pb2.AuthRoleListResponse: _roles,
}
"""Response type -> the lines after the header. Other responses have only the header."""
