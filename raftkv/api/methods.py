"""Every gRPC method, one row each: the checks that a call must pass before its handler runs.

`admission` turns the rows into handlers when the member starts. Checks that depend on keys, leases or users are not
here: a read's handler runs them, and for a write they run at apply time.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from enum import Enum
from typing import Any, NamedTuple, TypeAlias

from google.protobuf.message import Message

from raftkv.api.concurrency.election import check_leader_key
from raftkv.api.concurrency.lock import check_unlock
from raftkv.api.errors import Status
from raftkv.api.grpc.cluster import check_peer_urls
from raftkv.api.grpc.quota import check_quota_prefix, check_quota_set
from raftkv.api.grpc.range_stream import check_range_stream
from raftkv.api.txn_check import check_delete_range, check_put, check_range, check_txn
from raftkv.config.model import Config
from raftkv.pb import (
    backup_pb2,
    election_pb2,
    health_pb2,
    history_pb2,
    inspect_pb2,
    lock_pb2,
    quota_pb2,
    reflection_pb2,
    rpc_pb2,
)
from raftkv.rpc.service import MethodKind

Check: TypeAlias = Callable[[Any], Status | None]
"""Returns the error for a request that is invalid for every caller, or None for a valid one."""


class Access(Enum):
    """What a caller needs while authentication is enabled."""

    NONE = "none"
    """The caller is not identified: for logging in, and for probes, which have no token."""
    IDENTITY = "identity"
    """An invalid token is rejected, but a call without one proceeds. If the method needs more, it is checked later."""
    NAME = "name"
    """A token or a certificate. As in etcd, the name in the certificate need not be a user's: probes use such ones."""
    USER = "user"
    ROOT = "root"


class OnLearner(Enum):
    """What a learner does with a call."""

    REJECTED = "rejected"
    SERVED = "served"
    IF_SERIALIZABLE = "if serializable"
    """A linearizable read would need the leader."""


class OnStall(Enum):
    """What a member that applies no entries does with a call."""

    SERVED = "served"
    REJECTED = "rejected"
    """It would wait for changes that this member cannot apply, or for its disk."""
    IF_ONLY_MEMBER = "if only member"
    """Lease renewals need no disk. If no other member can serve them, rejecting them would only expire leases."""


class MethodRow(NamedTuple):
    kind: MethodKind
    request: type[Message]
    is_write: bool
    """It may change something, so the audit log records it."""
    access: Access = Access.IDENTITY
    check: Check | None = None
    """Validates the request. As in etcd, a validation error takes precedence over a permission error."""
    handler_checks: bool = False
    """The handler calls `check` itself, because it counts the request or checks the quota first."""
    on_learner: OnLearner = OnLearner.REJECTED
    wants_leader: bool = True
    """A call with `hasleader: true` in its metadata is rejected while no leader is known."""
    on_stall: OnStall = OnStall.SERVED
    is_charged: bool = True
    """Each request counts against the caller's rate limit."""
    is_probe: bool = False
    """It is served even while the member takes no clients."""
    is_endless: bool = False
    """A stream that stays open until one side ends it: see `open_streams`."""


def served_rows(config: Config) -> Mapping[str, MethodRow]:
    """The methods that a member with these settings serves."""
    rows = method_rows(config.max_txn_ops).items()
    return {name: row for name, row in rows if config.enable_grpc_reflection or not name.startswith("grpc.reflection.")}


