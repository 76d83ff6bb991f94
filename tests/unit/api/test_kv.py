"""The KV service: disk space, lost quorum, and long reads. The KV rules are in tests/contract."""

from __future__ import annotations

from typing import Any

import pytest

from raftkv.api.errors import STORE_BUSY
from raftkv.pb import rpc_pb2
from raftkv.rpc.codes import Code
from raftkv.server.errors import RequestTimedOut
from raftkv.state.apply import txn as transactions
from raftkv.state.apply.batch import Kind
from raftkv.state.mvcc import scan as scan_module
from raftkv.storage.backend.backend import MAX_PINS
from tests.support.fakes import FakeCall
from tests.unit.api.support import FakeNode, Served, raw

NO_SPACE = (Code.RESOURCE_EXHAUSTED, "etcdserver: mvcc: database space exceeded")
ALL = rpc_pb2.RangeRequest(key=b"\x00", range_end=b"\x00")


@pytest.fixture
def kv(fake_node: FakeNode) -> Any:
    return Served(fake_node, fake_node.kv())


def invoke(method: Any, request: Any) -> Any:
    """Returns the call, which may still be in progress."""
    call: Any = FakeCall()
    method(call, request if isinstance(request, bytes) else raw(request))
    return call


# --- writes -----------------------------------------------------------------------------------------------------------


def test_quota_is_checked_first_and_raises_the_alarm(fake_node: FakeNode, kv: Any) -> None:
    """AL-21, AL-23: even before the missing key is seen."""
    costs: list[int] = []

    def reject_any_cost(cost: int) -> bool:
        costs.append(cost)
        return not cost

    fake_node.quota.allows = reject_any_cost
    put = rpc_pb2.PutRequest(value=b"12345")
    txn = rpc_pb2.TxnRequest(failure=[rpc_pb2.RequestOp(request_put=put)] * 2)
    assert invoke(kv.put, put).failure == NO_SPACE
    assert invoke(kv.txn, txn).failure == NO_SPACE
    assert (costs, fake_node.no_space_alarms, fake_node.proposed) == ([261, 522], 2, [])
    assert invoke(kv.delete_range, rpc_pb2.DeleteRangeRequest(key=b"k")).failure is None


def test_range_delete_without_disk_space_is_not_proposed(fake_node: FakeNode, kv: Any) -> None:
    fake_node.has_space_to_delete = False
    many, one = rpc_pb2.DeleteRangeRequest(key=b"k", range_end=b"z"), rpc_pb2.DeleteRangeRequest(key=b"k")
    assert invoke(kv.delete_range, many).failure == NO_SPACE
    nested = rpc_pb2.TxnRequest(failure=[rpc_pb2.RequestOp(request_delete_range=many)])
    for txn in (nested, rpc_pb2.TxnRequest(success=[rpc_pb2.RequestOp(request_txn=nested)])):
        assert invoke(kv.txn, txn).failure == NO_SPACE
    assert (fake_node.proposed, fake_node.no_space_alarms) == ([], 3)
    assert invoke(kv.delete_range, one).failure is None
    assert invoke(kv.txn, rpc_pb2.TxnRequest(success=[rpc_pb2.RequestOp(request_delete_range=one)])).failure is None


def test_physical_compaction_responds_when_it_has_finished(fake_node: FakeNode, kv: Any) -> None:
    """CMP-06; a rejected one fails immediately."""
    fake_node.put(b"k", b"k")
    call = invoke(kv.compact, rpc_pb2.CompactionRequest(revision=3, physical=True))
    assert call.replies == []
    (finished,) = fake_node.compaction_waiters
    finished()
    assert rpc_pb2.CompactionResponse.FromString(call.replies[0]).header.revision == 3
    rejected = invoke(kv.compact, rpc_pb2.CompactionRequest(revision=3, physical=True))
    assert rejected.failure == (Code.OUT_OF_RANGE, "etcdserver: mvcc: required revision has been compacted")
    assert invoke(kv.compact, rpc_pb2.CompactionRequest(revision=99)).failure[0] is Code.OUT_OF_RANGE


# --- transactions -----------------------------------------------------------------------------------------------------


def test_a_transaction_that_only_reads_is_not_proposed(fake_node: FakeNode, kv: Any) -> None:
    """TXN-60, TXN-61: a serializable one needs no quorum either."""
    fake_node.put(b"k")
    ranges = {
        flag: rpc_pb2.RequestOp(request_range=rpc_pb2.RangeRequest(key=b"k", serializable=flag)) for flag in (0, 1)
    }
    fake_node.read_error = RequestTimedOut()
    assert invoke(kv.txn, rpc_pb2.TxnRequest(success=[ranges[0]])).failure[0] is Code.UNAVAILABLE
    assert invoke(kv.txn, rpc_pb2.TxnRequest()).failure[0] is Code.UNAVAILABLE
    (reply,) = invoke(kv.txn, rpc_pb2.TxnRequest(success=[ranges[1]])).replies
    response = rpc_pb2.TxnResponse.FromString(reply)
    assert (response.header.revision, response.responses[0].response_range.count) == (2, 1)
    assert fake_node.proposed == []


# --- ranges -----------------------------------------------------------------------------------------------------------


@pytest.fixture
def small_steps(fake_node: FakeNode, monkeypatch: pytest.MonkeyPatch) -> int:
    """Ten keys, and a range that takes several steps; the number of keys."""
    monkeypatch.setattr(scan_module, "KEYS_PER_STEP", 2)
    fake_node.put(*(b"%d" % digit for digit in range(10)))
    return 10


