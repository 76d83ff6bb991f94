"""raftkv's tables as the buckets of etcd's database. `buckets.py` has their layout.

etcd's format has no digests, so a record that is missing here could never be noticed later. A verification of the file
does not exclude that: it reads another commit, at another time. So each table is read with `all_items`.
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping, Sequence
from itertools import islice
from typing import TYPE_CHECKING, Final

from raftkv.pb import auth_pb2, rpc_pb2
from raftkv.pb.etcdfiles_pb2 import Lease
from raftkv.raft.codec.records import decode_conf_state
from raftkv.state.etcdfiles import buckets
from raftkv.state.etcdfiles.bbolt.writer import Bucket, Item, SmallBucket
from raftkv.state.etcdfiles.buckets import REVISION, REVISION_BYTES, TOMBSTONE
from raftkv.state.membership.members import Member
from raftkv.state.mvcc.codec import DELETE_TYPE, KV_TAG, event_key, key_only, key_value
from raftkv.state.mvcc.compression import COMPRESSED, decompress_event, event_bytes
from raftkv.storage.backend.errors import SchemaError
from raftkv.storage.backend.schema import (
    Meta,
    pack_u64,
    unpack_alarm,
    unpack_consistent_index,
    unpack_lease,
    unpack_lease_id,
    unpack_u64,
)

if TYPE_CHECKING:
    from raftkv.storage.backend.handles import ReadTxn, ViewTxn
    from raftkv.storage.backend.schema import Tables
    from raftkv.storage.backend.snapshot.live_store import LiveStore
    from raftkv.storage.backend.table import Table

FORMAT: Final = b"3.6.0"
"""The oldest storage version that describes the output. etcd 3.6 rejects a later version, although 3.7 has the same
format."""
_SUB: Final = b"_\0\0\0\0"
"""Between the 8 bytes of a main revision and the 4 bytes of raftkv's sub revision, which has 8 bytes in etcd."""
_KV_HEAD_BYTES: Final = 2
"""An event has at least this many more bytes than its KeyValue."""
_BATCH: Final = 1000


def etcd_buckets(store: LiveStore) -> list[Bucket]:
    """All buckets that etcd expects. Raises CorruptionError, SchemaError; for the buckets `key` and `lease`, only when
    they are read."""
    txn, tables = store.txn, store.tables
    meta = dict(tables.meta.all_items(txn))
    return [
        KeyBucket(txn, store.views, tables.events),
        LeaseBucket(txn, tables.leases),
        SmallBucket(buckets.META, _meta(meta)),
        SmallBucket(buckets.ALARM, _alarms(txn, tables.alarms)),
        SmallBucket(buckets.AUTH, _auth(meta)),
        SmallBucket(buckets.AUTH_USERS, _users(txn, tables)),
        SmallBucket(buckets.AUTH_ROLES, _roles(txn, tables)),
        # Omits the cluster version: the members negotiate one, and an older etcd rejects a newer version.
        SmallBucket(buckets.CLUSTER, ()),
        SmallBucket(buckets.MEMBERS, _members(txn, tables)),
        SmallBucket(buckets.MEMBERS_REMOVED, _removed(txn, tables)),
    ]


class KeyBucket:
    """All revisions of all keys."""

    name = buckets.KEY
    longest_key = REVISION_BYTES + len(TOMBSTONE)

    def __init__(self, txn: ReadTxn, views: ViewTxn, events: Table) -> None:
        self._txn = txn
        self._views = views
        self._events = events

    def sizes(self) -> Iterator[Sequence[int]]:
        """Overestimates by a few bytes at most. Reads only the start of a long value, which `items` verifies later."""
        more = REVISION_BYTES - _KV_HEAD_BYTES
        events = self._views.cursor(self._events.db).iternext(keys=False)
        while batch := [event_bytes(event) + more for event in islice(events, _BATCH)]:
            yield batch

    def items(self) -> Iterator[Item]:
        for revision, event in self._events.all_items(self._txn):
            key = revision[:8] + _SUB + revision[8:]
            first = event[0]
            if first == KV_TAG:
                yield key, event[2:] if event[1] < 0x80 else key_value(event)  # a faster key_value
            elif first == DELETE_TYPE:
                yield key + TOMBSTONE, key_only(event_key(event))
            elif first == COMPRESSED:
                yield key, key_value(decompress_event(event))
            else:
                raise SchemaError(f"events: an event begins with {first:#04x}")


