"""The concurrent workload of several apiservers, with every response checked against one history.

The recorder is a watch on all of /registry/ that stays open as long as its member runs. Each acknowledged write must
appear in its events at the right revision, and each read must have seen exactly the state at its revision.
"""

import os
import random
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from tests.e2e.kubernetes.cache import Snapshot, WatchCache
from tests.e2e.kubernetes.replay import Replay
from tests.e2e.kubernetes.store import KubeStore, prefix_end
from tests.e2e.kubernetes.support import Subject
from tests.e2e.kubernetes.trace import NAMESPACES, PODS, REGISTRY, Trace, kube_object

_WRITES = 400
"""The number of acknowledged writes between two faults."""
_OBJECTS_BEFORE = 120


def _seed() -> int:
    """RAFTKV_TEST_SEED or a random seed. It is printed so that a failure can be reproduced."""
    seed = int(os.environ.get("RAFTKV_TEST_SEED", "0")) or random.SystemRandom().randrange(1, 1 << 32)
    print(f"RAFTKV_TEST_SEED={seed}")
    return seed


def _fill(store: KubeStore) -> None:
    """Objects from before the trace, so that the first list has pages."""
    for number in range(_OBJECTS_BEFORE):
        name = f"old-{number:03}"
        assert store.create(PODS + b"old/" + name.encode(), kube_object("Pod", name, number)).succeeded
        if number % 20 == 0:
            assert store.create(NAMESPACES + name.encode(), kube_object("Namespace", name, number)).succeeded


def _everything(store: KubeStore) -> Snapshot:
    page = store.page(REGISTRY, 0)
    return Snapshot(page.revision, {kv.key: kv for kv in page.kvs})


def _check(store: KubeStore, trace: Trace, recorder: WatchCache) -> None:
    """The recorder's history explains every response, and every cache converges to the store."""
    final = _everything(store)
    recorder.consistent_list(final.revision)
    assert recorder.lists == 1, "the recorder missed a part of the history"
    assert recorder.first_list is not None
    Replay(recorder.first_list, recorder.history).check(trace.record, final)
    for cache in trace.caches:
        cache.reconnect()
        caught_up = cache.consistent_list(final.revision)
        assert caught_up.objects == _at(store, cache.prefix, caught_up.revision)


def _at(store: KubeStore, prefix: bytes, revision: int) -> dict[bytes, object]:
    return {kv.key: kv for kv in store.page(prefix, 0, revision).kvs if kv.key < prefix_end(prefix)}


def _report(trace: Trace, recorder: WatchCache) -> None:
    record = trace.record
    print(f"{len(record.writes)} writes, {trace.conflicts} conflicts, {len(record.unknown)} unknown")
    print(f"{len(record.reads)} reads, {trace.interrupted_lists} lists cut short, {trace.outages} outages")
    print(f"{len(trace.compactions)} compactions")
    for cache in (recorder, *trace.caches):
        print(f"{cache.prefix!r}: {cache.lists} lists, {cache.watches} watches, bookmarks {cache.bookmarks}")


@contextmanager
def _trace(subject: Subject, may_fail: bool) -> Iterator[tuple[KubeStore, WatchCache, Trace]]:
    """Start a trace and its recorder on a non-empty store."""
    with KubeStore(subject.endpoints) as store:
        _fill(store)
        with (
            WatchCache(store, REGISTRY, manual_progress=subject.manual_progress) as recorder,
            Trace(subject.endpoints, recorder, _seed(), may_fail) as trace,
        ):
            trace.start(subject.manual_progress)
            yield store, recorder, trace


def test_trace_of_several_apiservers(subject: Subject) -> None:
    """K8-01 to K8-04, K8-06, K8-08 to K8-18, K8-23, RNG-07, W-54, W-55, W-72, L-11: every response must be correct."""
    with _trace(subject, may_fail=False) as (store, recorder, trace):
        trace.wait_writes(2 * _WRITES)
        cut = trace.cut
        cut.wait("had to list again after a compaction", lambda: cut.compacted and cut.lists > 1)
        recorder.wait("has seen an expiry", lambda: any(event.prev_kv.lease for event in recorder.history))
        kinds = {"automatic", "manual"} if subject.manual_progress else {"automatic"}
        trace.quiet.wait("has seen each kind of bookmark", lambda: all(trace.quiet.bookmarks[kind] for kind in kinds))
        trace.stop()
        _report(trace, recorder)
        _check(store, trace, recorder)
    assert not trace.record.unknown
    assert recorder.watches == 1, "W-42: a compaction cancelled a synced watch"
    assert trace.conflicts
    assert trace.compactions


@pytest.mark.crash
@pytest.mark.slow
def test_trace_across_leader_changes(three_members: Subject) -> None:
    """G-21, G-54, RF-71: the same on three members, with a leadership transfer and a leader that is killed."""
    cluster = three_members.cluster
    with _trace(three_members, may_fail=True) as (store, recorder, trace):
        trace.wait_writes(_WRITES)
        cluster.let_lead(cluster.followers()[0])
        trace.wait_writes(_WRITES)
        if three_members.kind != "etcd":  # 3.5.1 may lose what a killed member had applied (pull request 13908)
            victim = cluster.leader()
            victim.kill9()
            trace.wait_writes(_WRITES)
            cluster.restart(victim)
            trace.wait_writes(_WRITES)
        trace.stop()
        _report(trace, recorder)
        _check(store, trace, recorder)
    cluster.wait_same_hash()
