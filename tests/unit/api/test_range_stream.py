"""RangeStream with concurrent writes, slow clients and cancellation. Its rules are in tests/contract."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest

from raftkv.api.errors import STORE_BUSY
from raftkv.pb import rpc_pb2
from raftkv.rpc.codes import Code
from raftkv.server.callbacks import is_abandoned
from raftkv.server.errors import NoLeader
from raftkv.state.apply.batch import Kind
from raftkv.state.auth.identity import Identity
from raftkv.state.mvcc import chunk_reader, pages, scan
from raftkv.storage.backend.backend import MAX_PINS
from raftkv.storage.backend.errors import SchemaError
from tests.support import decompression
from tests.support.fakes import FakeCall
from tests.unit.api.auth_support import BOTH, DENIED, READ, WRITE, Guarded
from tests.unit.api.support import FakeNode, raw
from tests.unit.storage.backend.test_defragmentation import defragment

KEYS = [b"k%d" % digit for digit in range(9)]


class StreamCall(FakeCall):
    """A stream that notifies its receiver when it closes. It accepts `capacity` messages until `drain`."""

    receiver: Any = None

    def __init__(self, capacity: int | None = None, **metadata: str) -> None:
        super().__init__(capacity, **metadata)
        self.on_closed = lambda: self.receiver.on_closed()

    def drain(self, capacity: int | None = None) -> None:
        self.capacity = None if capacity is None else len(self.sent) + capacity
        self.receiver.on_writable()

    def chunks(self) -> list[rpc_pb2.RangeResponse]:
        return [rpc_pb2.RangeStreamResponse.FromString(each).range_response for each in self.sent]

    def keys(self) -> list[bytes]:
        return [kv.key for each in self.chunks() for kv in each.kvs]


@pytest.fixture(autouse=True)
def small_steps(fake_node: FakeNode, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    monkeypatch.setattr(pages, "KEYS_PER_STEP", 2)
    monkeypatch.setattr(scan, "KEYS_PER_STEP", 2)
    fake_node.put(*KEYS)
    yield
    assert fake_node.backend.pin_count == 0


def start_stream(node: FakeNode, capacity: int | None = None, **fields: Any) -> Any:
    call = StreamCall(capacity)
    request: Any = {"key": b"k", "range_end": b"l"} | fields
    call.receiver = node.kv().range_stream(call)
    call.receiver.on_message(raw(rpc_pb2.RangeRequest(**request)))
    call.receiver.on_half_close()
    return call


def test_chunks_are_of_one_revision_and_header_comes_last(fake_node: FakeNode) -> None:
    """RNG-23, G-13: concurrent writes are not visible."""
    call = start_stream(fake_node)
    fake_node.put(b"k5", b"k99", value=b"later")
    fake_node.run_steps()
    *first, last = call.chunks()
    assert len(first) > 3
    assert all(each.kvs and not each.HasField("header") and not each.count for each in first)
    assert (last.header.revision, last.header.member_id, last.more, last.count) == (10, 7, False, 9)
    assert call.keys() == KEYS
    assert call.finished


def test_limited_stream_counts_the_remaining_keys(fake_node: FakeNode) -> None:
    """RNG-07, RNG-12: in steps, on a snapshot that is then released."""
    call = start_stream(fake_node, limit=4)
    fake_node.put(b"k99")
    fake_node.run_steps()
    last = call.chunks()[-1]
    assert (call.keys(), last.more, last.count, last.header.revision) == (KEYS[:4], True, 9, 10)
    assert call.finished


def test_the_count_starts_again_if_the_store_is_replaced(fake_node: FakeNode) -> None:
    backend, call = fake_node.backend, start_stream(fake_node, limit=1)
    while not backend.pin_count:
        fake_node.scheduler.run(max_steps=1)
    defragment(backend)
    fake_node.run_steps()
    assert (call.keys(), call.chunks()[-1].count, call.finished) == (KEYS[:1], 9, True)


@pytest.mark.parametrize("reads_ahead", [False, True])
def test_slow_client_causes_backpressure(fake_node: FakeNode, monkeypatch, reads_ahead) -> None:
    """And holds no snapshot meanwhile (PY-32)."""
    if reads_ahead:
        decompression.install(monkeypatch, decompression.Late())
    call = start_stream(fake_node, capacity=2)
    fake_node.run_steps()
    assert (len(call.sent), call.finished, fake_node.tasks) == (2, False, [])
    assert fake_node.backend.pin_count == 0
    fake_node.put(b"k0", b"k8", value=b"later")
    call.drain(capacity=1)
    fake_node.run_steps()
    assert len(call.sent) == 3
    call.drain()
    fake_node.run_steps()
    assert (call.keys(), call.finished) == (KEYS, True)
    assert {kv.value for each in call.chunks() for kv in each.kvs} == {b"v"}


def test_compaction_overtakes_a_slow_client(fake_node: FakeNode) -> None:
    call = start_stream(fake_node, capacity=1)
    fake_node.put(b"later")
    fake_node.apply((Kind.COMPACT, raw(rpc_pb2.CompactionRequest(revision=11))))
    call.drain()
    fake_node.run_steps()
    assert call.failure == (Code.OUT_OF_RANGE, "etcdserver: mvcc: required revision has been compacted")
    assert not call.finished


def test_cancel_releases_the_snapshot(fake_node: FakeNode) -> None:
    """PY-04: while it sends, and while it counts."""
    sending, counting = start_stream(fake_node), start_stream(fake_node, limit=2)
    fake_node.scheduler.step(fake_node.tasks[1])
    assert fake_node.backend.pin_count == 1
    sending.cancel()
    counting.cancel()
    assert fake_node.backend.pin_count == 0
    fake_node.run_steps()
    assert (len(sending.sent), len(counting.sent)) == (1, 0)


def test_a_read_that_cannot_be_linearizable(fake_node: FakeNode) -> None:
    """RNG-02, RNG-03."""
    fake_node.read_error = NoLeader()
    assert start_stream(fake_node).failure == (Code.UNAVAILABLE, "etcdserver: no leader")
    assert len(start_stream(fake_node, serializable=True, limit=1, range_end=b"").sent) == 1
    fake_node.run_steps()


def test_too_many_pins_reject_the_call(fake_node: FakeNode) -> None:
    pins = [fake_node.backend.pin() for _ in range(MAX_PINS)]
    call = start_stream(fake_node, limit=2)
    for pin in pins:
        pin.close()
    assert call.failure == STORE_BUSY


@pytest.mark.parametrize("order", [{}, {"sort_target": rpc_pb2.RangeRequest.MOD}], ids=["paged", "whole"])
@pytest.mark.parametrize("is_revoked", [False, True])
def test_only_a_revocation_fails_the_stream(fake_node: FakeNode, order: dict[str, Any], is_revoked: bool) -> None:
    """AU-49: nothing more is sent."""
    guarded = Guarded(fake_node)
    guarded.grant(READ, b"k", b"l")
    call = _open(guarded, "alice", rpc_pb2.RangeRequest(key=b"k", range_end=b"l", **order))
    sent = call.keys()
    guarded.tokens.fixed["alice"] = Identity("alice", 1)  # the token is outdated too
    guarded.grant(WRITE if is_revoked else BOTH, b"k", b"l")
    fake_node.run_steps()
    assert sent != KEYS
    assert (call.failure, call.keys()) == ((DENIED, sent) if is_revoked else (None, KEYS))


def _open(guarded: Guarded, user: str | None, request: rpc_pb2.RangeRequest) -> Any:
    call: Any = StreamCall(**({} if user is None else {"token": user}))
    call.receiver = guarded.routes[b"/etcdserverpb.KV/RangeStream"].handler(call)
    call.receiver.on_message(raw(request))
    call.receiver.on_half_close()
    return call


def test_read_is_abandoned_with_its_client(fake_node: FakeNode, monkeypatch: pytest.MonkeyPatch) -> None:
    """A member with a full disk may serve no reads for days while clients keep retrying: see `Reads`."""
    waiting: list[Any] = []
    monkeypatch.setattr(fake_node, "linearizable", lambda _read, context: waiting.append(context))
    call = start_stream(fake_node)
    assert not is_abandoned(waiting[0])
    call.cancel()
    assert is_abandoned(waiting[0])


# --- a target without an order ----------------------------------------------------------------------------------------


@pytest.fixture
def by_version(fake_node: FakeNode) -> list[bytes]:
    """The keys in the order of their versions, which is not their own."""
    for number, key in enumerate(KEYS):
        fake_node.put(*[key] * (len(KEYS) - number))
    return KEYS[::-1]


BY_VERSION: Any = {"sort_target": rpc_pb2.RangeRequest.VERSION}


@pytest.mark.parametrize("serializable", [True, False])
@pytest.mark.parametrize("large", [True, False])
def test_sort_target_without_an_order_sorts_ascending(
    fake_node: FakeNode, by_version: list[bytes], monkeypatch: pytest.MonkeyPatch, large: bool, serializable: bool
) -> None:
    """RNG-14: each key once, as in a Range; header and count come last."""
    if not large:
        monkeypatch.setattr(scan, "KEYS_PER_STEP", 1000)
    call = start_stream(fake_node, **BY_VERSION, serializable=serializable)
    fake_node.run_steps()
    assert call.keys() == by_version
    assert call.finished
    *first, last = call.chunks()
    assert bool(first) is large
    assert (last.HasField("header"), last.count) == (True, len(KEYS))
    assert not any(each.HasField("header") or each.count for each in first)


@pytest.mark.usefixtures("by_version")
def test_cancelled_sorted_stream_releases_the_budget(fake_node: FakeNode) -> None:
    call = start_stream(fake_node, **BY_VERSION)
    call.cancel()
    fake_node.run_steps()
    assert (call.sent, fake_node.list_budget.in_flight_bytes) == ([], 0)


def test_an_unreadable_record_is_passed_on_as_corruption(fake_node: FakeNode, monkeypatch: pytest.MonkeyPatch) -> None:
    """In a store without checksums nothing else reports it."""

    def fail(*_args: object) -> bytes:
        raise SchemaError("events: cannot decompress 9 bytes")

    monkeypatch.setattr(chunk_reader, "stored_at", fail)
    with pytest.raises(SchemaError):
        start_stream(fake_node)
