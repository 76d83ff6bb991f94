"""The calls that kube-apiserver makes to its store, in exactly its form (K8-27, K8-28).

Each response is checked for being well formed. `replay` checks whether it is also correct.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Any, Final, NamedTuple

import grpc

from raftkv.pb import kv_pb2, rpc_pb2
from tests.support.grpc_calls import CHANNEL_OPTIONS, Calls
from tests.support.member_client import Code, rejection_of
from tests.support.patience import PATIENCE_S

COMPACT_KEY: Final = b"compact_rev_key"
HEALTH_KEY: Final = b"/registry/health"

COMPACTED: Final = (Code.OUT_OF_RANGE, "etcdserver: mvcc: required revision has been compacted")
"""K8-06: the apiserver compares the text, and returns 410 Expired."""
FUTURE: Final = (Code.OUT_OF_RANGE, "etcdserver: mvcc: required revision is a future revision")
"""K8-07: "Too large resource version"."""
DROPPED: Final = (Code.UNKNOWN, "raft proposal dropped")
"""G-54: a leadership transfer is in progress. The request had no effect."""
LEASE_NOT_FOUND: Final = (Code.NOT_FOUND, "etcdserver: requested lease not found")
UNKNOWN_OUTCOME: Final = frozenset({Code.UNAVAILABLE, Code.DEADLINE_EXCEEDED})

_SEMVER: Final = re.compile(r"(0|[1-9]\d*)\.(0|[1-9]\d*)\.(0|[1-9]\d*)(?:-[0-9A-Za-z.-]+)?(?:\+[0-9A-Za-z.-]+)?")


class TxnResult(NamedTuple):
    """The result of an optimistic transaction."""

    succeeded: bool
    revision: int
    """The header revision: that of the put or the deletion, or the store's current one on failure."""
    kv: kv_pb2.KeyValue | None
    """What the Else branch read; None also if it found nothing."""


class Page(NamedTuple):
    """One page of a list."""

    kvs: list[kv_pb2.KeyValue]
    total: int
    """Keys from the page's start key to the end of the prefix, at the page's revision (RNG-07)."""
    more: bool
    revision: int
    """header.revision: of the first page, the list's resourceVersion."""


def prefix_end(prefix: bytes) -> bytes:
    """The range end for this prefix, which must not end in 0xff."""
    return prefix[:-1] + bytes([prefix[-1] + 1])


def parse_version(text: str) -> tuple[int, int, int]:
    """(major, minor, patch). Raises AssertionError if a semver parser would reject it (K8-13)."""
    match = _SEMVER.fullmatch(text)
    assert match, f"Status.version {text!r} is not a semantic version; the apiserver turns the feature off"
    return int(match[1]), int(match[2]), int(match[3])


def serves_progress_requests(version: tuple[int, int, int]) -> bool:
    """Whether an apiserver would send progress requests to an endpoint of this version (K8-13)."""
    return (3, 4, 31) <= version < (3, 5, 0) or version >= (3, 5, 13)


