"""Gets, paginated lists, counts and optimistic transactions, each on its own (contract section 14.2)."""

from __future__ import annotations

import threading
import time
from concurrent.futures import ThreadPoolExecutor

import grpc
import pytest

from raftkv.pb import rpc_pb2
from tests.e2e.kubernetes.store import COMPACTED, FUTURE, KubeStore, Page, TxnResult, prefix_end
from tests.e2e.kubernetes.support import Subject
from tests.support.member_client import Code, rejected, rejection_of
from tests.support.patience import PATIENCE_S

_TOO_LARGE = (Code.INVALID_ARGUMENT, "etcdserver: request is too large")
_MAX_BYTES = 1_572_864
"""The default limit of a request (LIM-01)."""
_LARGE_BYTES = 1_400_000
_LARGE_OBJECTS = 100


def _fill(store: KubeStore, resource: bytes, count: int) -> list[int]:
    """mod_revision of each object 000, 001, ..."""
    return [store.create(resource + b"%03d" % number, b"v").revision for number in range(count)]


def _after(page: Page) -> bytes:
    return page.kvs[-1].key + b"\0"


def test_optimistic_transaction_responses(store: KubeStore, resource: bytes) -> None:
    """K8-03, K8-08, K8-09, K8-26, K8-28: each form once. Failed ones change nothing."""
    key = resource + b"pod"
    created = store.create(key, b"1")
    assert store.create(key, b"again") == TxnResult(False, created.revision, store.get(key).kvs[0])
    updated = store.put(key, b"2", created.revision)
    assert updated == TxnResult(True, created.revision + 1, None)
    assert store.get(key).kvs[0].mod_revision == updated.revision
    lost = store.put(key, b"3", created.revision)
    assert lost.kv is not None
    assert (lost.succeeded, lost.kv.value, lost.kv.version) == (False, b"2", 2)
    assert store.put(key, b"3", created.revision, get_on_failure=False) == TxnResult(False, updated.revision, None)
    lost = store.delete(key, created.revision)
    assert (lost.succeeded, lost.kv) == (False, store.get(key).kvs[0])
    assert store.delete(key, created.revision, get_on_failure=False) == TxnResult(False, updated.revision, None)
    assert store.delete(key, updated.revision) == TxnResult(True, updated.revision + 1, None)
    assert store.put(key, b"3", updated.revision) == TxnResult(False, updated.revision + 1, None)
    assert store.delete(key, updated.revision) == TxnResult(False, updated.revision + 1, None)
    assert store.get(key).kvs == []
    assert store.get(key, revision=created.revision).kvs[0].value == b"1"


def test_put_with_a_missing_lease_is_rejected(store: KubeStore, resource: bytes) -> None:
    """K8-17: the whole transaction is rejected."""
    before = store.count(resource).revision
    with rejected((Code.NOT_FOUND, "etcdserver: requested lease not found")):
        store.create(resource + b"event", b"v", lease=987_654_321)
    assert (store.count(resource).total, store.count(resource).revision) == (0, before)


@pytest.mark.parametrize("doubles", [False, True], ids=["fixed", "K8-05: doubling"])
def test_all_pages_are_at_the_revision_of_the_first(store: KubeStore, resource: bytes, doubles: bool) -> None:
    """K8-04, K8-27, RNG-07: despite writes between pages. The count starts at the page's start key."""
    resource += b"%d/" % doubles
    _fill(store, resource, 40)
    limit = 3
    page = store.page(resource, limit)
    revision, total, found = page.revision, page.total, [kv.key for kv in page.kvs]
    assert total == 40
    while page.more:
        for key in (found[-1], found[-1] + b"-new", resource + b"039"):
            kvs = store.get(key).kvs
            assert store.put(key, b"changed", kvs[0].mod_revision if kvs else 0).succeeded
        limit = min(limit * 2, 10_000) if doubles else limit
        page = store.page(resource, limit, revision, _after(page))
        assert page.total == total - len(found), "remainingItemCount would be wrong"
        assert page.revision > revision, "the header has the store's revision, not the page's"
        assert all(kv.value == b"v" for kv in page.kvs)
        found += [kv.key for kv in page.kvs]
    assert found == [resource + b"%03d" % number for number in range(40)]


def test_counts(store: KubeStore, resource: bytes) -> None:
    """K8-27, RNG-07, RNG-08: of a resource, of one namespace, of nothing."""
    for number in range(30):
        store.create(resource + (b"a/" if number % 3 else b"b/") + b"%02d" % number, b"v")
    assert [store.count(resource + sub).total for sub in (b"", b"a/", b"b/", b"c/")] == [30, 20, 10, 0]