def method_rows(max_txn_ops: int) -> Mapping[str, MethodRow]:
    """By name, as in `etcdserverpb.KV/Range`."""

    def check_sized_txn(request: rpc_pb2.TxnRequest) -> Status | None:
        return check_txn(request, max_txn_ops)

    def inspect_row(request: type[Message], access: Access = Access.ROOT) -> MethodRow:
        """Also served by a partitioned member or a learner."""
        return MethodRow(unary, request, read, access, on_learner=OnLearner.SERVED, wants_leader=False)

    def export_row(request: type[Message]) -> MethodRow:
        return MethodRow(server_stream, request, read, root, on_learner=OnLearner.SERVED, on_stall=OnStall.REJECTED)

    def health_row(kind: MethodKind, request: type[Message]) -> MethodRow:
        return MethodRow(kind, request, read, none, is_charged=False, is_probe=True, is_endless=kind is not unary)

    unary, server_stream, bidi = MethodKind.UNARY, MethodKind.SERVER_STREAM, MethodKind.BIDI
    read, write = False, True
    none, name, user, root = Access.NONE, Access.NAME, Access.USER, Access.ROOT
    reflection_row = MethodRow(bidi, reflection_pb2.ServerReflectionRequest, read, wants_leader=False, is_endless=True)
    return {
        "etcdserverpb.KV/Range": MethodRow(
            unary,
            rpc_pb2.RangeRequest,
            read,
            check=check_range,
            handler_checks=True,
            on_learner=OnLearner.IF_SERIALIZABLE,
        ),
        "etcdserverpb.KV/RangeStream": MethodRow(
            server_stream, rpc_pb2.RangeRequest, read, check=check_range_stream, handler_checks=True
        ),
        "etcdserverpb.KV/Put": MethodRow(unary, rpc_pb2.PutRequest, write, check=check_put, handler_checks=True),
        "etcdserverpb.KV/DeleteRange": MethodRow(unary, rpc_pb2.DeleteRangeRequest, write, check=check_delete_range),
        "etcdserverpb.KV/Txn": MethodRow(unary, rpc_pb2.TxnRequest, write, check=check_sized_txn, handler_checks=True),
        "etcdserverpb.KV/Compact": MethodRow(unary, rpc_pb2.CompactionRequest, write, root),
        # It charges each new watcher itself, and delays those over the limit.
        "etcdserverpb.Watch/Watch": MethodRow(
            bidi, rpc_pb2.WatchRequest, read, on_stall=OnStall.REJECTED, is_charged=False, is_endless=True
        ),
        "etcdserverpb.Lease/LeaseGrant": MethodRow(unary, rpc_pb2.LeaseGrantRequest, write, name),
        "etcdserverpb.Lease/LeaseRevoke": MethodRow(unary, rpc_pb2.LeaseRevokeRequest, write),
        "etcdserverpb.Lease/LeaseKeepAlive": MethodRow(
            bidi,
            rpc_pb2.LeaseKeepAliveRequest,
            read,
            on_stall=OnStall.IF_ONLY_MEMBER,
            is_charged=False,
            is_endless=True,
        ),
        "etcdserverpb.Lease/LeaseTimeToLive": MethodRow(unary, rpc_pb2.LeaseTimeToLiveRequest, read, name),
        "etcdserverpb.Lease/LeaseLeases": MethodRow(unary, rpc_pb2.LeaseLeasesRequest, read),
        "etcdserverpb.Cluster/MemberList": MethodRow(unary, rpc_pb2.MemberListRequest, read),
        "etcdserverpb.Cluster/MemberAdd": MethodRow(unary, rpc_pb2.MemberAddRequest, write, root, check_peer_urls),
        "etcdserverpb.Cluster/MemberRemove": MethodRow(unary, rpc_pb2.MemberRemoveRequest, write, root),
        "etcdserverpb.Cluster/MemberUpdate": MethodRow(
            unary, rpc_pb2.MemberUpdateRequest, write, root, check_peer_urls
        ),
        "etcdserverpb.Cluster/MemberPromote": MethodRow(unary, rpc_pb2.MemberPromoteRequest, write, root),
        "etcdserverpb.Maintenance/Status": MethodRow(
            unary, rpc_pb2.StatusRequest, read, name, on_learner=OnLearner.SERVED
        ),
        "etcdserverpb.Maintenance/Alarm": MethodRow(unary, rpc_pb2.AlarmRequest, write),
        "etcdserverpb.Maintenance/Defragment": MethodRow(unary, rpc_pb2.DefragmentRequest, write, root),
        "etcdserverpb.Maintenance/Hash": MethodRow(unary, rpc_pb2.HashRequest, read, root),
        "etcdserverpb.Maintenance/HashKV": MethodRow(unary, rpc_pb2.HashKVRequest, read, root),
        "etcdserverpb.Maintenance/Snapshot": export_row(rpc_pb2.SnapshotRequest),
        "etcdserverpb.Maintenance/MoveLeader": MethodRow(unary, rpc_pb2.MoveLeaderRequest, write, root),
        "etcdserverpb.Maintenance/Downgrade": MethodRow(unary, rpc_pb2.DowngradeRequest, write, root),
        "etcdserverpb.Auth/Authenticate": MethodRow(unary, rpc_pb2.AuthenticateRequest, read, none),
        "etcdserverpb.Auth/AuthEnable": MethodRow(unary, rpc_pb2.AuthEnableRequest, write),
        "etcdserverpb.Auth/AuthDisable": MethodRow(unary, rpc_pb2.AuthDisableRequest, write),
        "etcdserverpb.Auth/AuthStatus": MethodRow(unary, rpc_pb2.AuthStatusRequest, read),
        # Checked before proposing: see UserChangePassword.
        "etcdserverpb.Auth/UserAdd": MethodRow(unary, rpc_pb2.AuthUserAddRequest, write, root),
        "etcdserverpb.Auth/UserGet": MethodRow(unary, rpc_pb2.AuthUserGetRequest, read),
        "etcdserverpb.Auth/UserList": MethodRow(unary, rpc_pb2.AuthUserListRequest, read),
        "etcdserverpb.Auth/UserDelete": MethodRow(unary, rpc_pb2.AuthUserDeleteRequest, write),
        # Checked before proposing: hashing a password costs too much to do it for every caller.
        "etcdserverpb.Auth/UserChangePassword": MethodRow(unary, rpc_pb2.AuthUserChangePasswordRequest, write, root),
        "etcdserverpb.Auth/UserGrantRole": MethodRow(unary, rpc_pb2.AuthUserGrantRoleRequest, write),
        "etcdserverpb.Auth/UserRevokeRole": MethodRow(unary, rpc_pb2.AuthUserRevokeRoleRequest, write),
        "etcdserverpb.Auth/RoleAdd": MethodRow(unary, rpc_pb2.AuthRoleAddRequest, write),
        "etcdserverpb.Auth/RoleGet": MethodRow(unary, rpc_pb2.AuthRoleGetRequest, read),
        "etcdserverpb.Auth/RoleList": MethodRow(unary, rpc_pb2.AuthRoleListRequest, read),
        "etcdserverpb.Auth/RoleDelete": MethodRow(unary, rpc_pb2.AuthRoleDeleteRequest, write),
        "etcdserverpb.Auth/RoleGrantPermission": MethodRow(unary, rpc_pb2.AuthRoleGrantPermissionRequest, write),
        "etcdserverpb.Auth/RoleRevokePermission": MethodRow(unary, rpc_pb2.AuthRoleRevokePermissionRequest, write),
        "v3lockpb.Lock/Lock": MethodRow(unary, lock_pb2.LockRequest, write, on_stall=OnStall.REJECTED),
        "v3lockpb.Lock/Unlock": MethodRow(unary, lock_pb2.UnlockRequest, write, check=check_unlock),
        "v3electionpb.Election/Campaign": MethodRow(
            unary, election_pb2.CampaignRequest, write, on_stall=OnStall.REJECTED
        ),
        "v3electionpb.Election/Proclaim": MethodRow(unary, election_pb2.ProclaimRequest, write, check=check_leader_key),
        "v3electionpb.Election/Leader": MethodRow(unary, election_pb2.LeaderRequest, read),
        "v3electionpb.Election/Observe": MethodRow(
            server_stream, election_pb2.LeaderRequest, read, on_stall=OnStall.REJECTED, is_endless=True
        ),
        "v3electionpb.Election/Resign": MethodRow(unary, election_pb2.ResignRequest, write, check=check_leader_key),
        "raftkvpb.History/RevisionAt": MethodRow(unary, history_pb2.RevisionAtRequest, read, user),
        "raftkvpb.History/TimeOf": MethodRow(unary, history_pb2.TimeOfRequest, read, user),
        "raftkvpb.Quota/Set": MethodRow(unary, quota_pb2.QuotaSetRequest, write, root, check_quota_set),
        "raftkvpb.Quota/Remove": MethodRow(unary, quota_pb2.QuotaRemoveRequest, write, root, check_quota_prefix),
        "raftkvpb.Quota/List": MethodRow(unary, quota_pb2.QuotaListRequest, read, root),
        "raftkvpb.Inspect/Cluster": inspect_row(inspect_pb2.ClusterRequest),
        "raftkvpb.Inspect/Samples": inspect_row(inspect_pb2.SamplesRequest),
        "raftkvpb.Inspect/Settings": inspect_row(inspect_pb2.SettingsRequest, user),
        "raftkvpb.Inspect/Usage": inspect_row(inspect_pb2.UsageRequest),
        "raftkvpb.Inspect/Watchers": inspect_row(inspect_pb2.WatchersRequest),
        "raftkvpb.Inspect/Requests": inspect_row(inspect_pb2.RequestsRequest),
        "raftkvpb.Inspect/Authors": inspect_row(inspect_pb2.AuthorsRequest),
        # Clients send `hasleader` with a linearizable request, to move on at once.
        "raftkvpb.Inspect/Children": inspect_row(inspect_pb2.ChildrenRequest, Access.IDENTITY)._replace(
            wants_leader=True
        ),
        "raftkvpb.Inspect/Find": inspect_row(inspect_pb2.FindRequest, Access.IDENTITY),
        "raftkvpb.Inspect/Changes": inspect_row(inspect_pb2.ChangesRequest, Access.IDENTITY),
        "raftkvpb.Inspect/Value": inspect_row(inspect_pb2.ValueRequest, Access.IDENTITY),
        "raftkvpb.Backup/Entries": export_row(backup_pb2.EntriesRequest)._replace(is_endless=True),
        "grpc.health.v1.Health/Check": health_row(unary, health_pb2.HealthCheckRequest),
        "grpc.health.v1.Health/List": health_row(unary, health_pb2.HealthListRequest),
        "grpc.health.v1.Health/Watch": health_row(server_stream, health_pb2.HealthCheckRequest),
        "grpc.reflection.v1.ServerReflection/ServerReflectionInfo": reflection_row,
        "grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo": reflection_row,
    }
