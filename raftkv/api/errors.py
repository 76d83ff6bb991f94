"""The only mapping from internal errors to the status codes and texts that etcd clients expect.

Clients compare the whole text, so never change one of etcd's, and do not define them anywhere else.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple

from raftkv.display.escape import visible_prefix
from raftkv.display.units import counted
from raftkv.rpc.causes import not_sent
from raftkv.rpc.codes import Code
from raftkv.rpc.service import TEXT_DEADLINE
from raftkv.server import errors as node
from raftkv.state.apply import errors as apply
from raftkv.state.apply.errors import TooManyRanges
from raftkv.state.auth import errors as auth
from raftkv.state.lease import errors as lease
from raftkv.state.membership import errors as membership
from raftkv.state.mvcc import errors as mvcc
from raftkv.state.mvcc.prefix_quotas import MAX_QUOTAS
from raftkv.storage.backend import errors as backend

if TYPE_CHECKING:
    from raftkv.rpc.service import Call


class Status(NamedTuple):
    code: Code
    text: str


EMPTY_KEY: Final = Status(Code.INVALID_ARGUMENT, "etcdserver: key is not provided")
KEY_NOT_FOUND: Final = Status(Code.INVALID_ARGUMENT, "etcdserver: key not found")
VALUE_PROVIDED: Final = Status(Code.INVALID_ARGUMENT, "etcdserver: value is provided")
LEASE_PROVIDED: Final = Status(Code.INVALID_ARGUMENT, "etcdserver: lease is provided")
MAX_MESSAGE_DEPTH: Final = 100
"""The limit of protobuf's parser. Each nested Txn takes two levels."""
TOO_DEEP: Final = Status(
    Code.INVALID_ARGUMENT,
    f"exceeded max depth: messages may be nested {MAX_MESSAGE_DEPTH} levels deep, which allows "
    f"{MAX_MESSAGE_DEPTH // 2 - 1} nested transactions; flatten the request",
)
TOO_MANY_OPS: Final = Status(Code.INVALID_ARGUMENT, "etcdserver: too many operations in txn request")
TXN_SCANS_TOO_MUCH: Final = Status(Code.INVALID_ARGUMENT, "raftkv: this txn would scan too many keys; split it")
DUPLICATE_KEY: Final = Status(Code.INVALID_ARGUMENT, "etcdserver: duplicate key given in txn request")
INVALID_SORT_OPTION: Final = Status(Code.INVALID_ARGUMENT, "etcdserver: invalid sort option")
INVALID_CLIENT_API_VERSION: Final = Status(Code.INVALID_ARGUMENT, "etcdserver: invalid client api version")
COMPACTED: Final = Status(Code.OUT_OF_RANGE, "etcdserver: mvcc: required revision has been compacted")
FUTURE_REVISION: Final = Status(Code.OUT_OF_RANGE, "etcdserver: mvcc: required revision is a future revision")
NO_SPACE: Final = Status(Code.RESOURCE_EXHAUSTED, "etcdserver: mvcc: database space exceeded")
LEASE_NOT_FOUND: Final = Status(Code.NOT_FOUND, "etcdserver: requested lease not found")
LEASE_EXISTS: Final = Status(Code.FAILED_PRECONDITION, "etcdserver: lease already exists")
LEASE_TTL_TOO_LARGE: Final = Status(Code.OUT_OF_RANGE, "etcdserver: too large lease TTL")
MEMBER_NOT_FOUND: Final = Status(Code.NOT_FOUND, "etcdserver: member not found")
MEMBER_EXISTS: Final = Status(Code.FAILED_PRECONDITION, "etcdserver: member ID already exist")
PEER_URL_EXISTS: Final = Status(Code.FAILED_PRECONDITION, "etcdserver: Peer URLs already exists")
MEMBER_NOT_LEARNER: Final = Status(Code.FAILED_PRECONDITION, "etcdserver: can only promote a learner member")
LEARNER_NOT_READY: Final = Status(
    Code.FAILED_PRECONDITION, "etcdserver: can only promote a learner member which is in sync with leader"
)
TOO_MANY_LEARNERS: Final = Status(Code.FAILED_PRECONDITION, "etcdserver: too many learner members in cluster")
BAD_URLS: Final = Status(Code.INVALID_ARGUMENT, "etcdserver: given member URLs are invalid")
NOT_ENOUGH_STARTED: Final = Status(
    Code.FAILED_PRECONDITION, "etcdserver: re-configuration failed due to not enough started members"
)
UNHEALTHY: Final = Status(Code.UNAVAILABLE, "etcdserver: unhealthy cluster")
NOT_FOR_LEARNERS: Final = Status(Code.FAILED_PRECONDITION, "etcdserver: rpc not supported for learner")
REQUEST_TOO_LARGE: Final = Status(Code.INVALID_ARGUMENT, "etcdserver: request is too large")
TOO_MANY_REQUESTS: Final = Status(Code.RESOURCE_EXHAUSTED, "etcdserver: too many requests")
STORE_BUSY: Final = Status(Code.UNAVAILABLE, "raftkv: this member cannot start a long read now; retry")
"""etcd's Go client retries a read after this, but not after TOO_MANY_REQUESTS."""
USER_EMPTY: Final = Status(Code.INVALID_ARGUMENT, "etcdserver: user name is empty")
USER_NOT_FOUND: Final = Status(Code.FAILED_PRECONDITION, "etcdserver: user name not found")
USER_EXISTS: Final = Status(Code.FAILED_PRECONDITION, "etcdserver: user name already exists")
ROLE_EMPTY: Final = Status(Code.INVALID_ARGUMENT, "etcdserver: role name is empty")
ROLE_NOT_FOUND: Final = Status(Code.FAILED_PRECONDITION, "etcdserver: role name not found")
ROLE_EXISTS: Final = Status(Code.FAILED_PRECONDITION, "etcdserver: role name already exists")
ROLE_NOT_GRANTED: Final = Status(Code.FAILED_PRECONDITION, "etcdserver: role is not granted to the user")
PERMISSION_NOT_GIVEN: Final = Status(Code.INVALID_ARGUMENT, "etcdserver: permission not given")
PERMISSION_NOT_GRANTED: Final = Status(Code.FAILED_PRECONDITION, "etcdserver: permission is not granted to the role")
PERMISSION_DENIED: Final = Status(Code.PERMISSION_DENIED, "etcdserver: permission denied")
ROOT_USER_NOT_EXIST: Final = Status(Code.FAILED_PRECONDITION, "etcdserver: root user does not exist")
ROOT_ROLE_NOT_EXIST: Final = Status(Code.FAILED_PRECONDITION, "etcdserver: root user does not have root role")
INVALID_AUTH_MANAGEMENT: Final = Status(Code.INVALID_ARGUMENT, "etcdserver: invalid auth management")
AUTH_NOT_ENABLED: Final = Status(Code.FAILED_PRECONDITION, "etcdserver: authentication is not enabled")
AUTH_FAILED: Final = Status(Code.INVALID_ARGUMENT, "etcdserver: authentication failed, invalid user ID or password")
AUTH_OLD_REVISION: Final = Status(Code.INVALID_ARGUMENT, "etcdserver: revision of auth store is old")
INVALID_AUTH_TOKEN: Final = Status(Code.UNAUTHENTICATED, "etcdserver: invalid auth token")
PASSWORDLESS_USER: Final = Status(Code.UNKNOWN, "auth: authentication failed, password was given for no password user")
NO_LEADER: Final = Status(Code.UNAVAILABLE, "etcdserver: no leader")
LEADER_CHANGED: Final = Status(Code.UNAVAILABLE, "etcdserver: leader changed")
STOPPED: Final = Status(Code.UNAVAILABLE, "etcdserver: server stopped")
DISK_STALLED: Final = Status(Code.UNAVAILABLE, "raftkv: the disk of this member is stalled; use another member")
OUT_OF_ROTATION: Final = Status(Code.UNAVAILABLE, "raftkv: this member cannot apply changes; use another member")
TIMED_OUT: Final = Status(Code.UNAVAILABLE, "etcdserver: request timed out")
TIMED_OUT_LEADER_FAILED: Final = Status(
    Code.UNAVAILABLE, "etcdserver: request timed out, possibly due to previous leader failure"
)
TIMED_OUT_CONNECTION_LOST: Final = Status(
    Code.UNAVAILABLE, "etcdserver: request timed out, possibly due to connection lost"
)
TIMED_OUT_APPLY_LAGS: Final = Status(
    Code.UNAVAILABLE, "etcdserver: request timed out, waiting for the applied index took too long"
)
NO_LEADER_IN_TIME: Final = Status(Code.DEADLINE_EXCEEDED, TEXT_DEADLINE)
NOT_LEADER: Final = Status(Code.FAILED_PRECONDITION, "etcdserver: not leader")
TRANSFER_TOO_SLOW: Final = Status(Code.UNKNOWN, "etcdserver: request timed out, leader transfer took too long")
CORRUPT: Final = Status(Code.DATA_LOSS, "etcdserver: corrupt cluster")
BAD_LEADER_TRANSFEREE: Final = Status(Code.FAILED_PRECONDITION, "etcdserver: bad leader transferee")
WRONG_DOWNGRADE_FORMAT: Final = Status(Code.INVALID_ARGUMENT, "etcdserver: wrong downgrade target version format")
INVALID_DOWNGRADE_TARGET: Final = Status(Code.INVALID_ARGUMENT, "etcdserver: invalid downgrade target version")
CLUSTER_VERSION_UNKNOWN: Final = Status(
    Code.FAILED_PRECONDITION, "etcdserver: cluster version not found during downgrade"
)
LOG_TOO_SHORT: Final = Status(Code.OUT_OF_RANGE, "the Raft log is compacted past that entry: take a new snapshot")
LOG_DIFFERS: Final = Status(Code.FAILED_PRECONDITION, "that entry is not in this cluster's Raft log")
TIME_UNKNOWN: Final = Status(Code.OUT_OF_RANGE, "no revision is recorded for a time that early")
QUOTA_NOT_FOUND: Final = Status(Code.NOT_FOUND, "raftkv: this prefix has no quota")
TOO_MANY_QUOTAS: Final = Status(
    Code.FAILED_PRECONDITION, f"raftkv: a cluster can have at most {MAX_QUOTAS} quotas; remove one first"
)
QUOTAS_UNSUPPORTED: Final = Status(
    Code.FAILED_PRECONDITION, "raftkv: not all members support quotas yet; upgrade and start all of them, then retry"
)
UNKNOWN_METHOD: Final = Status(Code.UNKNOWN, "etcdserver: unknown method")
NOT_PRIMARY_LESSOR: Final = Status(Code.UNKNOWN, "not a primary lessor")
PROPOSAL_DROPPED: Final = Status(Code.UNKNOWN, "raft proposal dropped")
SESSION_EXPIRED: Final = Status(Code.UNKNOWN, "mutex: session is expired")
ELECTION_NOT_LEADER: Final = Status(Code.UNKNOWN, "election: not leader")
ELECTION_NO_LEADER: Final = Status(Code.UNKNOWN, "election: no leader")
LEADER_KEY_MISSING: Final = Status(Code.UNKNOWN, '"leader" field must be provided')

