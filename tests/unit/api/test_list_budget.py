"""Large ranges and the budget of bytes in flight: large reads queue without holding memory, and small ones pass."""

from __future__ import annotations

from typing import Any

import pytest

from raftkv.pb import rpc_pb2
from raftkv.rpc.codes import Code
from raftkv.state.apply import read_only_txn
from raftkv.state.apply.batch import Kind
from raftkv.state.mvcc import pages, scan
from tests.support import decompression
from tests.support.fakes import FakeCall
from tests.unit.api.support import FakeNode, Served, raw

VALUE = bytes(10_000)
KEYS = [b"k%02d" % number for number in range(20)]
TOO_MANY = (Code.RESOURCE_EXHAUSTED, "etcdserver: too many requests")


class UnreadCall(FakeCall):
    """Its responses stay in flight until `release`."""

    receiver: Any = None

    def __init__(self, capacity: int | None = None) -> None:
        super().__init__(capacity)
        self.holds_counted = True

    def release(self) -> None:
        releases, self.releases = self.releases, []
        for release in releases:
            release(1 << 30)


@pytest.fixture
def node(fake_node: FakeNode, monkeypatch: pytest.MonkeyPatch) -> FakeNode:
    for module in (scan, pages):
        monkeypatch.setattr(module, "KEYS_PER_STEP", 8)
    fake_node.put(*KEYS, value=VALUE)
    fake_node.put(b"small", value=b"v")
    return fake_node


@pytest.fixture
def kv(node: FakeNode) -> Any:
    return Served(node, node.kv())


def start_range(kv: Any, **fields: Any) -> UnreadCall:
    call = UnreadCall()
    request: Any = {"key": b"k", "range_end": b"l"} | fields
    kv.range(call, raw(rpc_pb2.RangeRequest(**request)))
    return call


def response_of(call: FakeCall) -> rpc_pb2.RangeResponse:
    [reply] = call.replies
    return rpc_pb2.RangeResponse.FromString(reply)


def test_large_ranges_are_admitted_in_order(node: FakeNode, kv: Any) -> None:
    node.list_budget.limit_bytes = 250_000
    first, second, third = start_range(kv), start_range(kv), start_range(kv)
    node.run_steps()
    assert [kv.key for kv in response_of(first).kvs] == KEYS
    assert (second.replies, third.replies, node.list_budget.waiting) == ([], [], 2)
    assert node.backend.pin_count == 0, "a waiting read holds no snapshot"
    first.release()
    node.run_steps()
    assert (len(second.replies), third.replies) == (1, [])
    second.release()
    node.run_steps()
    third.release()
    assert response_of(third) == response_of(first)
    assert (node.list_budget.in_flight_bytes, node.list_budget.waiting) == (0, 0)


def test_range_that_waited_reads_the_latest_revision(node: FakeNode, kv: Any) -> None:
    """G-13: header and keys are of the same revision, the later one."""
    node.list_budget.limit_bytes = 250_000
    first, second = start_range(kv), start_range(kv)
    node.run_steps()
    node.put(b"k99", value=b"later")
    first.release()
    node.run_steps()
    assert response_of(second).header.revision == response_of(first).header.revision + 1
    assert response_of(second).kvs[-1].key == b"k99"
    assert response_of(second).count == 21


def test_range_of_keys_deleted_while_waiting_uses_no_budget(node: FakeNode, kv: Any) -> None:
    node.list_budget.limit_bytes = 250_000
    first, second = start_range(kv), start_range(kv)
    node.run_steps()
    for key in KEYS:
        node.apply((Kind.DELETE_RANGE, raw(rpc_pb2.DeleteRangeRequest(key=key))))
    first.release()
    node.run_steps()
    assert (len(response_of(second).kvs), node.list_budget.waiting) == (0, 0)
    assert node.list_budget.in_flight_bytes < 100, "the estimate is released"


@pytest.mark.parametrize(
    "fields",
    [
        {"key": b"small", "range_end": b""},
        {"key": b"small", "range_end": b"t"},
        {"limit": 3},
        {"count_only": True},
        {"keys_only": True, "limit": 5},
    ],
)
def test_small_responses_never_wait(node: FakeNode, kv: Any, fields: dict[str, Any]) -> None:
    node.list_budget.limit_bytes = 1
    start_range(kv)
    start_range(kv)
    node.run_steps()
    assert node.list_budget.waiting == 1
    call = start_range(kv, **fields)
    node.run_steps()
    assert len(call.replies) == 1
    assert node.list_budget.waiting == 1


def test_response_larger_than_the_budget_is_served_alone(node: FakeNode, kv: Any) -> None:
    """LIM-04: no response is rejected for its size."""
    node.list_budget.limit_bytes = 100_000
    first = start_range(kv)
    node.run_steps()
    assert len(response_of(first).kvs) == 20
    assert node.list_budget.in_flight_bytes > 200_000


