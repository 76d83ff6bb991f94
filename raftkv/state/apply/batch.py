"""The format of a log entry, which holds many requests, and the kinds of requests.

An entry's data, with big-endian integers:

    format 1B | proposer member id 8B | batch number 8B | count 4B | count x (kind 1B, length 4B, request)

A request is the client's protobuf message, byte for byte. For requests that etcd's API does not have, it is a raftkv
message. Clients wait for the results at the proposer, which finds them by (proposer, batch number) and the position in
the batch.

Formats differ in what each member must compute, and a member stops at a format that it does not know. From format 4 on,
the count is followed by the number of bytes that compression has saved (4B), and the highest bit of a kind marks a
compressed request (`compressed_request`).
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from enum import IntEnum
from struct import Struct, error
from typing import TYPE_CHECKING, Final, NamedTuple

from raftkv.pb import rpc_pb2
from raftkv.raft.types import EntryType
from raftkv.state.apply.compressed_request import compress_request, restore_request
from raftkv.state.apply.errors import MalformedEntry
from raftkv.state.auth.identity import Identity
from raftkv.state.mvcc.compression import MIN_COMPRESSED_BYTES, CompressedTail

if TYPE_CHECKING:
    from raftkv.raft.types import Entry

HASHED_RESPONSES: Final = 1
"""The format of releases before 0.2.0: the state hash covers responses, so every member builds all of them."""
LOCAL_RESPONSES: Final = 2
"""Only the proposer builds responses."""
ENFORCED_QUOTAS: Final = 3
"""Also, writes are rejected if they exceed the quota of a prefix."""
COMPRESSED_VALUES: Final = 4
"""Also, the proposer compresses large values."""
QUOTA_MARGINS: Final = 5
"""Also, small updates may exceed a byte quota. Members propose only this format."""


class Kind(IntEnum):
    """The numbers are on disk, so never reuse one."""

    PUT = 1
    """etcdserverpb.PutRequest"""
    DELETE_RANGE = 2
    """etcdserverpb.DeleteRangeRequest"""
    TXN = 3
    """etcdserverpb.TxnRequest"""
    COMPACT = 4
    """etcdserverpb.CompactionRequest"""
    LEASE_GRANT = 5
    """etcdserverpb.LeaseGrantRequest. The proposer has chosen the id and raised the TTL to the minimum"""
    LEASE_REVOKE = 6
    """etcdserverpb.LeaseRevokeRequest"""
    ALARM = 7
    """etcdserverpb.AlarmRequest"""
    PUBLISH = 8
    """raftkvpb.MemberRecord with ID, name, clientURLs and data_id: a member announces its attributes. The first raftkv
    versions wrote etcdserverpb.Member, which can be read as this"""
    CLUSTER_VERSION = 9
    """ASCII, such as 3.6.0"""
    LEASE_CHECKPOINT = 25
    """raftkvpb.LeaseCheckpoints: the remaining time of leases, as counted by the leader"""
    LEASE_EXPIRE = 11
    """raftkvpb.LeaseExpiry: the leader revokes an expired lease"""
    MEMBER_UPDATE = 10
    """etcdserverpb.MemberUpdateRequest. Other membership changes concern Raft and are separate entries"""
    AS_USER = 12
    """A request of one of the CLIENT_KINDS, with the user that makes it. See `encode_as_user`"""
    AUTH_ENABLE = 13
    """etcdserverpb.AuthEnableRequest"""
    AUTH_DISABLE = 14
    """etcdserverpb.AuthDisableRequest"""
    AUTHENTICATE = 15
    """raftkvpb.Authentication: a member has checked a password and found it correct"""
    USER_ADD = 16
    """etcdserverpb.AuthUserAddRequest. It has only the hash of the password, like USER_CHANGE_PASSWORD"""
    USER_DELETE = 17
    """etcdserverpb.AuthUserDeleteRequest"""
    USER_CHANGE_PASSWORD = 18
    """etcdserverpb.AuthUserChangePasswordRequest"""
    USER_GRANT_ROLE = 19
    """etcdserverpb.AuthUserGrantRoleRequest"""
    USER_REVOKE_ROLE = 20
    """etcdserverpb.AuthUserRevokeRoleRequest"""
    ROLE_ADD = 21
    """etcdserverpb.AuthRoleAddRequest"""
    ROLE_DELETE = 22
    """etcdserverpb.AuthRoleDeleteRequest"""
    ROLE_GRANT_PERMISSION = 23
    """etcdserverpb.AuthRoleGrantPermissionRequest"""
    ROLE_REVOKE_PERMISSION = 24
    """etcdserverpb.AuthRoleRevokePermissionRequest"""
    QUOTA_SET = 26
    """raftkvpb.QuotaSetRequest"""
    QUOTA_REMOVE = 27
    """raftkvpb.QuotaRemoveRequest"""
    INITIAL_ROOT = 28
    """The bcrypt hash of root's password. Adds root and enables authentication if the cluster is new, and otherwise
    does nothing. Only 0.6.0 and 0.7.0 propose it"""
    REVISION_JUMP = 29
    """raftkvpb.RevisionJump. Releases up to 0.7.0 stop at it, instead of giving out revisions again"""


AUTH_CHANGES: Final = frozenset(
    {
        Kind.AUTH_ENABLE,
        Kind.AUTH_DISABLE,
        Kind.USER_ADD,
        Kind.USER_DELETE,
        Kind.USER_CHANGE_PASSWORD,
        Kind.USER_GRANT_ROLE,
        Kind.USER_REVOKE_ROLE,
        Kind.ROLE_ADD,
        Kind.ROLE_DELETE,
        Kind.ROLE_GRANT_PERMISSION,
        Kind.ROLE_REVOKE_PERMISSION,
    }
)
QUOTA_CHANGES: Final = frozenset({Kind.QUOTA_SET, Kind.QUOTA_REMOVE})
CLIENT_KINDS: Final = AUTH_CHANGES | {
    *QUOTA_CHANGES,
    Kind.PUT,
    Kind.DELETE_RANGE,
    Kind.TXN,
    Kind.COMPACT,
    Kind.LEASE_GRANT,
    Kind.LEASE_REVOKE,
    Kind.ALARM,
    Kind.MEMBER_UPDATE,
}
"""Requests of clients. The other kinds come from members only, and have no user."""


class Batch(NamedTuple):
    proposer: int
    number: int
    requests: list[tuple[int, bytes]]
    """(kind, message). Unknown kinds are kept here, and rejected when they are applied."""
    format: int
    compressed: dict[int, CompressedTail]
    """The values that the proposer has compressed, by the position of their request."""


_HEAD: Final = Struct(">BQQI")
_SAVED: Final = Struct(">I")
_ITEM: Final = Struct(">BI")
_IS_COMPRESSED: Final = 0x80
_AS_USER: Final = Struct(">QBI")
HEAD_BYTES: Final = _HEAD.size
ITEM_BYTES: Final = _ITEM.size


def encode_batch(
    proposer: int,
    number: int,
    requests: Sequence[tuple[int, bytes]],
    batch_format: int = QUOTA_MARGINS,
    *,
    compress: bool = True,
) -> bytes:
    pack, saved_bytes = _ITEM.pack, 0
    parts = [_HEAD.pack(batch_format, proposer, number, len(requests)), b""]
    for kind, message in requests:
        if batch_format >= COMPRESSED_VALUES and len(message) >= MIN_COMPRESSED_BYTES and compress:
            put = _first_put(kind, message)
            compressed = None if put is None else compress_request(message, put)
            if compressed is not None:
                saved_bytes += len(message) - len(compressed)
                parts += (pack(kind | _IS_COMPRESSED, len(compressed)), compressed)
                continue
        parts.append(pack(kind, len(message)))
        parts.append(message)
    if batch_format >= COMPRESSED_VALUES:
        parts[1] = _SAVED.pack(saved_bytes)
    return b"".join(parts)


def _first_put(kind: int, message: bytes) -> rpc_pb2.PutRequest | None:
    """A Put, or the first put of a transaction's success branch: Kubernetes writes one object per request. Each member
    compresses any other values itself."""
    if kind == Kind.AS_USER:
        _, kind, message = decode_as_user(message)
    if kind == Kind.PUT:
        return rpc_pb2.PutRequest.FromString(message)
    if kind == Kind.TXN:
        for op in rpc_pb2.TxnRequest.FromString(message).success:
            if op.HasField("request_put"):
                return op.request_put
    return None


def uncompressed_bytes(data: bytes) -> int:
    """The size of an entry's data with its values uncompressed, without decoding it."""
    if len(data) < HEAD_BYTES + _SAVED.size or data[0] < COMPRESSED_VALUES:
        return len(data)
    return len(data) + int(_SAVED.unpack_from(data, HEAD_BYTES)[0])


