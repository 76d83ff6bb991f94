"""For each gRPC method, the requests with which one client can cause the most work."""

from collections.abc import Iterator

from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.message import Message

from raftkv.pb import inspect_pb2, lock_pb2, quota_pb2, rpc_pb2
from raftkv.pb.rpc_pb2 import Compare, RangeRequest, RequestOp, TxnRequest

MAX_TXN_OPS = 128
LARGEST_BYTES = 1_500_000
LEASE = 7
SMALL = {"key": b"small/", "range_end": b"small0"}
"""6,000 small keys, all attached to LEASE."""
LARGE = {"key": b"large/", "range_end": b"large0"}
"""A few values of 1 MB, and a few keys of that length."""
OLD_REVISION = 45


def content() -> Iterator[TxnRequest]:
    for first in range(0, 6000, 120):
        yield TxnRequest(success=[put(b"small/%05d" % n, lease=LEASE) for n in range(first, first + 120)])
    for number in range(4):
        yield TxnRequest(success=[put(b"large/%d" % number, value=bytes(range(250)) * 4000)])
        yield TxnRequest(success=[put(b"large/%d" % number + b"k" * 1_000_000)])


def put(key: bytes, **fields) -> RequestOp:
    return RequestOp(request_put=rpc_pb2.PutRequest(key=key, **fields))


def nested(operation, width: int = 63) -> TxnRequest:
    """By default, as many operations as a transaction may have without being checked in steps."""
    inner = [TxnRequest(success=[operation(outer * width + n) for n in range(width)]) for outer in range(width)]
    return TxnRequest(success=[RequestOp(request_txn=each) for each in inner])


def largest(kind: type[Message]) -> Message:
    """A request whose first text field, or else an unknown field, is as long as a request may be."""
    request = kind()
    for field in kind.DESCRIPTOR.fields:
        if field.type in (FieldDescriptor.TYPE_BYTES, FieldDescriptor.TYPE_STRING):
            text = "x" * LARGEST_BYTES if field.type == FieldDescriptor.TYPE_STRING else b"x" * LARGEST_BYTES
            if field.is_repeated:
                getattr(request, field.name).extend([text[:1]] * (LARGEST_BYTES // 3))
            else:
                setattr(request, field.name, text)
            return request
    return kind.FromString(b"\xc2\x3e\xe0\xc6\x5b" + bytes(LARGEST_BYTES))  # field 1000


_RANGES = [
    RangeRequest(**SMALL),
    RangeRequest(**SMALL, keys_only=True, serializable=True),
    RangeRequest(**SMALL, revision=OLD_REVISION, count_only=True),
    RangeRequest(**SMALL, sort_order="DESCEND", sort_target="MOD", limit=1),
    RangeRequest(**LARGE, count_only=True),
    RangeRequest(key=b"large/0"),
]
_SOME_SMALL = {"key": b"small/", "range_end": b"small/02000"}
"""For writes. The other client's put waits in the Raft log behind all their copies, and must not time out."""
_WATCH = rpc_pb2.WatchCreateRequest

EXPENSIVE: dict[str, list[Message]] = {
    "etcdserverpb.KV/Range": _RANGES,
    "etcdserverpb.KV/RangeStream": _RANGES[:4],
    "etcdserverpb.KV/Put": [rpc_pb2.PutRequest(key=b"other", value=b"v")],
    "etcdserverpb.KV/DeleteRange": [rpc_pb2.DeleteRangeRequest(key=b"x", range_end=b"y", prev_kv=True)],
    "etcdserverpb.KV/Txn": [
        nested(lambda n: put(b"other/%d" % n)),
        nested(lambda n: RequestOp(request_range=RangeRequest(key=b"small/%05d" % n))),
        TxnRequest(compare=[Compare(**_SOME_SMALL, target="VERSION", result="GREATER")], success=[put(b"other")]),
        # This one takes several steps. Its value makes it so large that only a third as many copies are sent.
        TxnRequest(
            compare=[Compare(**SMALL, target="VERSION", result="GREATER")], success=[put(b"other", value=bytes(32_000))]
        ),
        TxnRequest(success=[RequestOp(request_range=RangeRequest(**SMALL, keys_only=True))] * MAX_TXN_OPS),
        TxnRequest(compare=[Compare()] * 100_000),
    ],
    "etcdserverpb.Watch/Watch": [
        rpc_pb2.WatchRequest(create_request=_WATCH(**SMALL, start_revision=1, prev_kv=True)),
        rpc_pb2.WatchRequest(create_request=_WATCH(key=b"victim")),
        rpc_pb2.WatchRequest(create_request=_WATCH(key=b"k", filters=[0] * LARGEST_BYTES)),
    ],
    "etcdserverpb.Lease/LeaseGrant": [rpc_pb2.LeaseGrantRequest(TTL=3600)],
    "etcdserverpb.Lease/LeaseKeepAlive": [rpc_pb2.LeaseKeepAliveRequest(ID=LEASE)],
    "etcdserverpb.Lease/LeaseTimeToLive": [rpc_pb2.LeaseTimeToLiveRequest(ID=LEASE, keys=True)],
    "v3lockpb.Lock/Lock": [lock_pb2.LockRequest(name=b"lock"), lock_pb2.LockRequest(name=b"small")],
    "raftkvpb.Inspect/Children": [
        inspect_pb2.ChildrenRequest(prefix=b"small/"),
        inspect_pb2.ChildrenRequest(prefix=b"small/", largest_first=True, limit=5000),
    ],
    "raftkvpb.Inspect/Find": [inspect_pb2.FindRequest(text=text, limit=5000) for text in (b"l", b"nowhere")],
    "raftkvpb.Quota/Set": [quota_pb2.QuotaSetRequest(prefix=each["key"], max_keys=1 << 40) for each in (SMALL, LARGE)],
}
"""Requests that cause more work than their size suggests."""

_ORDINARY = {
    "etcdserverpb.KV": "Compact",
    "etcdserverpb.Lease": "LeaseRevoke LeaseLeases",
    "etcdserverpb.Cluster": "MemberList MemberAdd MemberRemove MemberUpdate MemberPromote",
    "etcdserverpb.Maintenance": "Status Alarm Defragment Hash HashKV Snapshot MoveLeader Downgrade",
    "etcdserverpb.Auth": """Authenticate AuthEnable AuthDisable AuthStatus UserAdd UserGet UserList UserDelete
        UserChangePassword UserGrantRole UserRevokeRole RoleAdd RoleGet RoleList RoleDelete RoleGrantPermission
        RoleRevokePermission""",
    "v3lockpb.Lock": "Unlock",
    "v3electionpb.Election": "Campaign Proclaim Leader Observe Resign",
    "raftkvpb.History": "RevisionAt TimeOf",
    "raftkvpb.Inspect": "Cluster Samples Settings Usage Watchers Requests Authors Changes Value",
    "raftkvpb.Quota": "Remove List",
    "raftkvpb.Backup": "Entries",
    "grpc.health.v1.Health": "Check List Watch",
    "grpc.reflection.v1.ServerReflection": "ServerReflectionInfo",
    "grpc.reflection.v1alpha.ServerReflection": "ServerReflectionInfo",
}
"""Methods for which the empty request or the largest one is the worst. Check that before you add one."""

CASES = {f"{service}/{name}": [] for service, names in _ORDINARY.items() for name in names.split()} | EXPENSIVE