class KubeStore:
    """One apiserver's client: a stateless round-robin channel over the endpoints (K8-20)."""

    def __init__(self, endpoints: Sequence[str]) -> None:
        target = "ipv4:" + ",".join(endpoints)
        options = (*CHANNEL_OPTIONS, ("grpc.lb_policy_name", "round_robin"))
        self.channel = grpc.insecure_channel(target, options=options)
        self.calls = Calls(self.channel)

    def close(self) -> None:
        self.channel.close()

    def __enter__(self) -> KubeStore:
        return self

    def __exit__(self, *_exception: object) -> None:
        self.close()

    # reads

    def get(self, key: bytes, revision: int = 0, limit: int = 0) -> Page:
        """One key; the page has one KeyValue or none."""
        page = self._range(key=key, revision=revision, limit=limit)
        assert [kv.key for kv in page.kvs] in ([], [key])
        assert (page.more, page.total) == (False, len(page.kvs))
        return page

    def page(self, prefix: bytes, limit: int, revision: int = 0, continue_key: bytes = b"") -> Page:
        """One page of a list: from the prefix or from a continue key on (K8-04). limit 0: everything."""
        start = continue_key or prefix
        page = self._range(key=start, range_end=prefix_end(prefix), limit=limit, revision=revision)
        keys = [kv.key for kv in page.kvs]
        assert keys == sorted(set(keys))
        assert not limit or len(keys) <= limit
        assert page.more == (page.total > len(keys)), "more and count must agree"
        assert not page.more or len(keys) == limit, "a page is full unless it is the last"
        return page

    def count(self, prefix: bytes) -> Page:
        """How many keys there are; kvs are empty."""
        page = self._range(key=prefix, range_end=prefix_end(prefix), count_only=True)
        assert (page.kvs, page.more) == ([], False)
        return page

    def health(self) -> None:
        """The request behind livez and readyz of an apiserver. Raises grpc.RpcError."""
        self.get(HEALTH_KEY)

    def status(self) -> rpc_pb2.StatusResponse:
        """Size metric and feature check (K8-13, K8-14, K8-23)."""
        status = self.calls.Maintenance.Status(rpc_pb2.StatusRequest(), timeout=PATIENCE_S)
        assert isinstance(status, rpc_pb2.StatusResponse)
        assert status.dbSize > 0
        parse_version(status.version)
        return status

    # optimistic transactions

    def create(self, key: bytes, value: bytes, lease: int = 0) -> TxnResult:
        return self.put(key, value, 0, lease)

    def put(self, key: bytes, value: bytes, expected: int, lease: int = 0, get_on_failure: bool = True) -> TxnResult:
        """If mod_revision(key) == expected, put; else get it, or nothing (K8-26). expected 0: create."""
        put = rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=key, value=value, lease=lease))
        return self._optimistic(key, expected, put, get_on_failure)

    def delete(self, key: bytes, expected: int, get_on_failure: bool = True) -> TxnResult:
        delete = rpc_pb2.RequestOp(request_delete_range=rpc_pb2.DeleteRangeRequest(key=key))
        return self._optimistic(key, expected, delete, get_on_failure)

    # leases and compaction

    def grant(self, ttl_s: int) -> int:
        """A new lease's id."""
        granted = self.calls.Lease.LeaseGrant(rpc_pb2.LeaseGrantRequest(TTL=ttl_s), timeout=PATIENCE_S)
        assert isinstance(granted, rpc_pb2.LeaseGrantResponse)
        assert granted.ID > 0
        assert ttl_s <= granted.TTL
        return granted.ID

    def compaction_round(self, round_number: int, revision: int) -> tuple[bool, int, int]:
        """The compactor's transaction (K8-18). Returns (whether this apiserver won, the next round, the revision)."""
        compare = rpc_pb2.Compare(key=COMPACT_KEY, target=rpc_pb2.Compare.VERSION, version=round_number)
        put = rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=COMPACT_KEY, value=b"%d" % revision))
        get = rpc_pb2.RequestOp(request_range=rpc_pb2.RangeRequest(key=COMPACT_KEY))
        request = rpc_pb2.TxnRequest(compare=[compare], success=[put], failure=[get])
        reply = self._txn(request)
        if reply.succeeded:
            assert reply.responses[0].HasField("response_put")
            return True, round_number + 1, reply.header.revision
        (kv,) = reply.responses[0].response_range.kvs
        assert kv.version != round_number
        int(kv.value)
        return False, kv.version, reply.header.revision

    def compact(self, revision: int) -> None:
        """Compact without waiting for the deletion. Raises grpc.RpcError."""
        request = rpc_pb2.CompactionRequest(revision=revision, physical=False)
        reply = self.calls.KV.Compact(request, timeout=PATIENCE_S)
        assert reply.header.revision >= revision

    def _range(self, **fields: Any) -> Page:
        reply = self.calls.KV.Range(rpc_pb2.RangeRequest(**fields), timeout=PATIENCE_S)
        assert reply.HasField("header"), "K8-02: the apiserver takes the revision from the header"
        assert reply.header.revision > 0
        return Page(list(reply.kvs), reply.count, reply.more, reply.header.revision)

    def _txn(self, request: rpc_pb2.TxnRequest) -> rpc_pb2.TxnResponse:
        reply = self.calls.KV.Txn(request, timeout=PATIENCE_S)
        assert isinstance(reply, rpc_pb2.TxnResponse)
        assert reply.HasField("header")
        return reply

    def _optimistic(self, key: bytes, expected: int, change: rpc_pb2.RequestOp, get_on_failure: bool) -> TxnResult:
        compare = rpc_pb2.Compare(key=key, target=rpc_pb2.Compare.MOD, mod_revision=expected)
        get = rpc_pb2.RequestOp(request_range=rpc_pb2.RangeRequest(key=key))
        request = rpc_pb2.TxnRequest(compare=[compare], success=[change], failure=[get] if get_on_failure else [])
        reply = self._txn(request)
        if reply.succeeded:
            return _done(reply, change)
        if not get_on_failure:
            assert not reply.responses, "K8-26: without a get the else branch is empty, and so is its response"
            return TxnResult(False, reply.header.revision, None)
        return _lost(reply, key, expected)


def _done(reply: rpc_pb2.TxnResponse, change: rpc_pb2.RequestOp) -> TxnResult:
    """K8-08, K8-09: one response of the matching kind, whose header has the transaction's revision."""
    (response,) = reply.responses
    if change.HasField("request_put"):
        assert response.HasField("response_put")
        header = response.response_put.header
        assert response.response_put.HasField("header")
    else:
        assert response.HasField("response_delete_range")
        assert response.response_delete_range.HasField("header")
        assert response.response_delete_range.deleted == 1
        header = response.response_delete_range.header
    assert header.revision == reply.header.revision > 0
    return TxnResult(True, header.revision, None)


def _lost(reply: rpc_pb2.TxnResponse, key: bytes, expected: int) -> TxnResult:
    """K8-08: the range of the Else branch, with the one key or without it."""
    (response,) = reply.responses
    assert response.HasField("response_range")
    assert response.response_range.HasField("header")
    kvs = response.response_range.kvs
    assert len(kvs) <= 1
    if not kvs:
        assert expected != 0, "a missing key has mod_revision 0: the comparison had to succeed"
        return TxnResult(False, reply.header.revision, None)
    assert kvs[0].key == key
    assert kvs[0].mod_revision != expected
    assert kvs[0].mod_revision <= reply.header.revision
    return TxnResult(False, reply.header.revision, kvs[0])


def is_unknown(error: grpc.RpcError) -> bool:
    """Whether a write that failed with this error may still have been applied."""
    return rejection_of(error)[0] in UNKNOWN_OUTCOME