@pytest.mark.parametrize("order", [rpc_pb2.RangeRequest.DESCEND, rpc_pb2.RangeRequest.ASCEND])
def test_sorted_response_is_assembled_in_steps(node: FakeNode, kv: Any, order: rpc_pb2.RangeRequest.SortOrder) -> None:
    call = start_range(kv, sort_order=order, sort_target=rpc_pb2.RangeRequest.MOD, limit=18)
    assert call.replies == []
    node.run_steps()
    expected = sorted(KEYS, reverse=order == rpc_pb2.RangeRequest.DESCEND)[:18]
    assert [kv.key for kv in response_of(call).kvs] == expected
    assert (response_of(call).more, response_of(call).count) == (True, 20)


def test_full_queue_rejects_the_call(node: FakeNode, kv: Any) -> None:
    """G-55's text and code: clients back off and retry."""
    node.list_budget.max_waiting = 1
    node.list_budget.limit_bytes = 250_000
    calls = [start_range(kv) for _ in range(3)]
    assert [call.failure for call in calls] == [None, None, TOO_MANY]
    assert node.list_budget.rejected == 1
    stream = stream_of(node)
    assert stream.failure == TOO_MANY


def test_range_cancelled_in_the_queue_is_not_read(node: FakeNode, kv: Any) -> None:
    node.list_budget.limit_bytes = 250_000
    first, second, third = start_range(kv), start_range(kv), start_range(kv)
    node.run_steps()
    second.cancel()
    assert node.list_budget.waiting == 1
    first.release()
    node.run_steps()
    assert (second.replies, len(third.replies)) == ([], 1)


def test_range_cancelled_while_reading_releases_everything(node: FakeNode, kv: Any) -> None:
    """RNG-20: by its deadline, or because the client disconnected."""
    call = start_range(kv)
    node.scheduler.step(node.tasks[0])
    assert node.backend.pin_count == 1
    assert node.list_budget.in_flight_bytes > 0
    call.cancel()
    assert (node.backend.pin_count, node.list_budget.in_flight_bytes) == (0, 0)
    node.run_steps()
    assert call.replies == []


def test_range_that_outgrows_the_budget_pauses(node: FakeNode, kv: Any) -> None:
    """Its first keys were small, so it was admitted; the later ones are large."""
    node.put(*(b"g%02d" % number for number in range(8)), value=bytes(9_000))
    node.put(*(b"h%02d" % number for number in range(30)), value=bytes(40_000))
    node.list_budget.limit_bytes = 900_000
    first = start_range(kv)
    node.run_steps()
    second = start_range(kv, key=b"g", range_end=b"i")
    node.run_steps()
    assert (len(first.replies), second.replies) == (1, [])
    assert (node.list_budget.waiting, node.backend.pin_count) == (1, 1)
    third = start_range(kv, key=b"g", range_end=b"i")
    second.cancel()
    assert (node.backend.pin_count, node.list_budget.waiting) == (0, 0)
    node.run_steps()
    assert third.replies == [], "it has come as far as the second one"
    first.release()
    node.run_steps()
    assert len(response_of(third).kvs) == 38


def start_txn(kv: Any, *ranges: rpc_pb2.RangeRequest) -> UnreadCall:
    call = UnreadCall()
    reads = [rpc_pb2.RequestOp(request_range=each) for each in ranges]
    kv.txn(call, raw(rpc_pb2.TxnRequest(success=reads)))
    return call


def test_a_transaction_of_ranges_waits_like_a_range(node: FakeNode, kv: Any) -> None:
    """TXN-60, G-13: and is then read as of the time that it is admitted."""
    node.list_budget.limit_bytes = 250_000
    everything = rpc_pb2.RangeRequest(key=b"k", range_end=b"l")
    first, second = start_range(kv), start_txn(kv, rpc_pb2.RangeRequest(key=b"small"), everything, everything)
    node.run_steps()
    assert (len(first.replies), second.replies, node.list_budget.waiting) == (1, [], 1)
    assert node.backend.pin_count == 0
    node.put(b"k99", value=b"later")
    first.release()
    node.run_steps()
    [reply] = second.replies
    response = rpc_pb2.TxnResponse.FromString(reply)
    assert [len(each.response_range.kvs) for each in response.responses] == [1, 21, 21]
    revisions = {each.response_range.header.revision for each in response.responses}
    assert revisions == {response.header.revision} == {response_of(first).header.revision + 1}
    assert node.list_budget.in_flight_bytes == len(reply) > 400_000
    second.release()
    assert (node.list_budget.in_flight_bytes, node.backend.pin_count) == (0, 0)