_BY_TYPE: Final[dict[type[Exception], Status]] = {
    apply.NoSpaceAlarm: NO_SPACE,
    apply.CorruptAlarm: CORRUPT,
    apply.QuotaNotFound: QUOTA_NOT_FOUND,
    apply.TooManyQuotas: TOO_MANY_QUOTAS,
    apply.QuotasUnsupported: QUOTAS_UNSUPPORTED,
    mvcc.KeyNotFoundError: KEY_NOT_FOUND,
    mvcc.CompactedError: COMPACTED,
    mvcc.FutureRevisionError: FUTURE_REVISION,
    lease.LeaseNotFound: LEASE_NOT_FOUND,
    lease.LeaseExists: LEASE_EXISTS,
    lease.LeaseTTLTooLarge: LEASE_TTL_TOO_LARGE,
    membership.MemberNotFound: MEMBER_NOT_FOUND,
    membership.MemberRemoved: MEMBER_NOT_FOUND,
    membership.MemberExists: MEMBER_EXISTS,
    membership.PeerURLExists: PEER_URL_EXISTS,
    membership.MemberNotLearner: MEMBER_NOT_LEARNER,
    membership.LearnerNotReady: LEARNER_NOT_READY,
    membership.TooManyLearners: TOO_MANY_LEARNERS,
    membership.NotEnoughStarted: NOT_ENOUGH_STARTED,
    membership.ImpossibleChange: NOT_ENOUGH_STARTED,
    membership.UnhealthyCluster: UNHEALTHY,
    auth.UserEmpty: USER_EMPTY,
    auth.UserNotFound: USER_NOT_FOUND,
    auth.UserExists: USER_EXISTS,
    auth.RoleEmpty: ROLE_EMPTY,
    auth.RoleNotFound: ROLE_NOT_FOUND,
    auth.RoleExists: ROLE_EXISTS,
    auth.RoleNotGranted: ROLE_NOT_GRANTED,
    auth.PermissionNotGiven: PERMISSION_NOT_GIVEN,
    auth.PermissionNotGranted: PERMISSION_NOT_GRANTED,
    auth.PermissionDenied: PERMISSION_DENIED,
    auth.RootUserNotExist: ROOT_USER_NOT_EXIST,
    auth.RootRoleNotExist: ROOT_ROLE_NOT_EXIST,
    auth.InvalidAuthManagement: INVALID_AUTH_MANAGEMENT,
    auth.AuthNotEnabled: AUTH_NOT_ENABLED,
    auth.AuthFailed: AUTH_FAILED,
    auth.AuthOldRevision: AUTH_OLD_REVISION,
    auth.InvalidAuthToken: INVALID_AUTH_TOKEN,
    auth.PasswordlessUser: PASSWORDLESS_USER,
    backend.TooManyPinsError: STORE_BUSY,
    backend.BackendError: STOPPED,
    node.RequestTimedOut: TIMED_OUT,
    node.TimedOutByLeaderFailure: TIMED_OUT_LEADER_FAILED,
    node.TimedOutByConnectionLoss: TIMED_OUT_CONNECTION_LOST,
    node.ApplyLags: TIMED_OUT_APPLY_LAGS,
    node.NoLeaderInTime: NO_LEADER_IN_TIME,
    node.TooManyRequests: TOO_MANY_REQUESTS,
    node.LeaderChanged: LEADER_CHANGED,
    node.ProposalLost: PROPOSAL_DROPPED,
    node.NoLeader: NO_LEADER,
    node.NotLeader: NOT_LEADER,
    node.BadTransferee: BAD_LEADER_TRANSFEREE,
    node.TransferTooSlow: TRANSFER_TOO_SLOW,
    node.NotPrimaryLessor: NOT_PRIMARY_LESSOR,
    node.OutOfRotation: OUT_OF_ROTATION,
    node.Stopped: STOPPED,
}


