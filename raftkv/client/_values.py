"""The client's result types: plain values that hold no reference to a connection or a protobuf message."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Literal, NamedTuple, Protocol, Self, TypeVar, cast

if TYPE_CHECKING:
    from raftkv.pb import kv_pb2, rpc_pb2

T = TypeVar("T")
T_co = TypeVar("T_co", covariant=True)


class Header(NamedTuple):
    """The member that responded, and its state."""

    cluster_id: int
    member_id: int
    revision: int
    """The current revision of the store, or the one that the request created."""
    raft_term: int


class KeyValue(NamedTuple):
    """A key and its value at one revision."""

    key: bytes
    value: bytes
    create_revision: int
    """Revision that created the key."""
    mod_revision: int
    """Revision of this value."""
    version: int
    """1 at creation, incremented by each put."""
    lease: int
    """Id of the attached lease, 0 if there is none."""

    @property
    def text(self) -> str:
        """The value, decoded as UTF-8."""
        return self.value.decode()


class Child(NamedTuple):
    """A key or a prefix directly below the prefix that was listed."""

    name: bytes
    """In full, so that it can be passed to `get` or `children`. A prefix ends with a slash, but so may a key."""
    is_prefix: bool
    keys: int
    """The number of keys with this prefix, at any depth; 1 for a key."""


class PutResult(NamedTuple):
    """The result of a put."""

    header: Header
    previous: KeyValue | None
    """The previous key and value, if requested and the key existed."""

    @property
    def revision(self) -> int:
        """Revision of this put."""
        return self.header.revision


class DeleteResult(NamedTuple):
    """The result of a delete; true if anything was deleted."""

    header: Header
    deleted: int
    """How many keys were deleted."""
    previous: tuple[KeyValue, ...]
    """The deleted keys and values, if requested."""

    @property
    def revision(self) -> int:
        return self.header.revision

    def __bool__(self) -> bool:
        return self.deleted > 0


class RangeResult(tuple[KeyValue, ...]):
    """A tuple of KeyValue, with details of the response."""

    header: Header
    total: int
    """The number of keys in the range, regardless of the limit."""
    more: bool
    """There are more keys than the limit allowed."""

    _revision = 0

    @classmethod
    def of(cls, kvs: Iterable[KeyValue], header: Header, total: int, more: bool) -> Self:
        result = cls(kvs)
        result.header = header
        result.total = total
        result.more = more
        return result

    @property
    def revision(self) -> int:
        """The revision as of which the keys were read. A watch from `revision + 1` misses nothing."""
        return self._revision or self.header.revision


class _Operation(Protocol[T_co]):
    """An `Op`."""

    @property
    def _serial(self) -> int: ...

    @property
    def _read(self) -> Callable[[rpc_pb2.ResponseOp], T_co]: ...


class TxnResult(NamedTuple):
    """The result of a transaction; true if all comparisons held."""

    header: Header
    succeeded: bool
    results: tuple[OpResult, ...]
    """One result for each operation, of the type that the client's method of this name returns."""

    @property
    def revision(self) -> int:
        return self.header.revision

    def of(self, op: _Operation[T]) -> T:
        """The result of one operation, with its precise type. Raises LookupError if the operation did not run."""
        serials = self.results.serials if isinstance(self.results, OpResults) else ()
        if op._serial not in serials:
            branch = "then" if self.succeeded else "otherwise"
            raise LookupError(f"this operation did not run: it is not among those of `{branch}`")
        return cast(T, self.results[serials.index(op._serial)])

    def __bool__(self) -> bool:
        return self.succeeded


OpResult = PutResult | DeleteResult | RangeResult | TxnResult | KeyValue | None


class OpResults(tuple[OpResult, ...]):
    """The results of a transaction, and the serial numbers of the operations that they belong to."""

    serials: tuple[int, ...] = ()


class Event(NamedTuple):
    """A change to one key."""

    kind: Literal["put", "delete"]
    kv: KeyValue
    """After a delete it has only `key` and `mod_revision`."""
    previous: KeyValue | None
    """The previous key and value, if requested and not compacted."""

    @property
    def key(self) -> bytes:
        return self.kv.key

    @property
    def value(self) -> bytes:
        """Empty after a delete."""
        return self.kv.value

    @property
    def text(self) -> str:
        """The value, decoded as UTF-8."""
        return self.kv.value.decode()

    @property
    def revision(self) -> int:
        """Revision of the change."""
        return self.kv.mod_revision


class WatchAnswer(NamedTuple):
    """One watch response; without events, it is a progress notification."""

    header: Header
    events: tuple[Event, ...]
    """All changes of one or more revisions. Empty: all changes were delivered up to `revision`."""

    @property
    def revision(self) -> int:
        return self.header.revision


class LeaseInfo(NamedTuple):
    """The state of a lease, with times in seconds."""

    id: int
    ttl: int
    """Seconds until it expires."""
    granted_ttl: int
    """The TTL after each renewal."""
    keys: tuple[bytes, ...]
    """The attached keys, if requested."""


class Member(NamedTuple):
    """A member of the cluster."""

    id: int
    name: str
    """Empty if it was added, but has not started yet."""
    peer_urls: tuple[str, ...]
    client_urls: tuple[str, ...]
    is_learner: bool


class Status(NamedTuple):
    """The status of one member."""

    header: Header
    version: str
    db_size: int
    db_size_in_use: int
    db_size_quota: int
    """0 from etcd before 3.6."""
    leader: int
    """Id of the leader, 0 if the member knows of none."""
    raft_index: int
    raft_applied_index: int
    raft_term: int
    is_learner: bool
    errors: tuple[str, ...]
    storage_version: str


class Alarm(NamedTuple):
    """An active alarm: NOSPACE or CORRUPT."""

    member_id: int
    kind: str
    """"NOSPACE" or "CORRUPT"."""


class HashKV(NamedTuple):
    """The hash of a member's keys."""

    header: Header
    hash: int
    compact_revision: int
    hash_revision: int


Access = Literal["read", "write", "readwrite"]


class Permission(NamedTuple):
    """A role's access to a key or a range."""

    access: Access
    key: bytes
    range_end: bytes
    """Empty if the permission is for a single key."""


# --- from messages ----------------------------------------------------------------------------------------------------


def header_of(header: rpc_pb2.ResponseHeader) -> Header:
    return Header(header.cluster_id, header.member_id, header.revision, header.raft_term)


def kv_of(kv: kv_pb2.KeyValue) -> KeyValue:
    return KeyValue(kv.key, kv.value, kv.create_revision, kv.mod_revision, kv.version, kv.lease)


def put_result(response: rpc_pb2.PutResponse) -> PutResult:
    previous = kv_of(response.prev_kv) if response.HasField("prev_kv") else None
    return PutResult(header_of(response.header), previous)


def delete_result(response: rpc_pb2.DeleteRangeResponse) -> DeleteResult:
    return DeleteResult(header_of(response.header), response.deleted, tuple(map(kv_of, response.prev_kvs)))


def range_result(response: rpc_pb2.RangeResponse, revision: int = 0) -> RangeResult:
    """`revision`: the one that was requested. The header has the current one even then."""
    result = RangeResult.of(map(kv_of, response.kvs), header_of(response.header), response.count, response.more)
    if revision > 0:
        result._revision = revision
    return result


def first_kv(response: rpc_pb2.RangeResponse) -> KeyValue | None:
    return kv_of(response.kvs[0]) if response.kvs else None
