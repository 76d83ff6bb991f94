"""Which differences the comparer tolerates, and which it must report. Uses constructed messages, without servers."""

from typing import Any

import pytest

from raftkv.pb import kv_pb2, rpc_pb2
from tests.differential.differ import known
from tests.differential.differ.client import OK, Reply, Target
from tests.differential.differ.compare import Difference, Finding, compare_lists, compare_replies
from tests.differential.differ.ops import Call, WatchCreate

OLD, NEW = (3, 5, 1), (3, 6, 14)


def _target(name: str, number: int) -> Target:
    target = Target.__new__(Target)  # without channels
    target.name = name
    target._endpoints = [f"127.0.0.1:{number}000"]
    target._peer_urls = [f"http://127.0.0.1:{number}001"]
    target._order = [0]
    target.cluster_id = number * 1_000_003
    target.member_ids = [number * 7_000_003]
    target.names = ["m0"]
    target.version = f"3.{number}.0"
    target.leases, target.tokens, target.added = {}, {}, {}
    target.cluster_version = (3, number)
    target.start_script()
    return target


@pytest.fixture
def targets() -> tuple[Target, Target]:
    return _target("etcd", 5), _target("raftkv", 6)


def _header(target: Target, revision: int = 7, **fields: Any) -> rpc_pb2.ResponseHeader:
    ids = {"cluster_id": target.cluster_id, "member_id": target.member_ids[0], "raft_term": target.cluster_version[1]}
    return rpc_pb2.ResponseHeader(**(ids | {"revision": revision} | fields))


def _compare(method: str, request: Any, etcd: Any, raftkv: Any, targets: tuple[Target, Target]) -> list[Difference]:
    replies = [each if isinstance(each, Reply) else Reply(OK, "", each) for each in (etcd, raftkv)]
    return compare_replies(method, (request, request), (replies[0], replies[1]), targets)


def _ranges(targets: tuple[Target, Target], *kvs: list[dict[str, Any]], **fields: Any) -> list[Any]:
    return [
        rpc_pb2.RangeResponse(header=_header(target), kvs=each, **fields)
        for target, each in zip(targets, kvs, strict=True)
    ]


def test_ids_and_terms_are_tolerated(targets: tuple[Target, Target]) -> None:
    etcd, raftkv = _ranges(targets, [{"key": b"a"}], [{"key": b"a"}])
    assert _compare("KV.Range", rpc_pb2.RangeRequest(key=b"a"), etcd, raftkv, targets) == []


@pytest.mark.parametrize(
    "change",
    [
        {"revision": 8},
        {"member_id": 99},
        {"member_id": 0},
        {"cluster_id": 99},
        {"raft_term": 0},
    ],
)
def test_wrong_header_is_reported(targets: tuple[Target, Target], change: dict[str, int]) -> None:
    etcd = rpc_pb2.PutResponse(header=_header(targets[0]))
    raftkv = rpc_pb2.PutResponse(header=_header(targets[1], **change))
    (difference,) = _compare("KV.Put", rpc_pb2.PutRequest(key=b"a"), etcd, raftkv, targets)
    assert difference.path == f"header.{next(iter(change))}"


def test_missing_header_is_reported(targets: tuple[Target, Target]) -> None:
    """TXN-52, TXN-53: the presence of a header is compared, even of an empty one."""
    put = rpc_pb2.ResponseOp(response_put=rpc_pb2.PutResponse(header=rpc_pb2.ResponseHeader()))
    bare = rpc_pb2.ResponseOp(response_put=rpc_pb2.PutResponse())
    etcd, raftkv = (
        rpc_pb2.TxnResponse(header=_header(target), responses=[op])
        for target, op in zip(targets, (put, bare), strict=True)
    )
    (difference,) = _compare("KV.Txn", rpc_pb2.TxnRequest(), etcd, raftkv, targets)
    assert difference.path == "responses[0].response_put.header"


