"""Every table of the store, and the layout of its keys and values. No other file names tables.

The layouts are those of the values that a `Table` takes and returns; checksums.py has what format 3 adds in the file.

This module does not interpret revisions or leases. state/mvcc/userkeys.py keeps keys longer than LMDB's limit of 511
bytes in order; its constants are here.

All integers are big endian, so LMDB's byte order is numeric order. Pack functions raise `PackError` for impossible
values, which would otherwise surface as corruption years later. Unpack functions raise `SchemaError`, which means
corruption. The hot path may use the `Struct` constants directly, and must then check the ranges itself.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable
from struct import Struct
from typing import Final, NamedTuple

from raftkv.storage.backend.errors import PackError, SchemaError
from raftkv.storage.backend.table import Events, History, Table

SCHEMA_VERSION: Final = 3
"""Increased whenever an older raftkv would misread what a newer one writes. Checked at open (header.py)."""

UNCHECKED_VERSIONS: Final = frozenset({1, 2})
"""Formats without checksums: see `raftkv.storage.upgrade`. Of this package, only `integrity` reads them."""

MAX_USER_KEY_BYTES: Final = 1 << 30
"""A sanity check. The real limit is the request size, which the API checks."""


class Tables(NamedTuple):
    """All tables. Field names are the names on disk, and their order is that of the digests (header.py)."""

    current: Table
    """user key (<= KEY_CHUNK bytes), or chunk + LONGER -> record, or child node id. See `CURRENT_HEADER`."""
    current_ext: Table
    """node id 8B + chunk, or node id 8B + chunk + LONGER -> record, or child node id. No node has id 0."""
    events: Events
    """revision (`pack_revision`) -> etcd `Event` protobuf bytes, perhaps compressed (state/mvcc/compression.py). New
    events are appended at the end. Values are stored only here."""
    history: History
    """`short_key` of the user key -> superseded revisions, 12B each, ascending. DUPSORT | DUPFIXED."""
    blocks: Table
    """first user key of a block -> live keys and all entries in it, 8B. A boundary is never longer than KEY_CHUNK
    bytes."""
    leases: Table
    """lease id (`pack_lease_id`) -> ttl_s, remaining_s (`pack_lease`)."""
    lease_keys: Table
    """lease id 8B + `short_key` -> b"", or the full user key if `short_key` truncated it."""
    auth_users: Table
    """`short_key` of the user name -> authpb.User bytes, which hold the whole name."""
    auth_roles: Table
    """`short_key` of the role name -> authpb.Role bytes, which hold the whole name."""
    members: Table
    """member id 8B -> raftkvpb.MemberRecord bytes. The first release wrote etcdserverpb.Member, which parses the
    same."""
    members_removed: Table
    """member id 8B -> b"". An id is never reused."""
    alarms: Table
    """member id 8B + alarm type 4B -> 1 if a member has raised it, else b""."""
    meta: Table
    """one of the `Meta` keys -> value as documented there."""
    times: Table
    """first revision of a second, U64 -> that second since 1970, U64. See state/mvcc/times.py."""


DUP_TABLES: Final = frozenset({"history"})
"""Tables opened DUPSORT | DUPFIXED."""
LATER_TABLES: Final = frozenset({"times"})
"""Tables that a store of an earlier format may lack."""


# --- meta ---------------------------------------------------------------------------------------------------


class Meta:
    """Keys of the `meta` table, with the layout of their values."""

    CONSISTENT_INDEX: Final = b"consistent_index"
    """index U64, term U64 of the last log entry that this store contains."""
    STATE_HASH: Final = b"state_hash"
    """U64. Rolling hash of what the applied entries did, as of the consistent index. Absent means 0: none was
    applied."""
    LINEAGE: Final = b"lineage"
    """Where the last terms began: see state/apply/lineage.py."""
    LINEAGE_SEAL: Final = b"lineage_seal"
    """The commit up to which the lineage was maintained, and the records that earlier releases left."""
    CONF_STATE: Final = b"conf_state"
    """ConfState bytes, as `raft.codec` encodes them."""
    LOG_CREATED: Final = b"log_created"
    """b"\\x01" once this store has a WAL. If the WAL is missing after that, it was lost."""
    CURRENT_REVISION: Final = b"current_revision"
    """U64. Newest main revision, if no event shows it, because compaction removed them."""
    COMPACT_SCHEDULED: Final = b"compact_scheduled"
    """U64. The compact revision: reads of older ones are already rejected."""
    COMPACT_FINISHED: Final = b"compact_finished"
    """U64. Everything that was superseded up to here has been removed."""
    COMPACT_POSITION: Final = b"compact_position"
    """Revision key (12B). Where an unfinished compaction continues."""
    LOST_BEFORE: Final = b"lost_before"
    """U64. A salvage could not find all revisions that were superseded up to here. The store must not be read until it
    is compacted that far."""
    JUMP_DUE: Final = b"jump_due"
    """The consistent index, and U64 for `StoreState.jump_due_after`. Void if the consistent index differs: a release
    that knows no jump has served the store since, and members of that release would stop at one."""
    EXPENDABLE_HISTORY: Final = b"expendable_history"
    """b"\\x01" if the cluster was created with --initial-auto-compaction-on-quota. Not part of any hash."""
    NEXT_NODE_ID: Final = b"next_node_id"
    """U64. Next free node id of `current_ext`. No id is used twice."""
    LIVE_KEYS: Final = b"live_keys"
    """U64. Keys that are not tombstones."""
    CLUSTER_ID: Final = b"cluster_id"
    """U64."""
    MEMBER_ID: Final = b"member_id"
    """U64."""
    CLUSTER_VERSION: Final = b"cluster_version"
    """ASCII, like 3.5.0."""
    STORAGE_VERSION: Final = b"storage_version"
    """ASCII, like 3.6.0."""
    DOWNGRADE: Final = b"downgrade"
    """Target version in ASCII; absent when no downgrade is in progress."""
    AUTH_ENABLED: Final = b"auth_enabled"
    """b"\\x01" when on; absent when off."""
    AUTH_REVISION: Final = b"auth_revision"
    """U64, at least 1. Absent: 1, as before the first change."""
    TIMES_THINNED: Final = b"times_thinned"
    """U64. Key of `times` up to which only one record a minute is left."""
    QUOTA_LIMITS: Final = b"quota_limits"
    """For each quota, sorted by prefix: max bytes I64, max keys I64, length of the prefix U16, prefix. Absent without
    quotas. See state/mvcc/prefix_quotas.py."""
    QUOTA_USAGE: Final = b"quota_usage"
    """The revision at which the usage was valid U64, then for each quota: bytes I64, keys I64."""


U64: Final = Struct(">Q")
_U64_MAX: Final = (1 << 64) - 1
_I64_MAX: Final = (1 << 63) - 1
_U32_MAX: Final = (1 << 32) - 1

CONSISTENT_INDEX: Final = Struct(">QQ")
"""index, term."""


def pack_u64(value: int) -> bytes:
    """8 bytes. Raises PackError outside 0 .. 2^64-1."""
    if not 0 <= value <= _U64_MAX:
        raise PackError(f"{value} is not an unsigned 64-bit integer")
    return U64.pack(value)


def unpack_u64(raw: bytes) -> int:
    if len(raw) != 8:
        raise SchemaError(f"expected 8 bytes, got {len(raw)}")
    return int.from_bytes(raw, "big")


def pack_consistent_index(index: int, term: int) -> bytes:
    """16 bytes: index, term. Raft has no entry 0; (0, 0) means that nothing was applied yet."""
    if not (0 <= index <= _U64_MAX and 0 <= term <= _U64_MAX) or (index == 0) != (term == 0):
        raise PackError(f"no entry has index {index} and term {term}")
    return CONSISTENT_INDEX.pack(index, term)


def unpack_consistent_index(raw: bytes) -> tuple[int, int]:
    """(index, term)."""
    if len(raw) != CONSISTENT_INDEX.size:
        raise SchemaError(f"consistent index: expected {CONSISTENT_INDEX.size} bytes, got {len(raw)}")
    index, term = CONSISTENT_INDEX.unpack(raw)
    if (index == 0) != (term == 0):
        raise SchemaError(f"consistent index: no entry has index {index} and term {term}")
    return index, term


class StoredLineage(NamedTuple):
    records: bytes
    seal: bytes
    position: bytes
    """The consistent index and the state hash, which every release maintains."""


NO_LINEAGE: Final = StoredLineage(b"", b"", b"")


def read_lineage(get: Callable[[bytes], bytes | None]) -> StoredLineage:
    """`get` reads a key of `meta`."""
    records = get(Meta.LINEAGE)
    if records is None:  # a restore deletes it, and leaves the seal
        return NO_LINEAGE
    position = (get(Meta.CONSISTENT_INDEX) or b"") + (get(Meta.STATE_HASH) or b"")
    return StoredLineage(records, get(Meta.LINEAGE_SEAL) or b"", position)


# --- revisions ----------------------------------------------------------------------------------------------

REVISION: Final = Struct(">QI")
"""main (8B), sub (4B): key in `events`, value in `history`."""
REVISION_BYTES: Final = REVISION.size


def pack_revision(main: int, sub: int) -> bytes:
    """12 bytes. Main revisions are int64 and start at 1; 0 is allowed as a lower bound."""
    if not (0 <= main <= _I64_MAX and 0 <= sub <= _U32_MAX):
        raise PackError(f"({main}, {sub}) is not a revision")
    return REVISION.pack(main, sub)


def unpack_revision(raw: bytes) -> tuple[int, int]:
    """(main, sub)."""
    if len(raw) != REVISION_BYTES:
        raise SchemaError(f"revision: expected {REVISION_BYTES} bytes, got {len(raw)}")
    main, sub = REVISION.unpack(raw)
    if main > _I64_MAX:
        raise SchemaError(f"revision: {main} is beyond int64")
    return main, sub


# --- current ------------------------------------------------------------------------------------------------

CURRENT_HEADER: Final = Struct(">QIQQq")
"""mod main, mod sub, create, version, lease. Then LIVE, or nothing for a tombstone, whose last three are 0."""
CURRENT_HEADER_BYTES: Final = CURRENT_HEADER.size
LIVE: Final = b"\x00"
"""Follows the header of a live key. So a record's length says whether the key is alive. Its value is in `events`, at
the revision with which the record starts."""


# --- user keys ----------------------------------------------------------------------------------------------
#
# Where the order of keys matters (`current`), a long key is split into chunks of KEY_CHUNK bytes. The entry `chunk +
# LONGER` means "there are longer keys with this prefix". Its value is a node id, under which `current_ext` holds their
# next chunks, and so on. `chunk + LONGER` sorts directly after the key `chunk` and before every greater chunk. It
# cannot be mistaken for a user key, because no stored user key has KEY_CHUNK + 1 bytes. Where the order does not
# matter, one table key for each user key is enough: `short_key`.

KEY_CHUNK: Final = 480
LONGER: Final = b"\x00"
NODE_ID_BYTES: Final = 8

SHORT_KEY_PREFIX_BYTES: Final = 464
_DIGEST_BYTES: Final = 32
TRUNCATED_KEY_BYTES: Final = SHORT_KEY_PREFIX_BYTES + _DIGEST_BYTES
"""Length of the short form of every key longer than KEY_CHUNK. No untruncated key has this length."""


def short_key(user_key: bytes) -> bytes:
    """A table key for any user key: itself up to KEY_CHUNK bytes, else 464 bytes of it + SHA-256 of all."""
    if len(user_key) <= KEY_CHUNK:
        if not user_key:
            raise PackError("an empty key cannot be stored")
        return user_key
    if len(user_key) > MAX_USER_KEY_BYTES:
        raise PackError(f"a key of {len(user_key)} bytes")
    return user_key[:SHORT_KEY_PREFIX_BYTES] + hashlib.sha256(user_key).digest()


def is_truncated(short: bytes) -> bool:
    """Whether `short_key` truncated the key. The full user key is then stored elsewhere."""
    return len(short) == TRUNCATED_KEY_BYTES


# --- leases, members, alarms --------------------------------------------------------------------------------

LEASE_ID: Final = Struct(">q")
LEASE: Final = Struct(">qq")
"""ttl_s, remaining_s (0 = no checkpoint yet)."""
ALARM: Final = Struct(">QI")
"""member id, alarm type."""


def pack_lease_id(lease_id: int) -> bytes:
    """8 bytes, signed (ids are int64 for clients; 0 means "no lease" and is rejected)."""
    if lease_id == 0 or not -_I64_MAX - 1 <= lease_id <= _I64_MAX:
        raise PackError(f"{lease_id} is not a lease id")
    return LEASE_ID.pack(lease_id)


def unpack_lease_id(raw: bytes) -> int:
    if len(raw) != LEASE_ID.size:
        raise SchemaError(f"lease id: expected {LEASE_ID.size} bytes, got {len(raw)}")
    lease_id = int.from_bytes(raw, "big", signed=True)
    if lease_id == 0:
        raise SchemaError("0 is not a lease id")
    return lease_id


def pack_lease(ttl_s: int, remaining_s: int) -> bytes:
    if not (0 < ttl_s <= _I64_MAX and 0 <= remaining_s <= ttl_s):
        raise PackError(f"lease: ttl {ttl_s} s, remaining {remaining_s} s")
    return LEASE.pack(ttl_s, remaining_s)


def unpack_lease(raw: bytes) -> tuple[int, int]:
    """(ttl_s, remaining_s)."""
    if len(raw) != LEASE.size:
        raise SchemaError(f"lease: expected {LEASE.size} bytes, got {len(raw)}")
    ttl_s, remaining_s = LEASE.unpack(raw)
    if not (ttl_s > 0 and 0 <= remaining_s <= ttl_s):
        raise SchemaError(f"lease: ttl {ttl_s} s, remaining {remaining_s} s")
    return ttl_s, remaining_s


def pack_lease_key(lease_id: int, user_key: bytes) -> tuple[bytes, bytes]:
    """(key, value) in `lease_keys`; the value is b"" unless the user key was truncated."""
    short = short_key(user_key)
    return pack_lease_id(lease_id) + short, user_key if is_truncated(short) else b""


def unpack_lease_key(key: bytes, value: bytes) -> tuple[int, bytes]:
    """(lease id, user key)."""
    lease_id, short = unpack_lease_id(key[:8]), key[8:]
    if not is_truncated(short):
        if value or not 0 < len(short) <= KEY_CHUNK:
            raise SchemaError("lease_keys: a short key has a value, or an invalid length")
        return lease_id, short
    if len(value) <= KEY_CHUNK or short_key(value) != short:
        raise SchemaError("lease_keys: the full key does not match its short form")
    return lease_id, value


def pack_alarm(member_id: int, alarm_type: int) -> bytes:
    """12 bytes: member id, alarm type (1 = NOSPACE, 2 = CORRUPT)."""
    if not (0 <= member_id <= _U64_MAX and 0 < alarm_type <= _U32_MAX):
        raise PackError(f"alarm {alarm_type} of member {member_id:x}")
    return ALARM.pack(member_id, alarm_type)


def unpack_alarm(raw: bytes) -> tuple[int, int]:
    """(member id, alarm type)."""
    if len(raw) != ALARM.size:
        raise SchemaError(f"alarm: expected {ALARM.size} bytes, got {len(raw)}")
    member_id, alarm_type = ALARM.unpack(raw)
    if alarm_type == 0:
        raise SchemaError("alarm: type 0 is not an alarm")
    return member_id, alarm_type
