"""The gRPC methods that the client calls, and their retry properties."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, Generic, NamedTuple, TypeVar

from raftkv.pb import history_pb2, inspect_pb2, quota_pb2, rpc_pb2

if TYPE_CHECKING:
    from google.protobuf.message import Message

R = TypeVar("R", bound="Message")


class Method(NamedTuple, Generic[R]):
    path: bytes
    response: type[R]
    repeatable: bool = False
    """Idempotent, so it is retried after a broken connection."""
    needs_leader: bool = True
    """A member without a leader should reject it immediately, so that another member is tried."""
    changes: bool = False
    """Idempotent, but a write: if no attempt gets a response, its outcome is unknown."""

    @property
    def name(self) -> str:
        """As `client.call` takes it, such as etcdserverpb.KV/Range."""
        return self.path.decode().lstrip("/")


_KV: Final = b"/etcdserverpb.KV/"
RANGE: Final = Method(_KV + b"Range", rpc_pb2.RangeResponse, repeatable=True)
LOCAL_RANGE: Final = Method(_KV + b"Range", rpc_pb2.RangeResponse, repeatable=True, needs_leader=False)
PUT: Final = Method(_KV + b"Put", rpc_pb2.PutResponse)
DELETE: Final = Method(_KV + b"DeleteRange", rpc_pb2.DeleteRangeResponse)
TXN: Final = Method(_KV + b"Txn", rpc_pb2.TxnResponse)
READ_TXN: Final = Method(_KV + b"Txn", rpc_pb2.TxnResponse, repeatable=True)
COMPACT: Final = Method(_KV + b"Compact", rpc_pb2.CompactionResponse)

_LEASE: Final = b"/etcdserverpb.Lease/"
GRANT: Final = Method(_LEASE + b"LeaseGrant", rpc_pb2.LeaseGrantResponse)
REVOKE: Final = Method(_LEASE + b"LeaseRevoke", rpc_pb2.LeaseRevokeResponse)
KEEP_ALIVE: Final = Method(_LEASE + b"LeaseKeepAlive", rpc_pb2.LeaseKeepAliveResponse, repeatable=True)
TIME_TO_LIVE: Final = Method(_LEASE + b"LeaseTimeToLive", rpc_pb2.LeaseTimeToLiveResponse, repeatable=True)
LEASES: Final = Method(_LEASE + b"LeaseLeases", rpc_pb2.LeaseLeasesResponse, repeatable=True)

_CLUSTER: Final = b"/etcdserverpb.Cluster/"
MEMBER_LIST: Final = Method(_CLUSTER + b"MemberList", rpc_pb2.MemberListResponse, repeatable=True)
LOCAL_MEMBER_LIST: Final = Method(
    _CLUSTER + b"MemberList", rpc_pb2.MemberListResponse, repeatable=True, needs_leader=False
)
MEMBER_ADD: Final = Method(_CLUSTER + b"MemberAdd", rpc_pb2.MemberAddResponse)
MEMBER_REMOVE: Final = Method(_CLUSTER + b"MemberRemove", rpc_pb2.MemberRemoveResponse)
MEMBER_UPDATE: Final = Method(_CLUSTER + b"MemberUpdate", rpc_pb2.MemberUpdateResponse)
MEMBER_PROMOTE: Final = Method(_CLUSTER + b"MemberPromote", rpc_pb2.MemberPromoteResponse)

_MAINTENANCE: Final = b"/etcdserverpb.Maintenance/"
STATUS: Final = Method(_MAINTENANCE + b"Status", rpc_pb2.StatusResponse, repeatable=True, needs_leader=False)
GET_ALARMS: Final = Method(_MAINTENANCE + b"Alarm", rpc_pb2.AlarmResponse, repeatable=True)
CHANGE_ALARM: Final = Method(_MAINTENANCE + b"Alarm", rpc_pb2.AlarmResponse, repeatable=True, changes=True)
DEFRAGMENT: Final = Method(
    _MAINTENANCE + b"Defragment", rpc_pb2.DefragmentResponse, repeatable=True, needs_leader=False
)
HASH_KV: Final = Method(_MAINTENANCE + b"HashKV", rpc_pb2.HashKVResponse, repeatable=True, needs_leader=False)
MOVE_LEADER: Final = Method(_MAINTENANCE + b"MoveLeader", rpc_pb2.MoveLeaderResponse)

_AUTH: Final = b"/etcdserverpb.Auth/"
AUTHENTICATE: Final = Method(_AUTH + b"Authenticate", rpc_pb2.AuthenticateResponse, repeatable=True)
AUTH_STATUS: Final = Method(_AUTH + b"AuthStatus", rpc_pb2.AuthStatusResponse, repeatable=True)
AUTH_ENABLE: Final = Method(_AUTH + b"AuthEnable", rpc_pb2.AuthEnableResponse)
AUTH_DISABLE: Final = Method(_AUTH + b"AuthDisable", rpc_pb2.AuthDisableResponse)
USER_ADD: Final = Method(_AUTH + b"UserAdd", rpc_pb2.AuthUserAddResponse)
USER_GET: Final = Method(_AUTH + b"UserGet", rpc_pb2.AuthUserGetResponse, repeatable=True)
USER_LIST: Final = Method(_AUTH + b"UserList", rpc_pb2.AuthUserListResponse, repeatable=True)
USER_DELETE: Final = Method(_AUTH + b"UserDelete", rpc_pb2.AuthUserDeleteResponse)
USER_CHANGE_PASSWORD: Final = Method(_AUTH + b"UserChangePassword", rpc_pb2.AuthUserChangePasswordResponse)
USER_GRANT_ROLE: Final = Method(_AUTH + b"UserGrantRole", rpc_pb2.AuthUserGrantRoleResponse)
USER_REVOKE_ROLE: Final = Method(_AUTH + b"UserRevokeRole", rpc_pb2.AuthUserRevokeRoleResponse)
ROLE_ADD: Final = Method(_AUTH + b"RoleAdd", rpc_pb2.AuthRoleAddResponse)
ROLE_GET: Final = Method(_AUTH + b"RoleGet", rpc_pb2.AuthRoleGetResponse, repeatable=True)
ROLE_LIST: Final = Method(_AUTH + b"RoleList", rpc_pb2.AuthRoleListResponse, repeatable=True)
ROLE_DELETE: Final = Method(_AUTH + b"RoleDelete", rpc_pb2.AuthRoleDeleteResponse)
ROLE_GRANT: Final = Method(_AUTH + b"RoleGrantPermission", rpc_pb2.AuthRoleGrantPermissionResponse)
ROLE_REVOKE: Final = Method(_AUTH + b"RoleRevokePermission", rpc_pb2.AuthRoleRevokePermissionResponse)

REVISION_AT: Final = Method(b"/raftkvpb.History/RevisionAt", history_pb2.RevisionTime, repeatable=True)
TIME_OF: Final = Method(b"/raftkvpb.History/TimeOf", history_pb2.RevisionTime, repeatable=True)

QUOTA_SET: Final = Method(b"/raftkvpb.Quota/Set", quota_pb2.QuotaSetResponse)
QUOTA_REMOVE: Final = Method(b"/raftkvpb.Quota/Remove", quota_pb2.QuotaRemoveResponse)
QUOTA_LIST: Final = Method(b"/raftkvpb.Quota/List", quota_pb2.QuotaListResponse, repeatable=True)

SETTINGS: Final = Method(
    b"/raftkvpb.Inspect/Settings", inspect_pb2.SettingsResponse, repeatable=True, needs_leader=False
)
CHILDREN: Final = Method(b"/raftkvpb.Inspect/Children", inspect_pb2.ChildrenResponse, repeatable=True)
LOCAL_CHILDREN: Final = Method(CHILDREN.path, inspect_pb2.ChildrenResponse, repeatable=True, needs_leader=False)
USAGE: Final = Method(b"/raftkvpb.Inspect/Usage", inspect_pb2.UsageResponse, repeatable=True, needs_leader=False)
WATCHERS: Final = Method(
    b"/raftkvpb.Inspect/Watchers", inspect_pb2.WatchersResponse, repeatable=True, needs_leader=False
)
REQUESTS: Final = Method(
    b"/raftkvpb.Inspect/Requests", inspect_pb2.RequestsResponse, repeatable=True, needs_leader=False
)
AUTHORS: Final = Method(b"/raftkvpb.Inspect/Authors", inspect_pb2.AuthorsResponse, repeatable=True, needs_leader=False)

WATCH: Final = b"/etcdserverpb.Watch/Watch"
SNAPSHOT: Final = _MAINTENANCE + b"Snapshot"
LOG_ENTRIES: Final = b"/raftkvpb.Backup/Entries"
