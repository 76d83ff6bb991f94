"""HashKV runs in steps on a pinned transaction, which is always released."""

from __future__ import annotations

from typing import Any

import pytest

from raftkv.api.grpc.hash import Hashes
from raftkv.pb import rpc_pb2
from raftkv.raft.types import Entry
from raftkv.rpc.codes import Code
from raftkv.server.maintenance.compaction_hashes import KEPT, MAX_SUPERSEDED
from raftkv.state.apply.applier import Policy
from raftkv.state.apply.batch import Kind, encode_batch
from raftkv.state.apply.results import Response
from raftkv.state.mvcc import hashkv
from raftkv.steps import run_to_end
from raftkv.storage.backend.backend import MAX_PINS
from tests.support.fakes import FakeCall
from tests.unit.api.support import MEMBER_ID, FakeNode, raw


def start_hash(node: FakeNode, revision: int = 0) -> Any:
    call: Any = FakeCall()
    hashes = Hashes(node.context())
    hashes.hash_kv(call, rpc_pb2.HashKVRequest(revision=revision), b"")
    return call


@pytest.fixture(autouse=True)
def small_steps(fake_node: FakeNode, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(hashkv, "EVENTS_PER_STEP", 2)
    fake_node.put(*(b"%d" % digit for digit in range(9)))


def test_concurrent_writes_are_not_hashed(fake_node: FakeNode) -> None:
    """MT-20."""
    quiet = start_hash(fake_node)
    fake_node.run_steps()
    disturbed = start_hash(fake_node)
    assert fake_node.backend.pin_count == 1
    fake_node.put(b"later")
    fake_node.run_steps()
    first, second = (rpc_pb2.HashKVResponse.FromString(call.replies[0]) for call in (quiet, disturbed))
    assert first == second
    assert (second.hash_revision, second.compact_revision, second.header.revision) == (10, -1, 10)
    assert fake_node.backend.pin_count == 0


def test_cancel_releases_the_pinned_transaction(fake_node: FakeNode) -> None:
    call = start_hash(fake_node)
    call.cancel()
    fake_node.run_steps()
    assert (call.replies, fake_node.backend.pin_count) == ([], 0)


def test_future_revision_is_rejected(fake_node: FakeNode) -> None:
    assert start_hash(fake_node, revision=99).failure[0] is Code.OUT_OF_RANGE
    assert (fake_node.backend.pin_count, fake_node.tasks) == (0, [])


def test_too_many_pins_reject_the_call(fake_node: FakeNode) -> None:
    pins = [fake_node.backend.pin() for _ in range(MAX_PINS)]
    assert start_hash(fake_node).failure[0] is Code.UNAVAILABLE
    for pin in pins:
        pin.close()


# --- a revision that is compacted -------------------------------------------------------------------------------------


def _response(node: FakeNode, revision: int) -> rpc_pb2.HashKVResponse:
    call = start_hash(node, revision)
    node.run_steps()
    return rpc_pb2.HashKVResponse.FromString(call.replies[0])


def _compact(node: FakeNode, revision: int) -> None:
    """Scheduled; nothing is deleted yet."""
    [result] = node.apply((Kind.COMPACT, raw(rpc_pb2.CompactionRequest(revision=revision))))
    assert type(result) is Response


def _finish(node: FakeNode) -> None:
    """Finish the compaction, as the compactor would."""
    run_to_end(node.compactor.hashes.steps())
    while node.store.compaction.pending:
        node.store.compaction.remove_batch(node.backend.begin_write())


def test_a_hash_outlives_the_compaction_of_its_revision(fake_node: FakeNode) -> None:
    """MT-21: a member that has since compacted agrees with one that was queried before."""
    fake_node.put(*[b"1"] * 3)
    revision = fake_node.store.current_revision - 1
    before = _response(fake_node, revision)
    _compact(fake_node, revision)
    waiting = start_hash(fake_node, revision)
    fake_node.put(b"later")
    _finish(fake_node)
    fake_node.compaction_waiters.pop()()
    after = _response(fake_node, revision)
    assert (after.hash, after.compact_revision, after.hash_revision) == (before.hash, -1, revision)
    assert rpc_pb2.HashKVResponse.FromString(waiting.replies[0]).hash == before.hash


def test_the_last_compactions_are_remembered(fake_node: FakeNode) -> None:
    """MT-20, MT-21: each has its own hash, starting at the previous compaction, which outlives its revision."""
    fake_node.put(*[b"1", b"2"] * 5)
    first, second = fake_node.store.current_revision - 6, fake_node.store.current_revision - 2
    _compact(fake_node, first)
    _finish(fake_node)
    remembered, expected = _response(fake_node, first), _response(fake_node, second)
    _compact(fake_node, second)
    _finish(fake_node)
    assert _response(fake_node, first) == remembered
    found = _response(fake_node, second)
    assert (found.hash, found.compact_revision) == (expected.hash, first)
    for revision in range(second + 1, second + KEPT + 1):
        fake_node.put(b"more")
        _compact(fake_node, revision)
        _finish(fake_node)
    assert start_hash(fake_node, first).failure[0] is Code.OUT_OF_RANGE


def test_compactions_that_come_too_fast_are_not_hashed(fake_node: FakeNode) -> None:
    """Hashing must not hold up the removal."""
    fake_node.put(*[b"1"] * 20)
    hashes = fake_node.compactor.hashes
    steps = hashes.steps()
    for revision in range(12, 12 + MAX_SUPERSEDED + 1):
        _compact(fake_node, revision)
        next(steps)
    _compact(fake_node, 20)
    assert hashes.awaits(20)
    assert list(steps) == []
    assert (hashes.awaits(20), hashes.find(20)) == (False, None)
    _compact(fake_node, 21)
    _finish(fake_node)
    assert hashes.find(21) is not None


def test_compaction_in_a_long_entry_has_the_same_hash(fake_node: FakeNode) -> None:
    """MT-21: which members apply an entry in steps depends on what else they are applying."""
    fake_node.put(*[b"1"] * 3)
    revision = fake_node.store.current_revision
    before = _response(fake_node, revision)
    later = raw(rpc_pb2.PutRequest(key=b"later"))
    requests = [(Kind.COMPACT, raw(rpc_pb2.CompactionRequest(revision=revision))), (Kind.PUT, later)]
    entry = Entry(1, fake_node.applier.index + 1, data=encode_batch(MEMBER_ID, 1, requests))
    long_entry = fake_node.applier.apply([entry], Policy(max_work=1)).long_entry
    assert long_entry is not None
    run_to_end(long_entry)
    _finish(fake_node)
    after = _response(fake_node, revision)
    assert (after.hash, after.compact_revision, after.hash_revision) == (before.hash, -1, revision)
