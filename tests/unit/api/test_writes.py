"""Expensive writes are delayed or rejected before they are proposed, and an applied one is never called rejected."""

import pytest

from raftkv.api import errors
from raftkv.api.gateway.parsing import parse
from raftkv.pb.rpc_pb2 import (
    DeleteRangeRequest,
    DeleteRangeResponse,
    PutRequest,
    PutResponse,
    RangeRequest,
    RequestOp,
    TxnRequest,
    TxnResponse,
)
from raftkv.raft.types import Entry
from raftkv.rpc.codes import Code
from raftkv.server.maintenance import list_budget
from raftkv.state.apply.applier import Policy
from raftkv.state.apply.batch import LOCAL_RESPONSES, Kind, encode_batch
from raftkv.state.apply.response_size import ResponseSize
from raftkv.steps import run_to_end
from tests.support.fakes import FakeCall
from tests.unit.api.support import MEMBER_ID, TERM, FakeNode

pytestmark = pytest.mark.sources

VALUE = bytes(100_000)
KEYS = [b"k%d" % number for number in range(10)]
DELETE_ALL = DeleteRangeRequest(key=b"k", range_end=b"l", prev_kv=True)


class Node(FakeNode):
    """Has a budget of 400 kB and 1 MB of values, and applies its proposals as one entry when told to."""

    def __init__(self):
        super().__init__()
        self.config.max_request_bytes, self.config.max_txn_ops = 1_500_000, 128
        self.list_budget.limit_bytes = 400_000
        self.waiting = []
        self.service = self.kv()
        self.put(*KEYS, value=VALUE)

    def propose(self, kind, message, finish, context):
        self.waiting.append(((kind, message), finish, context))

    def send(self, method, request):
        call = FakeCall()
        getattr(self.service, method)(call, request, request.SerializeToString())
        self.scheduler.run()
        return call

    def commit(self):
        waiting, self.waiting, budget = self.waiting, [], self.list_budget
        data = encode_batch(MEMBER_ID, 1, [request for request, _, _ in waiting], LOCAL_RESPONSES)
        policy = Policy(None, lambda _batch: budget.max_txn_bytes(can_wait=False) + budget.promised_bytes)
        [applied] = self.applier.apply([Entry(TERM, self.applier.index + 1, data=data)], policy).applied
        for (_, finish, context), result in zip(waiting, applied.results, strict=True):
            finish(context, result)
        self.scheduler.run()


@pytest.fixture
def node(monkeypatch):
    monkeypatch.setattr(list_budget, "MIN_TXN_BYTES", 200_000)
    made = Node()
    yield made
    assert made.list_budget.promised_bytes == 0
    made.close()


def put(key, value=b"", **fields):
    return RequestOp(request_put=PutRequest(key=key, value=value, **fields))


def get(key, range_end=b"", **fields):
    return RequestOp(request_range=RangeRequest(key=key, range_end=range_end, **fields))


def nested(*operations):
    return RequestOp(request_txn=TxnRequest(success=operations))


def test_delete_returns_more_than_the_budget(node):
    call = node.send("delete_range", DELETE_ALL)
    node.commit()
    assert [kv.value for kv in DeleteRangeResponse.FromString(call.replies[0]).prev_kvs] == [VALUE] * len(KEYS)


@pytest.mark.parametrize(
    "operations",
    [
        [put(key, prev_kv=True) for key in KEYS],
        [put(b"x"), *map(get, KEYS)],
        [put(b"x"), get(b"k", b"l"), get(b"k0"), get(b"k", b"l", count_only=True), get(b"k", b"l", keys_only=True)],
        [nested(RequestOp(request_delete_range=DELETE_ALL))],
    ],
)
def test_txn_returns_more_than_the_budget_if_it_repeats_little(node, operations):
    call = node.send("txn", TxnRequest(success=operations))
    node.commit()
    assert len(call.replies[0]) > len(KEYS) * len(VALUE)


@pytest.mark.parametrize(
    "request_",
    [
        TxnRequest(success=[put(b"x"), get(b"k", b"l"), get(b"k", b"\0")]),
        TxnRequest(failure=[put(b"x"), nested(*[get(b"k0")] * 100)]),
        TxnRequest(success=[put(b"new", VALUE), *[get(b"new")] * 100]),
    ],
    ids=["lists", "one key in the other branch", "its own put"],
)
def test_txn_that_repeats_much_is_rejected_before_it_is_proposed(node, request_):
    assert (node.send("txn", request_).failure[0], node.waiting) == (Code.RESOURCE_EXHAUSTED, [])