def status_of(error: Exception) -> Status:
    """The status that a client gets for an error. One that is not in the table becomes UNKNOWN with its own text.

    An error forwarded from the leader is already translated, and is passed on unchanged.
    """
    if isinstance(error, node.Forwarded):
        return Status(error.code, error.text)
    if isinstance(error, apply.ResponseTooLarge):
        # Not RESOURCE_EXHAUSTED, which tells clients that nothing has changed.
        text = f"the request was applied at revision {error.revision}, but its response"
        return _too_large(Code.UNKNOWN, text, error.limit_bytes)
    if isinstance(error, TooManyRanges):
        return _too_large(Code.RESOURCE_EXHAUSTED, "the response of this txn", error.limit_bytes)
    if isinstance(error, apply.QuotaExceeded):
        return Status(
            Code.RESOURCE_EXHAUSTED,
            f'raftkv: quota exceeded: prefix "{visible_prefix(error.prefix)}" would hold '
            f"{counted(error.needed, error.unit)}, and its limit is {error.limit:,}; delete keys, or raise the quota",
        )
    status = _BY_TYPE.get(type(error))
    if status is None and node.as_corrupt(error) is not None:
        return STOPPED  # clients fail over, and cannot conclude that a write was not applied
    return status or Status(Code.UNKNOWN, str(error) or type(error).__name__)


