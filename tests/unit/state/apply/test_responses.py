"""Only the proposer builds responses, within a limit, and all members agree whatever each of them builds."""

import pytest

from raftkv.pb.rpc_pb2 import Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest
from raftkv.raft.types import Entry
from raftkv.state.apply import applier as applier_module
from raftkv.state.apply import work
from raftkv.state.apply.applier import Policy
from raftkv.state.apply.batch import HASHED_RESPONSES, LOCAL_RESPONSES, Kind, encode_batch
from raftkv.state.apply.errors import ResponseTooLarge, TooManyRanges
from raftkv.state.apply.read_only_txn import ReadOnlyTxn
from raftkv.state.apply.responder import UNLIMITED
from raftkv.state.apply.results import Response
from raftkv.state.apply.txn import KEYS_PER_STEP
from raftkv.state.mvcc.errors import FutureRevisionError
from raftkv.state.mvcc.writer import Writer
from raftkv.steps import run_to_end
from tests.unit.state.apply.support import MEMBER_ID, TERM, Machine, delete, put, txn

VALUE_BYTES = 100_000
KEYS = [b"k%d" % number for number in range(6)]
LIST = RequestOp(request_range=RangeRequest(key=b"k", range_end=b"l"))
GET = RequestOp(request_range=RangeRequest(key=b"k0"))
WRITE = RequestOp(request_put=PutRequest(key=b"x", value=b"1"))


def ops(*operations):
    return TxnRequest(success=operations)


def nested(*operations):
    return RequestOp(request_txn=ops(*operations))


LARGE = {
    "nested lists": txn(ops(nested(*[LIST] * 5))),
    "lists around a put": txn(ops(LIST, WRITE, LIST)),
    "single keys": txn(ops(*[GET] * 20, WRITE)),
    "a delete": delete(b"k", b"l", prev_kv=True),
    "a delete in a txn": txn(
        ops(RequestOp(request_delete_range=DeleteRangeRequest(key=b"k", range_end=b"l", prev_kv=True)))
    ),
    "puts in a txn": txn(ops(*(RequestOp(request_put=PutRequest(key=key, prev_kv=True)) for key in KEYS))),
    "a put": put(b"k0", prev_kv=True),
}


class Member(Machine):
    def __init__(self, policy):
        super().__init__()
        self.policy = policy


