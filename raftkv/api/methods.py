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
from raftkv.config import Config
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
    USER = "user"
    ROOT = "root"


class OnLearner(Enum):
    """What a learner does with a call."""

    REJECTED = "rejected"
    SERVED = "served"
    IF_SERIALIZABLE = "if serializable"
    """A linearizable read would need the leader."""


class MethodRow(NamedTuple):
    kind: MethodKind
    request: type[Message]
    access: Access = Access.IDENTITY
    check: Check | None = None
    """Validates the request. As in etcd, a validation error takes precedence over a permission error."""
    handler_checks: bool = False
    """The handler calls `check` itself, because it counts the request or checks the quota first."""
    on_learner: OnLearner = OnLearner.REJECTED
    wants_leader: bool = True
    """A call with `hasleader: true` in its metadata is rejected while no leader is known."""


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
        return MethodRow(unary, request, access, on_learner=OnLearner.SERVED, wants_leader=False)

    unary, server_stream, bidi = MethodKind.UNARY, MethodKind.SERVER_STREAM, MethodKind.BIDI
    none, user, root = Access.NONE, Access.USER, Access.ROOT
    return {
        "etcdserverpb.KV/Range": MethodRow(
            unary, rpc_pb2.RangeRequest, check=check_range, handler_checks=True, on_learner=OnLearner.IF_SERIALIZABLE
        ),
        "etcdserverpb.KV/RangeStream": MethodRow(
            server_stream, rpc_pb2.RangeRequest, check=check_range_stream, handler_checks=True
        ),
        "etcdserverpb.KV/Put": MethodRow(unary, rpc_pb2.PutRequest, check=check_put, handler_checks=True),
        "etcdserverpb.KV/DeleteRange": MethodRow(unary, rpc_pb2.DeleteRangeRequest, check=check_delete_range),
        "etcdserverpb.KV/Txn": MethodRow(unary, rpc_pb2.TxnRequest, check=check_sized_txn, handler_checks=True),
        "etcdserverpb.KV/Compact": MethodRow(unary, rpc_pb2.CompactionRequest, root),
        "etcdserverpb.Watch/Watch": MethodRow(bidi, rpc_pb2.WatchRequest),
        "etcdserverpb.Lease/LeaseGrant": MethodRow(unary, rpc_pb2.LeaseGrantRequest, user),
        "etcdserverpb.Lease/LeaseRevoke": MethodRow(unary, rpc_pb2.LeaseRevokeRequest),
        "etcdserverpb.Lease/LeaseKeepAlive": MethodRow(bidi, rpc_pb2.LeaseKeepAliveRequest),
        "etcdserverpb.Lease/LeaseTimeToLive": MethodRow(unary, rpc_pb2.LeaseTimeToLiveRequest, user),
        "etcdserverpb.Lease/LeaseLeases": MethodRow(unary, rpc_pb2.LeaseLeasesRequest),
        "etcdserverpb.Cluster/MemberList": MethodRow(unary, rpc_pb2.MemberListRequest),
        "etcdserverpb.Cluster/MemberAdd": MethodRow(unary, rpc_pb2.MemberAddRequest, root, check_peer_urls),
        "etcdserverpb.Cluster/MemberRemove": MethodRow(unary, rpc_pb2.MemberRemoveRequest, root),
        "etcdserverpb.Cluster/MemberUpdate": MethodRow(unary, rpc_pb2.MemberUpdateRequest, root, check_peer_urls),
        "etcdserverpb.Cluster/MemberPromote": MethodRow(unary, rpc_pb2.MemberPromoteRequest, root),
        "etcdserverpb.Maintenance/Status": MethodRow(unary, rpc_pb2.StatusRequest, user, on_learner=OnLearner.SERVED),
        "etcdserverpb.Maintenance/Alarm": MethodRow(unary, rpc_pb2.AlarmRequest),
        "etcdserverpb.Maintenance/Defragment": MethodRow(unary, rpc_pb2.DefragmentRequest, root),
        "etcdserverpb.Maintenance/Hash": MethodRow(unary, rpc_pb2.HashRequest, root),
        "etcdserverpb.Maintenance/HashKV": MethodRow(unary, rpc_pb2.HashKVRequest, root),
        "etcdserverpb.Maintenance/Snapshot": MethodRow(
            server_stream, rpc_pb2.SnapshotRequest, root, on_learner=OnLearner.SERVED
        ),
        "etcdserverpb.Maintenance/MoveLeader": MethodRow(unary, rpc_pb2.MoveLeaderRequest, root),
        "etcdserverpb.Maintenance/Downgrade": MethodRow(unary, rpc_pb2.DowngradeRequest, root),
        "etcdserverpb.Auth/Authenticate": MethodRow(unary, rpc_pb2.AuthenticateRequest, none),
        "etcdserverpb.Auth/AuthEnable": MethodRow(unary, rpc_pb2.AuthEnableRequest),
        "etcdserverpb.Auth/AuthDisable": MethodRow(unary, rpc_pb2.AuthDisableRequest),
        "etcdserverpb.Auth/AuthStatus": MethodRow(unary, rpc_pb2.AuthStatusRequest),
        # Checked before proposing: see UserChangePassword.
        "etcdserverpb.Auth/UserAdd": MethodRow(unary, rpc_pb2.AuthUserAddRequest, root),
        "etcdserverpb.Auth/UserGet": MethodRow(unary, rpc_pb2.AuthUserGetRequest),
        "etcdserverpb.Auth/UserList": MethodRow(unary, rpc_pb2.AuthUserListRequest),
        "etcdserverpb.Auth/UserDelete": MethodRow(unary, rpc_pb2.AuthUserDeleteRequest),
        # Checked before proposing: hashing a password costs too much to do it for every caller.
        "etcdserverpb.Auth/UserChangePassword": MethodRow(unary, rpc_pb2.AuthUserChangePasswordRequest, root),
        "etcdserverpb.Auth/UserGrantRole": MethodRow(unary, rpc_pb2.AuthUserGrantRoleRequest),
        "etcdserverpb.Auth/UserRevokeRole": MethodRow(unary, rpc_pb2.AuthUserRevokeRoleRequest),
        "etcdserverpb.Auth/RoleAdd": MethodRow(unary, rpc_pb2.AuthRoleAddRequest),
        "etcdserverpb.Auth/RoleGet": MethodRow(unary, rpc_pb2.AuthRoleGetRequest),
        "etcdserverpb.Auth/RoleList": MethodRow(unary, rpc_pb2.AuthRoleListRequest),
        "etcdserverpb.Auth/RoleDelete": MethodRow(unary, rpc_pb2.AuthRoleDeleteRequest),
        "etcdserverpb.Auth/RoleGrantPermission": MethodRow(unary, rpc_pb2.AuthRoleGrantPermissionRequest),
        "etcdserverpb.Auth/RoleRevokePermission": MethodRow(unary, rpc_pb2.AuthRoleRevokePermissionRequest),
        "v3lockpb.Lock/Lock": MethodRow(unary, lock_pb2.LockRequest),
        "v3lockpb.Lock/Unlock": MethodRow(unary, lock_pb2.UnlockRequest, check=check_unlock),
        "v3electionpb.Election/Campaign": MethodRow(unary, election_pb2.CampaignRequest),
        "v3electionpb.Election/Proclaim": MethodRow(unary, election_pb2.ProclaimRequest, check=check_leader_key),
        "v3electionpb.Election/Leader": MethodRow(unary, election_pb2.LeaderRequest),
        "v3electionpb.Election/Observe": MethodRow(server_stream, election_pb2.LeaderRequest),
        "v3electionpb.Election/Resign": MethodRow(unary, election_pb2.ResignRequest, check=check_leader_key),
        "raftkvpb.History/RevisionAt": MethodRow(unary, history_pb2.RevisionAtRequest, user),
        "raftkvpb.History/TimeOf": MethodRow(unary, history_pb2.TimeOfRequest, user),
        "raftkvpb.Quota/Set": MethodRow(unary, quota_pb2.QuotaSetRequest, root, check_quota_set),
        "raftkvpb.Quota/Remove": MethodRow(unary, quota_pb2.QuotaRemoveRequest, root, check_quota_prefix),
        "raftkvpb.Quota/List": MethodRow(unary, quota_pb2.QuotaListRequest, root),
        "raftkvpb.Inspect/Cluster": inspect_row(inspect_pb2.ClusterRequest),
        "raftkvpb.Inspect/Samples": inspect_row(inspect_pb2.SamplesRequest),
        "raftkvpb.Inspect/Settings": inspect_row(inspect_pb2.SettingsRequest, user),
        "raftkvpb.Inspect/Usage": inspect_row(inspect_pb2.UsageRequest),
        "raftkvpb.Inspect/Watchers": inspect_row(inspect_pb2.WatchersRequest),
        "raftkvpb.Inspect/Requests": inspect_row(inspect_pb2.RequestsRequest),
        "raftkvpb.Inspect/Authors": inspect_row(inspect_pb2.AuthorsRequest),
        "raftkvpb.Inspect/Children": inspect_row(inspect_pb2.ChildrenRequest, Access.IDENTITY),
        "raftkvpb.Inspect/Find": inspect_row(inspect_pb2.FindRequest, Access.IDENTITY),
        "raftkvpb.Inspect/Changes": inspect_row(inspect_pb2.ChangesRequest, Access.IDENTITY),
        "raftkvpb.Inspect/Value": inspect_row(inspect_pb2.ValueRequest, Access.IDENTITY),
        "raftkvpb.Backup/Entries": MethodRow(
            server_stream, backup_pb2.EntriesRequest, root, on_learner=OnLearner.SERVED
        ),
        "grpc.health.v1.Health/Check": MethodRow(unary, health_pb2.HealthCheckRequest, none),
        "grpc.health.v1.Health/List": MethodRow(unary, health_pb2.HealthListRequest, none),
        "grpc.health.v1.Health/Watch": MethodRow(server_stream, health_pb2.HealthCheckRequest, none),
        "grpc.reflection.v1.ServerReflection/ServerReflectionInfo": MethodRow(
            bidi, reflection_pb2.ServerReflectionRequest, wants_leader=False
        ),
        "grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo": MethodRow(
            bidi, reflection_pb2.ServerReflectionRequest, wants_leader=False
        ),
    }