@pytest.mark.parametrize(
    ("field", "value"),
    [("key", b"b"), ("value", b"w"), ("version", 2), ("create_revision", 3), ("mod_revision", 9), ("lease", 5)],
)
def test_every_field_of_a_key_is_compared(targets: tuple[Target, Target], field: str, value: Any) -> None:
    kv = {"key": b"a", "value": b"v", "version": 1, "create_revision": 2, "mod_revision": 2, "lease": 4}
    etcd, raftkv = _ranges(targets, [kv], [kv | {field: value}])
    (difference,) = _compare("KV.Range", rpc_pb2.RangeRequest(key=b"a"), etcd, raftkv, targets)
    assert difference == (f"kvs[0].{field}", kv[field], value)


def test_codes_and_messages_are_compared(targets: tuple[Target, Target]) -> None:
    rejections = Reply(3, "one", None), Reply(11, "other", None)
    differences = _compare("KV.Range", rpc_pb2.RangeRequest(), *rejections, targets)
    assert differences == [("code", 3, 11), ("text", "one", "other")]
    fine = rpc_pb2.PutResponse(header=_header(targets[1]))
    assert _compare("KV.Put", rpc_pb2.PutRequest(), Reply(3, "no", None), fine, targets)[0] == ("code", 3, 0)


def test_order_is_compared_except_among_ties(targets: tuple[Target, Target]) -> None:
    """RNG-16: only keys with equal sort values may appear in any order."""
    one, two = {"key": b"a", "version": 1}, {"key": b"b", "version": 1}
    by_key = rpc_pb2.RangeRequest(key=b"\0", range_end=b"\0")
    by_version = rpc_pb2.RangeRequest(key=b"\0", range_end=b"\0", sort_order=1, sort_target=1)
    assert _compare("KV.Range", by_key, *_ranges(targets, [one, two], [two, one]), targets)
    assert not _compare("KV.Range", by_version, *_ranges(targets, [one, two], [two, one]), targets)
    later = {"key": b"c", "version": 2}
    assert _compare("KV.Range", by_version, *_ranges(targets, [one, later], [later, one]), targets)


def test_tie_cut_by_the_limit_is_tolerated(targets: tuple[Target, Target]) -> None:
    by_version = rpc_pb2.RangeRequest(key=b"\0", range_end=b"\0", sort_order=1, sort_target=1, limit=2)
    first, one, other = ({"key": key, "version": n} for key, n in ((b"a", 1), (b"b", 2), (b"c", 2)))
    assert not _compare("KV.Range", by_version, *_ranges(targets, [first, one], [first, other], more=True), targets)
    assert _compare("KV.Range", by_version, *_ranges(targets, [first, one], [first, other]), targets)
    wrong = {"key": b"d", "version": 3}
    assert _compare("KV.Range", by_version, *_ranges(targets, [first, one], [first, wrong], more=True), targets)


def test_server_chosen_lease_ids_are_normalised(targets: tuple[Target, Target]) -> None:
    targets[0].leases[0xABC], targets[1].leases[0xDEF] = 0, 0
    kvs = [{"key": b"lock/abc", "lease": 0xABC}], [{"key": b"lock/def", "lease": 0xDEF}]
    request = rpc_pb2.RangeRequest(key=b"\0", range_end=b"\0")
    assert _compare("KV.Range", request, *_ranges(targets, *kvs), targets) == []
    kvs = [{"key": b"lock/abc", "lease": 0xABC}], [{"key": b"lock/def", "lease": 0xABC}]
    assert [each.path for each in _compare("KV.Range", request, *_ranges(targets, *kvs), targets)] == ["kvs[0].lease"]


def test_three_seconds_of_ttl_drift_are_tolerated(targets: tuple[Target, Target]) -> None:
    def differences(ttl: int) -> list[Difference]:
        etcd, raftkv = (
            rpc_pb2.LeaseTimeToLiveResponse(header=_header(target), ID=1, TTL=left, grantedTTL=60, keys=keys)
            for target, left, keys in zip(targets, (60, ttl), ([b"a", b"b"], [b"b", b"a"]), strict=True)
        )
        return _compare("Lease.LeaseTimeToLive", rpc_pb2.LeaseTimeToLiveRequest(ID=1), etcd, raftkv, targets)

    assert differences(57) == []
    assert [each.path for each in differences(56)] == ["TTL"]
    assert [each.path for each in differences(61)] == ["TTL"]