def not_executed(why: str) -> Status:
    """The status after which raftkv's own clients send a call to another member, even if it is a write."""
    return Status(Code.UNAVAILABLE, not_sent(why))


def for_login(status: Status) -> Status:
    """The status with which a login fails.

    etcd's Go client logs in whenever it reopens a stream. If that fails, it closes its watches for good, unless the
    code is UNAVAILABLE and the text is none of etcd's. So a failure that will pass is reported that way.
    """
    if status.code is Code.UNAVAILABLE or status in (TOO_MANY_REQUESTS, PROPOSAL_DROPPED):
        return Status(Code.UNAVAILABLE, f"{status.text}; retry the login")
    return status


def _too_large(code: Code, what: str, limit_bytes: int) -> Status:
    remedy = "read the data with range requests, or raise --max-list-bytes-in-flight"
    return Status(code, f"raftkv: {what} would exceed {limit_bytes} bytes; {remedy}")


def reject_if_corrupt(call: Call, error: Exception) -> bool:
    """If this returns True, the caller must raise the error again, so that the member stops."""
    is_corrupt = node.as_corrupt(error) is not None
    if is_corrupt:
        reject(call, STOPPED)
    return is_corrupt


def reject(call: Call, status: Status) -> None:
    call.fail(status.code, status.text)
