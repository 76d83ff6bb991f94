"""Maintenance.Hash covers all replicated state, and nothing local to a member (MT-25)."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any

import pytest

from raftkv.api.grpc.hash import Hashes
from raftkv.pb import auth_pb2, rpc_pb2
from raftkv.state.apply import store_hash
from raftkv.state.apply.batch import Kind
from raftkv.storage.backend.schema import Meta, pack_u64
from tests.support.fakes import FakeCall
from tests.support.tables import overwrite
from tests.unit.api.support import FakeNode, raw

LONG = b"long" * 400


def history(node: FakeNode) -> None:
    node.put(b"a", b"b", LONG, LONG + b"2", b"a")
    node.apply(
        (Kind.LEASE_GRANT, raw(rpc_pb2.LeaseGrantRequest(ID=5, TTL=60))),
        (Kind.PUT, raw(rpc_pb2.PutRequest(key=b"leased", lease=5))),
        (Kind.DELETE_RANGE, raw(rpc_pb2.DeleteRangeRequest(key=b"b"))),
        (Kind.CLUSTER_VERSION, b"3.6.0"),
    )


@pytest.fixture
def twin() -> Iterator[FakeNode]:
    node = FakeNode()
    yield node
    node.close()


def start_hash(node: FakeNode) -> Any:
    call: Any = FakeCall()
    hashes = Hashes(node.context())
    hashes.hash(call, rpc_pb2.HashRequest(), b"")
    return call


def hash_of(node: FakeNode) -> int:
    call = start_hash(node)
    node.run_steps()
    assert node.backend.pin_count == 0
    response = rpc_pb2.HashResponse.FromString(call.replies[0])
    assert response.header.revision == node.store.current_revision
    return response.hash


def test_same_history_has_the_same_hash(fake_node: FakeNode, twin: FakeNode, monkeypatch: pytest.MonkeyPatch) -> None:
    """However it is split into commits and steps."""
    history(fake_node)
    hash_of(fake_node)  # commits
    fake_node.put(b"more")
    history(twin)
    twin.put(b"more")
    expected = hash_of(twin)
    assert hash_of(fake_node) == expected
    for name, size in (("RECORDS_PER_STEP", 1), ("RECORDS_PER_STEP", 3), ("BYTES_PER_STEP", 1)):
        with monkeypatch.context() as patched:
            patched.setattr(store_hash, name, size)
            assert hash_of(fake_node) == expected


def test_members_may_store_values_differently(fake_node: FakeNode, twin: FakeNode) -> None:
    """--value-compression is a member's own setting."""
    twin.store.compress = False
    for node in (fake_node, twin):
        node.put(b"large", value=b"v" * 5000)
    assert hash_of(fake_node) == hash_of(twin)


def _put(table: str, key: bytes, value: bytes) -> Callable[[FakeNode], None]:
    def change(node: FakeNode) -> None:
        overwrite(getattr(node.backend.tables, table), node.backend.begin_write(), key, value)

    return change


ENTRIES: dict[str, Callable[[FakeNode], None]] = {
    "a key": lambda node: node.put(b"z"),
    "a long key": lambda node: node.put(LONG + b"3"),
    "a lease": lambda node: node.apply((Kind.LEASE_GRANT, raw(rpc_pb2.LeaseGrantRequest(ID=6, TTL=60)))) and None,
    "a compaction": lambda node: node.apply((Kind.COMPACT, raw(rpc_pb2.CompactionRequest(revision=2)))) and None,
    "a version": lambda node: node.apply((Kind.CLUSTER_VERSION, b"3.7.0")) and None,
    "a user": _put("auth_users", b"u", auth_pb2.User(name=b"u").SerializeToString()),
    "a role": _put("auth_roles", b"r", b""),
    "a removed member": _put("members_removed", pack_u64(9), b""),
    "a member": _put("members", pack_u64(9), b""),
    "an alarm": _put("alarms", pack_u64(9) + b"\0\0\0\1", b""),
    "a corrupt event": _put("events", b"\0" * 7 + b"\2" + b"\0" * 4, b"rotten"),
    "a corrupt key": _put("current", b"a", bytes(60)),
    "auth": _put("meta", Meta.AUTH_ENABLED, b"\1"),
}


@pytest.mark.parametrize("change", ENTRIES.values(), ids=ENTRIES)
def test_every_replicated_change_alters_the_hash(fake_node: FakeNode, change: Callable[[FakeNode], None]) -> None:
    history(fake_node)
    before = hash_of(fake_node)
    change(fake_node)
    assert hash_of(fake_node) != before


@pytest.mark.parametrize("key", [Meta.STORAGE_VERSION, Meta.MEMBER_ID, Meta.LOG_CREATED], ids=bytes.decode)
def test_local_metadata_does_not_alter_the_hash(fake_node: FakeNode, key: bytes) -> None:
    """MT-25. Nor does the applied index: listing alarms adds an entry too."""
    history(fake_node)
    before = hash_of(fake_node)
    _put("meta", key, pack_u64(77))(fake_node)
    fake_node.apply((Kind.ALARM, raw(rpc_pb2.AlarmRequest())))
    assert hash_of(fake_node) == before


def test_cancel_releases_the_pinned_transaction(fake_node: FakeNode, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(store_hash, "RECORDS_PER_STEP", 2)
    history(fake_node)
    call = start_hash(fake_node)
    assert fake_node.backend.pin_count == 1
    call.cancel()
    fake_node.run_steps()
    assert (call.replies, fake_node.backend.pin_count) == ([], 0)