def test_missing_and_extra_events_are_reported(targets: tuple[Target, Target]) -> None:
    events = [kv_pb2.Event(kv=kv_pb2.KeyValue(key=b"a", mod_revision=n)) for n in (2, 3)]
    assert compare_lists("events", events, events, targets) == []
    (difference,) = compare_lists("events", events, events[:1], targets)
    assert difference.path == "events[1]"
    (difference,) = compare_lists("events", events[:1], events, targets)
    assert difference.raftkv != "(absent)"


# --- the table of known differences -----------------------------------------------------------------------------------


def _finding(*differences: Difference, method: str, request: Any = None, where: str = "response") -> Finding:
    replies = Reply(OK, "", rpc_pb2.StatusResponse()), Reply(OK, "", rpc_pb2.StatusResponse())
    facts = {"method": method, "request": request, "replies": replies, "auth_on": False, "now": 1}
    return Finding(Call(method), 0, where, list(differences), facts=facts)


def test_known_difference_matches_only_its_method_and_version() -> None:
    difference = Difference("storageVersion", "(absent)", "3.6.0")
    status = _finding(difference, method="Maintenance.Status")
    assert known.explain(status, OLD).rows == ["status-fields"]
    assert known.explain(status, NEW).unexplained == [difference]
    assert known.explain(_finding(difference, method="KV.Range"), OLD).unexplained == [difference]
    wrong = Difference("storageVersion", "3.6.0", "(absent)")
    assert known.explain(_finding(wrong, method="Maintenance.Status"), OLD).unexplained == [wrong]


def test_known_difference_does_not_hide_another() -> None:
    fine, bad = Difference("dbSizeQuota", "(absent)", 1), Difference("isLearner", "(absent)", True)
    verdict = known.explain(_finding(fine, bad, method="Maintenance.Status"), OLD)
    assert (verdict.rows, verdict.unexplained) == (["status-fields"], [bad])


def _rejected(etcd: str, method: str, request: Any) -> Finding:
    return _finding(Difference("code", 7, 0), Difference("text", etcd, ""), method=method, request=request)


_DENIED = "etcdserver: permission denied"


@pytest.mark.parametrize(
    ("request_", "rows"),
    [
        (rpc_pb2.RangeRequest(key=b"c", range_end=b"a"), ["permissions-on-empty-range"]),
        (rpc_pb2.RangeRequest(key=b"a", range_end=b"c"), []),
        (rpc_pb2.RangeRequest(key=b"c", range_end=b"\0"), []),
        (rpc_pb2.RangeRequest(key=b"c"), []),
    ],
)
def test_permissions_may_differ_only_on_empty_ranges(request_: rpc_pb2.RangeRequest, rows: list[str]) -> None:
    """AU-70."""
    assert known.explain(_rejected(_DENIED, "KV.Range", request_), NEW).rows == rows
    assert known.explain(_rejected("etcdserver: key not found", "KV.Range", request_), NEW).rows == []
    nested = rpc_pb2.TxnRequest(success=[rpc_pb2.RequestOp(request_range=request_)])
    request = rpc_pb2.TxnRequest(failure=[rpc_pb2.RequestOp(request_txn=nested), rpc_pb2.RequestOp()])
    assert known.explain(_rejected(_DENIED, "KV.Txn", request), NEW).rows == rows


def test_rows_accept_findings_without_a_request() -> None:
    """Findings about streams and about the final state have no request and no responses."""
    bare = Finding(WatchCreate(0, {}), 0, "events", [Difference("text", 1, 2)], facts={"auth_on": True, "members": 3})
    assert known.explain(bare, OLD).rows == known.explain(bare, NEW).rows == []


def test_only_a_tombstone_at_the_compacted_revision_may_be_lost() -> None:
    """CMP-07."""
    gone, kept = (
        kv_pb2.Event(type=1, kv=kv_pb2.KeyValue(key=b"a", mod_revision=5)),
        kv_pb2.Event(kv=kv_pb2.KeyValue(key=b"a", mod_revision=6)),
    )
    assert known.without_lost_tombstones([kept], [gone, kept], 5, OLD) == [kept]
    assert known.without_lost_tombstones([kept], [gone, kept], 5, NEW) == [gone, kept]
    assert known.without_lost_tombstones([kept], [gone, kept], 4, OLD) == [gone, kept]
    assert known.without_lost_tombstones([gone, kept], [gone, kept], 5, OLD) == [gone, kept]