def measure_entry(entry: Entry) -> tuple[int, int]:
    """(requests, uncompressed bytes), which bound the work and the disk space for applying it."""
    if entry.type is EntryType.NORMAL:
        return count_requests(entry.data), uncompressed_bytes(entry.data)
    return 1, len(entry.data)


def origin_of(entry: Entry) -> tuple[int, int]:
    """(proposer, batch number), without decoding the requests. Zeros if the entry holds no batch."""
    if entry.type is not EntryType.NORMAL or len(entry.data) < HEAD_BYTES:
        return 0, 0
    _, proposer, number, _ = _HEAD.unpack_from(entry.data)
    return proposer, number


def count_requests(data: bytes) -> int:
    """Number of requests in an entry's data, without decoding them. 0 if the entry is empty or corrupt."""
    return int(_HEAD.unpack_from(data)[3]) if len(data) >= HEAD_BYTES else 0


def decode_batch(data: bytes) -> Batch:
    """Raises MalformedEntry if the data is not exactly one batch."""
    unpack, step = _ITEM.unpack_from, ITEM_BYTES
    requests: list[tuple[int, bytes]] = []
    compressed: dict[int, CompressedTail] = {}
    try:
        version, proposer, number, count = _HEAD.unpack_from(data)
        if not HASHED_RESPONSES <= version <= QUOTA_MARGINS:
            raise MalformedEntry(f"an entry has format {version}; this raftkv reads up to {QUOTA_MARGINS}: upgrade it")
        position, saved_bytes = HEAD_BYTES, 0
        if version >= COMPRESSED_VALUES:
            position, saved_bytes = position + _SAVED.size, _SAVED.unpack_from(data, position)[0]
        for _ in range(count):
            kind, size = unpack(data, position)
            position += step
            message = data[position : position + size]
            if kind >= _IS_COMPRESSED and version >= COMPRESSED_VALUES:
                kind -= _IS_COMPRESSED
                message, tail = restore_request(message)
                compressed[len(requests)] = tail
                saved_bytes -= len(message) - size
            requests.append((kind, message))
            position += size
    except error as failure:
        raise MalformedEntry(f"an entry of {len(data)} bytes ends in the middle of a request") from failure
    if position != len(data):
        raise MalformedEntry(f"the requests of an entry have {position} bytes, but the entry has {len(data)}")
    if saved_bytes:
        raise MalformedEntry(f"an entry's uncompressed size differs by {saved_bytes} bytes from that of its requests")
    return Batch(proposer, number, requests, version, compressed)