def test_a_small_transaction_of_ranges_never_waits(node: FakeNode, kv: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    """Not even if it takes several steps."""
    monkeypatch.setattr(read_only_txn, "SCANS_PER_STEP", 1)
    node.list_budget.limit_bytes = 1
    start_range(kv)
    start_range(kv)
    node.run_steps()
    small = rpc_pb2.RangeRequest(key=b"small", range_end=b"t")
    call = start_txn(kv, *[small] * 4)
    assert call.replies == []
    node.run_steps()
    assert len(call.replies) == 1
    assert node.list_budget.waiting == 1


def test_cancelled_long_txn_releases_its_snapshot(node: FakeNode, kv: Any) -> None:
    call = start_txn(kv, *[rpc_pb2.RangeRequest(key=b"k", range_end=b"l")] * 3)
    assert node.backend.pin_count == 1
    call.cancelled = True
    node.run_steps()
    assert (call.replies, node.backend.pin_count, node.list_budget.in_flight_bytes) == ([], 0, 0)


def test_write_response_counts_against_the_budget(node: FakeNode, kv: Any) -> None:
    call = UnreadCall()
    kv.delete_range(call, raw(rpc_pb2.DeleteRangeRequest(key=b"k", range_end=b"l", prev_kv=True)))
    [reply] = call.replies
    assert node.list_budget.in_flight_bytes == len(reply) > 200_000
    call.release()
    assert node.list_budget.in_flight_bytes == 0


def test_stalled_client_is_cut_off(node: FakeNode, kv: Any) -> None:
    node.list_budget.limit_bytes = 250_000
    first, second = start_range(kv), start_range(kv)
    node.run_steps()
    for now_s in range(0, 30, 2):
        node.list_budget.on_tick(float(now_s))
    assert (first.disconnects > 0, second.disconnects) == (True, 0)


# --- RangeStream ------------------------------------------------------------------------------------------------------


def stream_of(node: FakeNode, capacity: int | None = None, **fields: Any) -> UnreadCall:
    call = UnreadCall(capacity)
    call.receiver = node.kv().range_stream(call)
    call.on_closed = call.receiver.on_closed
    request: Any = {"key": b"k", "range_end": b"l"} | fields
    call.receiver.on_message(raw(rpc_pb2.RangeRequest(**request)))
    return call


def keys_of(call: UnreadCall) -> list[bytes]:
    chunks = [rpc_pb2.RangeStreamResponse.FromString(each).range_response for each in call.sent]
    return [kv.key for chunk in chunks for kv in chunk.kvs]


@pytest.mark.parametrize("steps", range(3))
def test_a_chunk_that_is_read_ahead_has_a_share_until_the_call_is_cancelled(node: FakeNode, monkeypatch, steps) -> None:
    decompression.install(monkeypatch, decompression.Late())
    call = stream_of(node)
    node.scheduler.run(max_steps=steps)
    assert keys_of(call) == KEYS[: 8 * steps]
    call.release()
    assert node.list_budget.in_flight_bytes > 0
    call.cancel()
    assert node.list_budget.in_flight_bytes == 0


@pytest.mark.parametrize("reads_ahead", [False, True])
def test_each_chunk_of_a_stream_has_its_own_share(node: FakeNode, monkeypatch, reads_ahead) -> None:
    if reads_ahead:
        decompression.install(monkeypatch, decompression.Late())
    node.list_budget.limit_bytes = 100_000
    call = stream_of(node)
    node.run_steps()
    assert (keys_of(call), node.list_budget.waiting) == (KEYS[:8], 1)
    call.release()
    node.run_steps()
    assert keys_of(call) == KEYS[:16]
    call.release()
    node.run_steps()
    assert (keys_of(call), call.finished) == (KEYS, True)
    call.release()
    assert (node.list_budget.in_flight_bytes, node.list_budget.waiting) == (0, 0)


def test_stream_restarts_when_the_budget_is_granted(node: FakeNode, kv: Any) -> None:
    node.list_budget.limit_bytes = 250_000
    first = start_range(kv)
    node.run_steps()
    call = stream_of(node)
    node.run_steps()
    assert (call.sent, node.list_budget.waiting) == ([], 1)
    node.put(b"k00", value=b"later")
    first.release()
    for _ in range(4):
        node.run_steps()
        call.release()
    assert keys_of(call) == KEYS
    last = rpc_pb2.RangeStreamResponse.FromString(call.sent[-1]).range_response
    assert last.header.revision == response_of(first).header.revision + 1
    assert node.list_budget.in_flight_bytes == 0


def test_cancelled_stream_leaves_the_queue(node: FakeNode) -> None:
    node.list_budget.limit_bytes = 100_000
    call = stream_of(node)
    node.run_steps()
    assert node.list_budget.waiting == 1
    call.cancel()
    assert node.list_budget.waiting == 0
    call.release()
    assert node.list_budget.in_flight_bytes == 0


def test_a_small_stream_does_not_wait(node: FakeNode, kv: Any) -> None:
    node.list_budget.limit_bytes = 1
    start_range(kv)
    start_range(kv)
    node.run_steps()
    call = stream_of(node, limit=2)
    node.run_steps()
    assert (keys_of(call), call.finished) == (KEYS[:2], True)