def test_a_range_without_leader_or_quorum_is_rejected(fake_node: FakeNode, kv: Any) -> None:
    fake_node.read_error = RequestTimedOut()
    assert invoke(kv.range, ALL).failure == (Code.UNAVAILABLE, "etcdserver: request timed out")
    serializable = rpc_pb2.RangeRequest(key=b"k", serializable=True)
    assert invoke(kv.range, serializable).failure is None


def test_long_range_reads_one_snapshot_and_releases_it(fake_node: FakeNode, kv: Any, small_steps: int) -> None:
    """G-13, RNG-20: what is written between two steps is not seen."""
    call = invoke(kv.range, ALL)
    assert (call.replies, fake_node.backend.pin_count, len(fake_node.tasks)) == ([], 1, 1)
    fake_node.put(b"later")
    fake_node.apply((Kind.DELETE_RANGE, raw(rpc_pb2.DeleteRangeRequest(key=b"9"))))

    fake_node.run_steps()

    response = rpc_pb2.RangeResponse.FromString(call.replies[0])
    assert [item.key for item in response.kvs] == [b"%d" % digit for digit in range(small_steps)]
    assert (response.count, response.header.revision) == (small_steps, small_steps + 1)
    assert fake_node.backend.pin_count == 0
    assert fake_node.slow_requests.total == 0


@pytest.mark.parametrize("options", [{}, {"limit": 1}, {"count_only": True}, {"sort_order": "DESCEND", "limit": 1}])
def test_long_range_ends_while_keys_are_appended_faster_than_it_reads(
    fake_node: FakeNode, kv: Any, small_steps: int, options: dict[str, Any]
) -> None:
    """Concurrent lists share the steps, so each may be slower than the writers of a queue or a log."""
    call = invoke(kv.range, rpc_pb2.RangeRequest(key=b"0", range_end=b"z", **options))
    for step in range(20 * small_steps):
        fake_node.put(*(b"a%04d/%d" % (step, each) for each in range(scan_module.KEYS_PER_STEP + 1)))
        fake_node.scheduler.run(max_steps=1)
    assert [rpc_pb2.RangeResponse.FromString(reply).count for reply in call.replies] == [small_steps]


def test_slow_range_is_counted(fake_node: FakeNode, kv: Any, small_steps: int) -> None:
    """G-59."""
    invoke(kv.range, ALL)
    fake_node.clock_s += 0.4
    fake_node.run_steps()
    assert fake_node.slow_requests.total == 1


def test_cancelled_long_range_releases_its_snapshot(fake_node: FakeNode, kv: Any, small_steps: int) -> None:
    call = invoke(kv.range, ALL)
    call.cancelled = True
    fake_node.run_steps()
    assert (call.replies, fake_node.backend.pin_count) == ([], 0)


@pytest.mark.parametrize("revision", [1, 99])
def test_a_rejected_range_holds_no_snapshot(fake_node: FakeNode, kv: Any, small_steps: int, revision: int) -> None:
    """RNG-04."""
    fake_node.apply((Kind.COMPACT, raw(rpc_pb2.CompactionRequest(revision=5))))
    past = rpc_pb2.RangeRequest(key=b"\x00", range_end=b"\x00", revision=revision)
    assert invoke(kv.range, past).failure[0] is Code.OUT_OF_RANGE
    assert (fake_node.backend.pin_count, fake_node.tasks) == (0, [])


def test_long_range_is_rejected_while_all_pins_are_in_use(fake_node: FakeNode, kv: Any, small_steps: int) -> None:
    """The rest is served once snapshots are free."""
    pins = [fake_node.backend.pin() for _ in range(MAX_PINS)]
    call = invoke(kv.range, ALL)
    assert call.failure == STORE_BUSY
    for pin in pins:
        pin.close()
    call = invoke(kv.range, ALL)
    fake_node.run_steps()
    assert rpc_pb2.RangeResponse.FromString(call.replies[0]).count == small_steps


def test_read_only_txn_compares_many_keys_in_steps(
    fake_node: FakeNode, kv: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Also if it only reads. Other clients are served in between, and it sees none of their writes."""
    monkeypatch.setattr(transactions, "KEYS_PER_STEP", 2)
    fake_node.put(b"a", b"b", b"c", b"d", b"e")
    every_key_is_new = rpc_pb2.Compare(key=b"a", range_end=b"z", target=rpc_pb2.Compare.VERSION, version=1)
    read = rpc_pb2.RequestOp(request_range=rpc_pb2.RangeRequest(key=b"a", range_end=b"z", count_only=True))
    too_new = rpc_pb2.RequestOp(request_range=rpc_pb2.RangeRequest(key=b"a", revision=99))
    call = invoke(kv.txn, rpc_pb2.TxnRequest(compare=[every_key_is_new], success=[read], failure=[too_new]))
    rejected = invoke(kv.txn, rpc_pb2.TxnRequest(compare=[every_key_is_new], success=[too_new], failure=[read]))
    assert call.replies == []
    fake_node.put(b"e", b"f")
    fake_node.run_steps()
    response = rpc_pb2.TxnResponse.FromString(call.replies[0])
    assert (response.succeeded, response.responses[0].response_range.count) == (True, 5)
    assert response.header.revision == response.responses[0].response_range.header.revision == 6
    assert rejected.failure == (Code.OUT_OF_RANGE, "etcdserver: mvcc: required revision is a future revision")
    assert fake_node.backend.pin_count == 0