# --- requests with a user ---------------------------------------------------------------------------------------------
#
#     auth revision 8B | kind 1B | length of the user name 4B | user name, UTF-8 | request


def encode_as_user(identity: Identity, kind: int, message: bytes) -> bytes:
    """The message of an AS_USER request. kind: one of CLIENT_KINDS. identity: NO_IDENTITY if the caller is not
    authenticated."""
    assert kind in CLIENT_KINDS, "requests of members have no user"
    name = identity.user.encode()
    return _AS_USER.pack(identity.auth_revision, kind, len(name)) + name + message


def decode_as_user(data: bytes) -> tuple[Identity, int, bytes]:
    """Returns (identity, kind, message). Raises MalformedEntry."""
    try:
        revision, kind, size = _AS_USER.unpack_from(data)
        start = _AS_USER.size + size
        user = data[_AS_USER.size : start].decode()
    except (error, UnicodeDecodeError) as failure:
        raise MalformedEntry(f"a user's request of {len(data)} bytes has no valid user name") from failure
    if start > len(data):
        raise MalformedEntry(f"a user's request of {len(data)} bytes ends in the middle of the user's name")
    if kind not in CLIENT_KINDS:
        raise MalformedEntry(f"a user's request has kind {kind}, which is not for users: upgrade this raftkv")
    return Identity(user, revision), kind, data[start:]


def requests_in(entries: Iterable[Entry]) -> Iterator[tuple[int, bytes]]:
    """(kind, message) of all requests in these entries, without their users. Raises MalformedEntry."""
    for entry in entries:
        if entry.type is EntryType.NORMAL and entry.data:
            for kind, message in decode_batch(entry.data).requests:
                yield decode_as_user(message)[1:] if kind == Kind.AS_USER else (kind, message)
