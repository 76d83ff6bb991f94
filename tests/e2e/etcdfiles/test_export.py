"""Exporting each of raftkv's tables as an etcd bucket. test_snapshots_for_etcd.py checks that etcd starts from them."""

from __future__ import annotations

import json
import os
from pathlib import Path

import pytest

from raftkv.pb import auth_pb2, etcdfiles_pb2, rpc_pb2
from raftkv.raft.codec.records import encode_conf_state
from raftkv.raft.types import ConfState
from raftkv.state.etcdfiles.export import etcd_buckets
from raftkv.state.membership.members import Member
from raftkv.storage.backend.backend import Backend
from raftkv.storage.backend.errors import SchemaError
from raftkv.storage.backend.schema import (
    Meta,
    pack_alarm,
    pack_consistent_index,
    pack_lease,
    pack_lease_id,
    pack_revision,
    pack_u64,
    short_key,
)
from raftkv.storage.backend.snapshot.live_store import LiveStore

Buckets = dict[bytes, dict[bytes, bytes]]
EMPTY = {
    *(b"alarm", b"auth", b"authRoles", b"authUsers", b"cluster"),
    *(b"key", b"lease", b"members", b"members_removed", b"meta"),
}


def export(directory: Path, items: dict[str, dict[bytes, bytes]]) -> Buckets:
    """Export a store with these records. `items`: table -> key -> value."""
    backend = Backend.open(directory, map_size_bytes=16 << 20)
    txn = backend.begin_write()
    for table, records in items.items():
        for key, value in records.items():
            getattr(backend.tables, table).put(txn, key, value)
    backend.close()  # LMDB opens a file only once in a process
    fd = os.open(directory / "data.mdb", os.O_RDONLY)
    store = LiveStore(fd)
    try:
        found = {}
        for bucket in etcd_buckets(store):
            planned = [size for sizes in bucket.sizes() for size in sizes]
            written = list(bucket.items())
            assert [key for key, _ in written] == sorted(key for key, _ in written)
            assert all(len(key) <= bucket.longest_key for key, _ in written)
            true = [len(key) + len(value) for key, value in written]
            assert all(less <= more for less, more in zip(true, planned, strict=True))
            found[bucket.name] = dict(written)
        return found
    finally:
        store.close()
        os.close(fd)


def test_a_new_store_has_all_buckets(tmp_path: Path) -> None:
    found = export(tmp_path, {})
    assert found.keys() == EMPTY
    assert found[b"auth"] == {b"authEnabled": b"\0", b"authRevision": pack_u64(1)}


def test_leases_lose_their_checkpoints(tmp_path: Path) -> None:
    table = {pack_lease_id(7): pack_lease(60, 0), pack_lease_id(-9): pack_lease(600, 41)}
    leases = export(tmp_path, {"leases": table})[b"lease"]
    assert [etcdfiles_pb2.Lease.FromString(leases[pack_lease_id(each)]) for each in (7, -9)] == [
        etcdfiles_pb2.Lease(ID=7, TTL=60),
        etcdfiles_pb2.Lease(ID=-9, TTL=600),
    ]


def test_meta_has_raft_and_compaction(tmp_path: Path) -> None:
    conf = ConfState(voters=(1, 2**63 + 5), learners=(3,))
    table = {
        Meta.CONSISTENT_INDEX: pack_consistent_index(70, 4),
        Meta.CONF_STATE: encode_conf_state(conf),
        Meta.COMPACT_SCHEDULED: pack_u64(30),
        Meta.COMPACT_FINISHED: pack_u64(20),
        Meta.STORAGE_VERSION: b"3.7.0",
    }
    meta = export(tmp_path, {"meta": table})[b"meta"]
    assert json.loads(meta.pop(b"confState")) == {"voters": [1, 2**63 + 5], "learners": [3], "auto_leave": False}
    assert meta == {
        b"consistent_index": pack_u64(70),
        b"term": pack_u64(4),
        b"scheduledCompactRev": pack_u64(30) + b"_" + bytes(8),
        b"finishedCompactRev": pack_u64(20) + b"_" + bytes(8),
        b"storageVersion": b"3.6.0",  # etcd 3.6 can read it too
    }


def test_members_have_the_format_of_etcd(tmp_path: Path) -> None:
    members = [
        Member(0xB, ("http://b:2380",), "b", ("http://b:2379",)),
        Member(0xA1, ("http://a:2380",), is_learner=True),
    ]
    table = {pack_u64(each.id): each.to_record().SerializeToString() for each in members}
    found = export(tmp_path, {"members": table, "members_removed": {pack_u64(0xC): b""}})
    assert {key: json.loads(value) for key, value in found[b"members"].items()} == {
        b"b": {"id": 0xB, "peerURLs": ["http://b:2380"], "name": "b", "clientURLs": ["http://b:2379"]},
        b"a1": {"id": 0xA1, "peerURLs": ["http://a:2380"], "isLearner": True},
    }
    assert found[b"members_removed"] == {b"c": b"removed"}


def test_users_and_roles_keep_their_full_names(tmp_path: Path) -> None:
    """LMDB keys are truncated for long names, and then sort in a different order."""
    names = [b"n" * 490 + b"b", b"n" * 490 + b"a", b"short"]
    users = {name: auth_pb2.User(name=name, roles=["r"]).SerializeToString() for name in names}
    roles = {name: auth_pb2.Role(name=name).SerializeToString() for name in names}
    found = export(
        tmp_path,
        {
            "auth_users": {short_key(name): user for name, user in users.items()},
            "auth_roles": {short_key(name): role for name, role in roles.items()},
            "alarms": {pack_alarm(5, 1): b""},
            "meta": {Meta.AUTH_ENABLED: b"\x01", Meta.AUTH_REVISION: pack_u64(9)},
        },
    )
    assert found[b"authUsers"] == users
    assert found[b"authRoles"] == roles
    assert found[b"alarm"] == {rpc_pb2.AlarmMember(memberID=5, alarm=rpc_pb2.NOSPACE).SerializeToString(): b""}
    assert found[b"auth"] == {b"authEnabled": b"\x01", b"authRevision": pack_u64(9)}


def test_a_corrupt_event_is_rejected(tmp_path: Path) -> None:
    with pytest.raises(SchemaError, match="an event begins with 0x77"):
        export(tmp_path, {"events": {pack_revision(2, 0): b"\x77 no event"}})