def test_small_requests_for_a_large_value_wait_for_the_budget(node):
    calls = [node.send("put", PutRequest(key=b"k0", ignore_value=True, prev_kv=True)) for _ in range(20)]
    while node.waiting:
        assert len(node.waiting) <= 4
        node.commit()
    assert [PutResponse.FromString(call.replies[0]).prev_kv.value for call in calls] == [VALUE] * 20


def test_write_waits_for_the_budget_and_is_dropped_with_its_client(node):
    lists = node.list_budget.acquire(400_000)
    gone, patient = (node.send("delete_range", DELETE_ALL) for _ in range(2))
    assert (node.waiting, node.list_budget.waiting) == ([], 2)
    gone.cancel()
    lists.close()
    node.scheduler.run()
    assert len(node.waiting) == 1
    node.commit()
    assert (patient.failure, node.list_budget.in_flight_bytes) == (None, 0)


@pytest.mark.parametrize(("leader_id", "rejected"), [(MEMBER_ID, 0), (0, 3)])
def test_writes_that_wait_for_the_budget_are_limited_only_without_a_leader(node, leader_id, rejected):
    node.leader_id, node.config.max_queue_bytes = leader_id, 250_000
    node.list_budget.count(400_000)
    for _ in range(2):
        calls = [node.send("put", PutRequest(key=b"k0", value=VALUE, prev_kv=True)) for _ in range(5)]
        assert [call.failure for call in calls].count(errors.TOO_MANY_REQUESTS) == rejected
        for call in calls:
            call.cancel()


def test_share_of_a_rejected_write_is_released(node):
    too_large = node.send("put", PutRequest(key=b"k0", value=bytes(1_500_000), prev_kv=True))
    no_lease = node.send("put", PutRequest(key=b"k0", lease=5, prev_kv=True))
    node.commit()
    assert (too_large.failure, no_lease.failure[0]) == (errors.REQUEST_TOO_LARGE, Code.NOT_FOUND)
    assert node.list_budget.in_flight_bytes == 0


def test_response_that_has_grown_since_it_was_measured_is_not_reported_as_a_rejection(node):
    node.send("put", PutRequest(key=b"new", value=VALUE))
    call = node.send("txn", TxnRequest(success=[put(b"x"), *[get(b"new")] * 100]))
    node.commit()
    assert call.failure[0] is Code.UNKNOWN
    assert f"was applied at revision {node.store.current_revision}," in call.failure[1]


@pytest.mark.parametrize(
    "operation",
    [
        get(b"k", b"l"),
        get(b"k", b"l", limit=2),
        get(b"k", b"l", limit=2, sort_order="DESCEND"),
        get(b"k", b"l", keys_only=True),
        get(b"k", b"l", min_mod_revision=8),
        get(b"k", b"l", revision=4),
        get(b"l", b"k"),
        put(b"k5", prev_kv=True),
    ],
)
def test_measured_size_is_close_to_that_of_the_response(node, operation):
    node.put(b"k1")
    request = TxnRequest(success=[operation])
    measured = run_to_end(ResponseSize(node.store, node.backend.read, 1 << 30, 1 << 30).of_txn(request))
    [response] = node.apply((Kind.TXN, request.SerializeToString()))
    assert len(response.body) - 100 <= measured <= len(response.body) + len(VALUE) + 1000


def square(width):
    return [nested(*(put(b"%d/%d" % (outer, inner)) for inner in range(width))) for outer in range(width)]


def test_nested_txn_may_have_as_many_operations_as_in_etcd(node):
    call = node.send("txn", TxnRequest(success=square(64)))
    node.commit()
    assert [len(each.response_txn.responses) for each in TxnResponse.FromString(call.replies[0]).responses] == [64] * 64


@pytest.mark.parametrize(
    ("request_", "error"),
    [
        (TxnRequest(success=square(65)), errors.TOO_MANY_OPS),
        (TxnRequest(success=[*square(63), put(b"62/62")], failure=square(9)), errors.DUPLICATE_KEY),
        (TxnRequest(success=square(64), failure=[put(b"")]), errors.EMPTY_KEY),
    ],
)
def test_long_txn_is_validated(node, request_, error):
    assert (node.send("txn", request_).failure, node.waiting) == (error, [])


def test_gateway_parses_the_response_of_the_deepest_txn(node):
    operation = get(b"k0", keys_only=True)
    for _ in range(49):
        operation = nested(operation)
    call = node.send("txn", TxnRequest(success=[operation]))
    node.commit()
    assert parse(TxnResponse, call.replies[0]).SerializeToString() == call.replies[0]