class LeaseBucket:
    """All leases. There may be millions.

    Their checkpoints are left out. Without its gate LeaseCheckpoint, etcd never clears RemainingTTL: it would confirm
    the whole TTL at each renewal, and end the lease after the checkpoint's time."""

    name = buckets.LEASE
    longest_key = 8

    def __init__(self, txn: ReadTxn, leases: Table) -> None:
        self._txn = txn
        self._leases = leases

    def sizes(self) -> Iterator[Sequence[int]]:
        items = self.items()
        while batch := [len(key) + len(value) for key, value in islice(items, _BATCH)]:
            yield batch

    def items(self) -> Iterator[Item]:
        for key, value in self._leases.all_items(self._txn):
            ttl_s, _ = unpack_lease(value)
            yield key, Lease(ID=unpack_lease_id(key), TTL=ttl_s).SerializeToString()


def _meta(meta: Mapping[bytes, bytes]) -> Iterator[Item]:
    index, term = unpack_consistent_index(meta.get(Meta.CONSISTENT_INDEX) or bytes(16))
    yield buckets.Meta.CONSISTENT_INDEX, pack_u64(index)
    yield buckets.Meta.TERM, pack_u64(term)
    compaction = (
        (buckets.Meta.SCHEDULED_COMPACTION, (Meta.COMPACT_SCHEDULED, Meta.LOST_BEFORE)),
        (buckets.Meta.FINISHED_COMPACTION, (Meta.COMPACT_FINISHED,)),
    )
    for name, keys in compaction:
        revision = max(meta.get(key) or b"" for key in keys)
        if revision:
            yield name, REVISION.pack(unpack_u64(revision), b"_", 0)
    conf_state = meta.get(Meta.CONF_STATE)
    if conf_state is not None:
        yield buckets.Meta.CONF_STATE, _conf_state(conf_state)
    if meta.get(Meta.STORAGE_VERSION) is not None:
        yield buckets.Meta.STORAGE_VERSION, FORMAT


def _conf_state(raw: bytes) -> bytes:
    conf = decode_conf_state(raw)
    ids = {"voters": conf.voters, "learners": conf.learners}
    return _as_json({**{name: each for name, each in ids.items() if each}, "auto_leave": False})


def _alarms(txn: ReadTxn, alarms: Table) -> Iterator[Item]:
    for key, _ in alarms.all_items(txn):
        member_id, alarm = unpack_alarm(key)
        yield rpc_pb2.AlarmMember(memberID=member_id, alarm=alarm).SerializeToString(), b""  # type: ignore[arg-type]


def _auth(meta: Mapping[bytes, bytes]) -> Iterator[Item]:
    yield buckets.Auth.ENABLED, b"\0" if meta.get(Meta.AUTH_ENABLED) is None else b"\1"
    yield buckets.Auth.REVISION, meta.get(Meta.AUTH_REVISION) or pack_u64(1)


def _users(txn: ReadTxn, tables: Tables) -> Iterator[Item]:
    for _, user in tables.auth_users.all_items(txn):
        yield auth_pb2.User.FromString(user).name, user


def _roles(txn: ReadTxn, tables: Tables) -> Iterator[Item]:
    for _, role in tables.auth_roles.all_items(txn):
        yield auth_pb2.Role.FromString(role).name, role


def _members(txn: ReadTxn, tables: Tables) -> Iterator[Item]:
    for _, raw in tables.members.all_items(txn):
        member = Member.from_bytes(raw)
        fields: dict[str, object] = {"id": member.id, "peerURLs": member.peer_urls}
        if member.is_learner:
            fields["isLearner"] = True
        if member.name:
            fields["name"] = member.name
        if member.client_urls:
            fields["clientURLs"] = member.client_urls
        yield b"%x" % member.id, _as_json(fields)


def _removed(txn: ReadTxn, tables: Tables) -> Iterator[Item]:
    for key, _ in tables.members_removed.all_items(txn):
        yield b"%x" % unpack_u64(key), b"removed"


def _as_json(value: object) -> bytes:
    return json.dumps(value, separators=(",", ":")).encode()