@pytest.fixture
def member():
    machines = []

    def member(limit_bytes, max_work=None):
        machine = Member(Policy(max_work, lambda _batch: limit_bytes))
        machines.append(machine)
        machine.apply(*(put(key, key * (VALUE_BYTES // 2)) for key in KEYS))
        return machine

    yield member
    for machine in machines:
        machine.close()


def apply(machine, *requests, batch_format=LOCAL_RESPONSES):
    applier = machine.applier
    entry = Entry(TERM, applier.index + 1, data=encode_batch(MEMBER_ID, 1, requests, batch_format))
    applied, _, long_entry = applier.apply([entry], machine.policy)
    return (applied[0] if long_entry is None else run_to_end(long_entry).applied).results


@pytest.mark.sources
@pytest.mark.parametrize("max_work", [None, 0], ids=["in one step", "in steps"])
@pytest.mark.parametrize("name", LARGE)
def test_members_agree_whether_they_respond_fully_partly_or_not_at_all(member, monkeypatch, name, max_work):
    requests = (put(b"before"), LARGE[name], put(b"after"))
    old, proposer, limited, follower = (member(limit, max_work) for limit in (0, UNLIMITED, 70_000, 0))
    expected = apply(old, *requests, batch_format=HASHED_RESPONSES)
    assert len(expected[1][1]) > VALUE_BYTES
    assert apply(proposer, *requests) == expected

    first, too_large, last = apply(limited, *requests)
    assert (first, last) == (expected[0], expected[2])
    assert (type(too_large), too_large.revision) == (ResponseTooLarge, expected[1][0])

    for method in ("encoded_kv", "scan"):
        monkeypatch.setattr(Writer, method, lambda *_: pytest.fail("a follower read data for a response"))
    assert apply(follower, *requests) == [(revision, b"") for revision, _ in expected]

    assert proposer.applier.state_hash == limited.applier.state_hash == follower.applier.state_hash
    assert old.hash() == proposer.hash() == limited.hash() == follower.hash()


def test_the_limit_is_for_the_whole_entry_but_small_responses_always_fit(member):
    machine = member(250_000)
    small = txn(ops(WRITE, RequestOp(request_range=RangeRequest(key=b"x"))))
    results = apply(machine, *[txn(ops(nested(GET)))] * 4, small)
    assert [type(each) for each in results] == [Response, Response, ResponseTooLarge, ResponseTooLarge, Response]
    assert type(apply(machine, txn(ops(nested(GET))))[0]) is Response


def test_a_follower_rejects_a_txn_whose_range_it_does_not_read(member):
    follower = member(0)
    [result] = apply(follower, txn(ops(WRITE, RequestOp(request_range=RangeRequest(key=b"k", revision=99)))))
    assert type(result) is FutureRevisionError
    assert not follower.read(b"x").kvs


@pytest.mark.parametrize(
    "requests",
    [
        [put(b"k0", b"", ignore_value=True)] * 10,
        [txn(ops(*(RequestOp(request_put=PutRequest(key=key, ignore_value=True)) for key in KEYS)))],
        [txn(TxnRequest(compare=[Compare(key=b"k0", target=Compare.VALUE, result=Compare.GREATER, value=b"")] * 80))],
    ],
    ids=["puts that keep a value", "the same in a txn", "compares of a value"],
)
def test_small_requests_on_large_values_count_as_work(member, monkeypatch, requests):
    monkeypatch.setattr(applier_module, "STEP_WORK", VALUE_BYTES // work.BYTES_PER_KEY)
    machine, reference = member(0, max_work=2 * VALUE_BYTES // work.BYTES_PER_KEY), member(0)
    entry = Entry(TERM, machine.applier.index + 1, data=encode_batch(MEMBER_ID, 1, requests, LOCAL_RESPONSES))
    applied, events, long_entry = machine.applier.apply([entry], machine.policy)
    assert not applied
    assert len(events) <= 2
    steps = 1 + len(list(long_entry))
    assert steps >= len(KEYS)
    apply(reference, *requests)
    assert machine.applier.state_hash == reference.applier.state_hash


@pytest.mark.parametrize(
    "short_scan",
    [
        RequestOp(request_txn=TxnRequest(compare=[Compare(key=b"k", range_end=b"l", result=Compare.GREATER)])),
        RequestOp(request_range=RangeRequest(key=b"k", range_end=b"l", min_mod_revision=99)),
    ],
    ids=["compares", "ranges"],
)
def test_many_short_scans_do_not_run_in_one_step(member, short_scan):
    machine, scans = member(UNLIMITED, max_work=0), 1000
    data = encode_batch(MEMBER_ID, 1, [txn(ops(*[short_scan] * scans))], LOCAL_RESPONSES)
    progress = machine.applier.apply([Entry(TERM, machine.applier.index + 1, data=data)], machine.policy)
    steps = 1 + len(list(progress.long_entry))
    assert steps >= scans * len(KEYS) // KEYS_PER_STEP


def test_clients_see_the_stored_cluster_version_without_its_last_number(member):
    machine = member(0)
    for version, shown in ((b"3.7.1", "3.7.0"), (b"3.6.0", "3.6.0")):
        machine.apply((Kind.CLUSTER_VERSION, version))
        machine.backend.commit()
        machine.die()
        assert machine.applier.cluster_version == shown


def test_read_only_txn_starts_no_range_beyond_its_limit(member):
    machine = member(0)

    def read(request):
        scan = ReadOnlyTxn(machine.store, machine.backend.read(), request, max_bytes=VALUE_BYTES)
        for _ in scan.steps():
            pass
        return sum(map(len, scan.chunks()))

    assert read(ops(LIST)) > len(KEYS) * VALUE_BYTES
    disjoint = [RequestOp(request_range=RangeRequest(key=key, range_end=key + b"z")) for key in KEYS]
    assert read(ops(*disjoint, *[RequestOp(request_range=RangeRequest(key=b"x", range_end=b"y"))] * 20)) > 500_000
    with pytest.raises(TooManyRanges):
        read(ops(*[LIST] * 10))


@pytest.mark.sources
@pytest.mark.parametrize(
    "scanning",
    [
        nested(RequestOp(request_delete_range=DeleteRangeRequest(key=b"k", range_end=b"l"))),
        RequestOp(request_txn=TxnRequest(compare=[Compare(key=b"k", range_end=b"l", target=Compare.VALUE)])),
        RequestOp(request_txn=TxnRequest(compare=[Compare(key=b"k0", target=Compare.VALUE)])),
        RequestOp(request_range=RangeRequest(key=b"k", range_end=b"l", min_mod_revision=99)),
    ],
    ids=["deletes", "compares of an interval", "compares of a value", "filtered ranges"],
)
def test_txn_that_scans_the_store_repeatedly_is_rejected(member, monkeypatch, scanning):
    monkeypatch.setattr(work, "MAX_TXN_WORK", 1000)
    machine = member(0)
    assert not run_to_end(work.scans_too_much(machine.store, machine.backend.read, ops(scanning)))
    assert run_to_end(work.scans_too_much(machine.store, machine.backend.read, ops(*[scanning] * 1000)))


def test_many_compares_of_small_values_are_accepted(member):
    machine = member(0)
    compares = RequestOp(request_txn=TxnRequest(compare=[Compare(key=b"x", target=Compare.VALUE)] * 200))
    assert not run_to_end(work.scans_too_much(machine.store, machine.backend.read, ops(*[compares] * 100)))