def test_compaction_in_the_middle_of_a_list(store: KubeStore, resource: bytes) -> None:
    """K8-06, K8-19: the next page fails with the error that becomes 410. The list can continue at a new revision."""
    revisions = _fill(store, resource, 9)
    page = store.page(resource, 4)
    doomed = resource + b"006"
    store.delete(doomed, revisions[6])
    now = store.create(resource + b"new", b"v").revision
    store.compact(now)
    with rejected(COMPACTED):
        store.page(resource, 4, page.revision, _after(page))
    with rejected(COMPACTED):
        store.get(doomed, revision=page.revision)
    rest = store.page(resource, 0, 0, _after(page))
    assert [kv.key for kv in rest.kvs] == [resource + name for name in (b"004", b"005", b"007", b"008", b"new")]
    assert (rest.total, rest.more) == (5, False)
    with rejected(COMPACTED):
        store.compact(now)
    assert store.page(resource, 0, now).total == 9, "the compact revision itself stays readable"


def test_list_at_a_future_revision_is_rejected(store: KubeStore, resource: bytes) -> None:
    """K8-07."""
    now = _fill(store, resource, 1)[-1]
    for ahead in (1, 1000):
        with rejected(FUTURE):
            store.page(resource, 10, now + ahead)
    store.create(resource + b"late", b"v")
    assert store.page(resource, 10, now + 1).total == 2


def test_only_one_compactor_wins_each_round(store: KubeStore) -> None:
    """K8-18: the loser learns the next round and the revision from its transaction."""
    won, round_number, _now = store.compaction_round(0, 0)
    _again, other_round, revision = store.compaction_round(-1, 0)
    assert round_number == other_round
    for _ in range(3):
        won, next_round, revision = store.compaction_round(round_number, revision)
        assert (won, next_round) == (True, round_number + 1)
        assert store.compaction_round(round_number, revision) == (False, round_number + 1, revision)
        round_number = next_round
    store.compact(revision)
    with rejected(COMPACTED):
        store.compact(revision)


def test_health_and_status(shared_subject: Subject, store: KubeStore) -> None:
    """K8-13, K8-14, K8-23: on every endpoint, with a version that a semver parser accepts."""
    store.health()
    for endpoint in shared_subject.endpoints:
        with KubeStore([endpoint]) as one:
            status = one.status()
            assert 0 < status.dbSizeInUse <= status.dbSize
    assert shared_subject.manual_progress or shared_subject.kind == "etcd", "raftkv's version turns a feature off"


def test_object_of_the_maximum_size(store: KubeStore, resource: bytes) -> None:
    """K8-21, LIM-01: the transaction around the object counts."""
    key = resource + b"configmap"
    revision = store.create(key, b"x" * (_MAX_BYTES - 200)).revision
    with rejected(_TOO_LARGE):
        store.put(key, b"y" * _MAX_BYTES, revision)
    (kv,) = store.get(key).kvs
    assert kv.value == b"x" * (_MAX_BYTES - 200)
    assert store.delete(key, revision).succeeded


@pytest.mark.slow
def test_list_of_hundreds_of_megabytes(subject: Subject) -> None:
    """K8-21, LIM-04, K8-23: it arrives in one response, and health and Status are served meanwhile."""
    resource = b"/registry/secrets/"
    with KubeStore(subject.endpoints) as store, KubeStore(subject.endpoints) as prober:
        for number in range(_LARGE_OBJECTS):
            assert store.create(resource + b"%03d" % number, b"%03d" % number * (_LARGE_BYTES // 3)).succeeded
        done = threading.Event()
        with ThreadPoolExecutor(1) as pool:
            probes = pool.submit(_probe_until, done, prober)
            try:
                pages = [store.page(resource, 0) for _ in range(2)]
            finally:
                done.set()
            assert probes.result() > 1
    for page in pages:
        sizes = {len(kv.value) for kv in page.kvs}
        assert (page.total, len(page.kvs), page.more) == (_LARGE_OBJECTS, _LARGE_OBJECTS, False)
        assert sizes == {_LARGE_BYTES // 3 * 3}
        assert all(kv.value.startswith(kv.key[-3:]) for kv in page.kvs)


def _probe_until(done: threading.Event, store: KubeStore) -> int:
    """The number of successful health and Status probes. Raises grpc.RpcError."""
    probes = 0
    while not done.is_set():
        store.health()
        store.status()
        probes += 1
        time.sleep(0.02)
    return probes


def test_range_stream_or_fallback_to_range(store: KubeStore, resource: bytes) -> None:
    """K8-25: RangeStream either returns UNIMPLEMENTED or streams the same keys as Range."""
    _fill(store, resource, 3)
    request = rpc_pb2.RangeRequest(key=resource, range_end=prefix_end(resource))
    merged = rpc_pb2.RangeResponse()
    try:
        for chunk in store.calls.KV.RangeStream(request, timeout=PATIENCE_S):
            merged.MergeFrom(chunk.range_response)
    except grpc.RpcError as error:
        why = rejection_of(error)
        assert why[0] is Code.UNIMPLEMENTED, why
        merged = store.calls.KV.Range(request, timeout=PATIENCE_S)
    assert [kv.key for kv in merged.kvs] == [resource + b"%03d" % number for number in range(3)]
    assert (merged.count, merged.more) == (3, False)
