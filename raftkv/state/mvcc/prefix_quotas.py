"""The quotas of key prefixes, with their usage. `state/apply/prefix_quotas.py` enforces them.

Usage is the number of live keys under a prefix, and the bytes of these keys and their values before compression. So it
is the same on every member, whatever its settings and however far it has compacted.

Two records of `meta` hold all quotas. The limits are written when they change. The usage fits into one page, and is
written with every commit.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable, Iterator
from struct import Struct, error
from typing import Final

from raftkv.state.mvcc.codec import parse_event
from raftkv.state.mvcc.records import event_at, is_live
from raftkv.state.mvcc.userkeys import get_record, walk
from raftkv.storage.backend.errors import SchemaError
from raftkv.storage.backend.handles import ReadTxn, WriteTxn
from raftkv.storage.backend.schema import REVISION_BYTES, Meta, Tables, pack_u64
from raftkv.storage.backend.table import Record

MAX_QUOTAS: Final = 250
MAX_PREFIX_BYTES: Final = 256

_LIMITS: Final = Struct(">qqH")
_USAGE: Final = Struct(">qq")
MAX_LIMITS_BYTES: Final = MAX_QUOTAS * (_LIMITS.size + MAX_PREFIX_BYTES)
UNCOUNTED_USAGE: Final = bytes(8 + MAX_QUOTAS * _USAGE.size)
"""As the record of the usage, this makes the next `load_quotas` count it."""

MAX_UPDATE_BYTES: Final = 16 << 10
UPDATE_FACTOR: Final = 2
MAX_MARK_BYTES: Final = 256
MARK_FACTOR: Final = 4
MIN_MARGIN_BASE_BYTES: Final = 64 << 10


def byte_ceiling(max_bytes: int, added_bytes: int) -> int:
    """How far a write that adds these bytes, and no key, may raise the usage. Changing this needs a new entry format.

    Kubernetes deletes an object by first adding a timestamp and finalizers, then updating its status. Values may be
    encrypted, so such updates can be told only by their size. The smallest get the highest ceiling, so that objects can
    still be marked as deleted when other updates have used up their margin."""
    if added_bytes > MAX_UPDATE_BYTES:
        return max_bytes
    return max(max_bytes, MIN_MARGIN_BASE_BYTES) * (MARK_FACTOR if added_bytes <= MAX_MARK_BYTES else UPDATE_FACTOR)


class PrefixQuota:
    __slots__ = ("max_bytes", "max_keys", "prefix", "rejections", "used_bytes", "used_keys")

    def __init__(
        self, prefix: bytes, max_bytes: int, max_keys: int, used_bytes: int = 0, used_keys: int = 0, rejections: int = 0
    ) -> None:
        """A limit of 0 means no limit."""
        self.prefix: Final = prefix
        self.max_bytes: Final = max_bytes
        self.max_keys: Final = max_keys
        self.used_bytes = used_bytes
        self.used_keys = used_keys
        self.rejections = rejections
        """Rejected writes since the store was loaded, for metrics."""

    def with_limits(self, max_bytes: int, max_keys: int) -> PrefixQuota:
        return PrefixQuota(self.prefix, max_bytes, max_keys, self.used_bytes, self.used_keys, self.rejections)


class PrefixQuotas:
    """A fixed set of quotas: only their usage changes. Setting or removing a quota creates a new set."""

    __slots__ = ("_enclosing", "_prefixes", "all")

    def __init__(self, quotas: list[PrefixQuota]) -> None:
        self.all: Final = sorted(quotas, key=lambda each: each.prefix)
        self._prefixes = [each.prefix for each in self.all]
        self._enclosing: list[list[PrefixQuota]] = []
        """For each quota: those whose prefixes contain it, outermost first, and then itself."""
        chain: list[PrefixQuota] = []
        for quota in self.all:
            chain = [each for each in chain if quota.prefix.startswith(each.prefix)]
            chain.append(quota)
            self._enclosing.append(chain)

    def covering(self, key: bytes) -> list[PrefixQuota]:
        """The quotas that apply to a key, outermost first."""
        # Whatever sorts between a prefix of the key and the key itself starts with that prefix too.
        at = bisect_right(self._prefixes, key)
        return [each for each in self._enclosing[at - 1] if key.startswith(each.prefix)] if at else []

    def outermost(self) -> list[bytes]:
        """The prefixes that are not inside another one, in order."""
        return [chain[0].prefix for chain in self._enclosing if len(chain) == 1]

    def copy(self) -> PrefixQuotas:
        return PrefixQuotas([each.with_limits(each.max_bytes, each.max_keys) for each in self.all])

    def write_usage(self, txn: WriteTxn, tables: Tables, revision: int) -> None:
        usage = b"".join([_USAGE.pack(each.used_bytes, each.used_keys) for each in self.all])
        tables.meta.put(txn, Meta.QUOTA_USAGE, pack_u64(revision) + usage)


def write_quotas(
    txn: WriteTxn, tables: Tables, quotas: list[PrefixQuota], reserve: Callable[[int], None]
) -> PrefixQuotas | None:
    """Replaces all quotas on disk, and returns the value for `StoreState.quotas`. `reserve`: as for a Writer."""
    if not quotas:
        delete_quotas(txn, tables)
        return None
    new = PrefixQuotas(quotas)
    limits = b"".join([_LIMITS.pack(each.max_bytes, each.max_keys, len(each.prefix)) + each.prefix for each in new.all])
    reserve(len(limits))
    tables.meta.put(txn, Meta.QUOTA_LIMITS, limits)
    return new


def delete_quotas(txn: WriteTxn, tables: Tables) -> None:
    tables.meta.delete(txn, Meta.QUOTA_LIMITS)
    tables.meta.delete(txn, Meta.QUOTA_USAGE)


def load_quotas(txn: ReadTxn, tables: Tables, revision: int) -> PrefixQuotas | None:
    """`revision`: the store's current one. Raises SchemaError."""
    limits = tables.meta.get(txn, Meta.QUOTA_LIMITS) or b""
    if not limits:
        return None
    usage = tables.meta.get(txn, Meta.QUOTA_USAGE) or b""
    quotas: list[PrefixQuota] = []
    at = 0
    try:
        while at < len(limits):
            max_bytes, max_keys, size = _LIMITS.unpack_from(limits, at)
            at += _LIMITS.size + size
            used_bytes, used_keys = _USAGE.unpack_from(usage, 8 + len(quotas) * _USAGE.size)
            quotas.append(PrefixQuota(limits[at - size : at], max_bytes, max_keys, used_bytes, used_keys))
    except error as failure:
        raise SchemaError(f"meta: the quotas cannot be read: {failure}") from failure
    if at != len(limits):
        raise SchemaError("meta: the quotas end in the middle of a prefix")
    if usage[:8] != pack_u64(revision):  # a release without quotas has written to this store
        for quota in quotas:
            _recount(txn, tables, quota)
    return PrefixQuotas(quotas)


def _recount(txn: ReadTxn, tables: Tables, quota: PrefixQuota) -> None:
    quota.used_bytes = quota.used_keys = 0
    for key, size_bytes in sizes(txn, tables, walk(txn, tables, quota.prefix, None)):
        if not key.startswith(quota.prefix):
            break
        if size_bytes:
            quota.used_bytes += size_bytes
            quota.used_keys += 1


def size_of(txn: ReadTxn, tables: Tables, key: bytes) -> int:
    """The bytes that a key counts for; 0 if it does not exist."""
    record = get_record(txn, tables, key)
    return 0 if record is None else _size(txn, tables, key, record)


def sizes(txn: ReadTxn, tables: Tables, records: Iterator[Record]) -> Iterator[tuple[bytes, int]]:
    """(key, `size_of`) for each key of a walk."""
    for key, record in records:
        yield key, _size(txn, tables, key, record)


def _size(txn: ReadTxn, tables: Tables, key: bytes, record: bytes) -> int:
    if not is_live(record):
        return 0
    return len(key) + len(parse_event(event_at(txn, tables, record[:REVISION_BYTES])).value)
