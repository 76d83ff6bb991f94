"""The calls of Kubernetes' API servers: their form, their order, and what counts as in time."""

from typing import Any

import pytest

from bench.load.requests import RANGE_PATH, TXN_PATH
from bench.scenarios.registry import messages, scale, sequences
from bench.scenarios.registry.driver import ROLLOUT, WRITES, Attempt, best_of
from bench.scenarios.registry.messages import ConflictError
from bench.scenarios.registry.scale import CALL_BOUND_MS, Scale
from bench.scenarios.registry.sequences import EventLeases, Nodes, Pods, Sequence
from raftkv.pb import rpc_pb2
from tests.tooling.bench.support import result

KEY = b"/registry/pods/default/web"
SIZE = Scale(nodes=10, pods=1000)


@pytest.mark.parametrize("revision", [0, 7, 300, 2**40])
@pytest.mark.parametrize("lease", [0, 2**62])
def test_a_put_is_what_the_client_of_kubernetes_sends(revision: int, lease: int) -> None:
    put = rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=KEY, value=b"v" * 5000, lease=lease))
    get = rpc_pb2.RequestOp(request_range=rpc_pb2.RangeRequest(key=KEY))
    wanted = rpc_pb2.TxnRequest(
        compare=[rpc_pb2.Compare(key=KEY, target=rpc_pb2.Compare.MOD, mod_revision=revision)],
        success=[put],
        failure=[get] if revision else [],
    )
    assert rpc_pb2.TxnRequest.FromString(messages.put(KEY, b"v" * 5000, revision, lease)) == wanted


def test_a_deletion_is_what_the_client_of_kubernetes_sends() -> None:
    wanted = rpc_pb2.TxnRequest(
        compare=[rpc_pb2.Compare(key=KEY, target=rpc_pb2.Compare.MOD, mod_revision=7)],
        success=[rpc_pb2.RequestOp(request_delete_range=rpc_pb2.DeleteRangeRequest(key=KEY))],
        failure=[rpc_pb2.RequestOp(request_range=rpc_pb2.RangeRequest(key=KEY))],
    )
    assert rpc_pb2.TxnRequest.FromString(messages.delete(KEY, 7)) == wanted


def test_what_answers_say() -> None:
    header = rpc_pb2.ResponseHeader(cluster_id=2**63, member_id=2**63, revision=2**40, raft_term=9)
    written = rpc_pb2.TxnResponse(header=header, succeeded=True).SerializeToString()
    assert messages.written_revision(written) == 2**40
    with pytest.raises(ConflictError):
        messages.written_revision(rpc_pb2.TxnResponse(header=header).SerializeToString())
    listed = rpc_pb2.RangeResponse(header=header, kvs=[{"key": KEY, "value": b"v" * 5000}]).SerializeToString()
    assert messages.read_revision(listed) == 2**40


@pytest.fixture(autouse=True)
def simple_values(monkeypatch: pytest.MonkeyPatch) -> None:
    """Making real ones takes long."""
    monkeypatch.setattr(sequences, "_values", lambda size, version: (b"%d" % version * size,) * sequences._DISTINCT)


class _Store:
    """Answers sequences as a store does, and refuses a write that does not know the last revision."""

    def __init__(self) -> None:
        self.revisions: dict[bytes, int] = {}
        self.revision = 1
        self.events = 0

    def run(self, sequence: Sequence) -> list[rpc_pb2.TxnRequest | rpc_pb2.RangeRequest]:
        """Returns all requests but those for leases."""
        seen: list[rpc_pb2.TxnRequest | rpc_pb2.RangeRequest] = []
        try:
            call = next(sequence)
            while True:
                number = 77
                if call.path == TXN_PATH:
                    seen.append(txn := rpc_pb2.TxnRequest.FromString(call.message))
                    number = self._write(txn)
                elif call.path == RANGE_PATH:
                    seen.append(rpc_pb2.RangeRequest.FromString(call.message))
                    number = self.revision
                call = sequence.send(number)
        except StopIteration:
            return seen

    def _write(self, txn: rpc_pb2.TxnRequest) -> int:
        [compare], [change] = txn.compare, txn.success
        assert self.revisions.get(compare.key, 0) == compare.mod_revision
        self.revision += 1
        self.revisions[compare.key] = self.revision
        if change.HasField("request_delete_range"):
            del self.revisions[compare.key]
        elif change.request_put.lease:
            assert change.request_put.lease == 77
            self.events += 1
        return self.revision


def test_a_replaced_pod_is_deleted_and_created_under_a_new_name() -> None:
    store, pods, leases = _Store(), Pods(3), EventLeases()
    store.run(pods.create(1))
    [old] = store.revisions
    for _ in range(2):
        store.run(pods.replace(1, leases))
    kept = [key for key in store.revisions if key.startswith(b"/registry/pods/")]
    assert len(kept) == 1
    assert kept != [old]
    assert store.events == 2 * 6
    assert set(leases.forget()) == {77}


def test_nodes_are_written_again_and_again() -> None:
    store, nodes = _Store(), Nodes(2)
    for sequence in (nodes.create(1), nodes.renew(1), nodes.report(1), nodes.renew(1)):
        store.run(sequence)
    assert sorted(store.revisions) == [b"/registry/leases/kube-node-lease/node-00001", b"/registry/minions/node-00001"]


def test_pages_are_of_one_revision_and_leave_nothing_out() -> None:
    store, pods = _Store(), Pods(1200)
    store.revision = 50
    asked: list[Any] = store.run(pods.list_in_pages())
    assert [request.revision for request in asked] == [0, 50, 50]
    keys = sorted(pods._key(number) for number in range(1200))
    starts = [request.key for request in asked]
    pages = [[key for key in keys if key >= start][:500] for start in starts]
    assert [key for page in pages for key in page] == keys


# --- what counts


def _figures(writes_per_s: float = 100.0, p99_ms: float = 1.0, list_max_ms: float = 1.0, **calls: Any) -> Attempt:
    return Attempt(result(p99_ms=p99_ms, **calls), writes_per_s, writes_per_s / 100, list_max_ms)


def test_the_highest_rate_within_the_bounds_counts() -> None:
    slow_calls = _figures(500, p99_ms=CALL_BOUND_MS + 1)
    slow_lists = _figures(400, list_max_ms=SIZE.list_bound_ms + 1)
    failed = _figures(300, errors={"UNAVAILABLE": 1})
    good, better = _figures(100), _figures(200)
    assert best_of(WRITES, [slow_calls, slow_lists, failed, good, better], SIZE) == better
    assert best_of(WRITES, [slow_calls, slow_lists], SIZE).writes_per_s == 0


def test_a_fixed_rate_is_judged_by_its_times() -> None:
    late = _figures(p99_ms=CALL_BOUND_MS + 1)
    assert best_of(ROLLOUT, [late], SIZE) == late
    assert not late.is_in_time(SIZE)


def test_the_bounds_are_a_part_of_what_kubernetes_promises() -> None:
    assert Scale(5_000, 150_000).list_bound_ms == 30_000 / 2
    assert scale.CALL_BOUND_MS * 4 * 2 == 1_000
