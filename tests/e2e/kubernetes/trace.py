"""The workload of a trace: everything that a cluster's apiservers do, concurrently.

Every response is recorded, and `replay` checks it afterwards. A thread that fails keeps its exception for `stop`.
"""

from __future__ import annotations

import itertools
import json
import random
import threading
import time
from collections.abc import Callable, Sequence
from typing import Final

import grpc

from raftkv.pb import kv_pb2
from tests.e2e.kubernetes.cache import WatchCache
from tests.e2e.kubernetes.replay import Read, Record, Write
from tests.e2e.kubernetes.store import (
    COMPACTED,
    DROPPED,
    HEALTH_KEY,
    LEASE_NOT_FOUND,
    KubeStore,
    is_unknown,
    prefix_end,
)
from tests.support.member_client import rejection_of

REGISTRY: Final = b"/registry/"
PODS: Final = b"/registry/pods/"
CONFIG_MAPS: Final = b"/registry/configmaps/"
EVENTS: Final = b"/registry/events/"
NAMESPACES: Final = b"/registry/namespaces/"
"""No client writes here during a trace."""

_PODS: Final = 60
_PAGE: Final = 7
_COMPACT_EVERY_S: Final = 0.4
"""Five minutes in Kubernetes."""
_EVENT_TTL_S: Final = 2
"""An hour in Kubernetes."""
_LEASE_KEYS: Final = 25
"""A thousand keys may share a lease in Kubernetes."""


def kube_object(kind: str, name: str, generation: int) -> bytes:
    """A stored object that differs from every other generation of this name."""
    meta = {"name": name, "uid": f"{kind}-{name}", "generation": generation, "labels": {"app": name[-1]}}
    return b"k8s\x00" + json.dumps({"kind": kind, "metadata": meta, "spec": "x" * (generation * 37 % 900)}).encode()


class SharedLeases:
    """One lease for all keys of the same TTL, until the window is over or enough keys have it (K8-17)."""

    def __init__(self, store: KubeStore, record: Record, ttl_s: int, keys: int = _LEASE_KEYS) -> None:
        self._store = store
        self._record = record
        self._ttl_s = ttl_s
        self._window_s = min(60.0, ttl_s * 0.05)
        self._max_keys = keys
        self._lease, self._keys, self._until = 0, 0, 0.0

    def take(self) -> int:
        """A lease for one more key."""
        now = time.monotonic()
        if self._keys >= self._max_keys or now > self._until:
            self._lease = self._store.grant(self._ttl_s + int(self._window_s))
            self._record.leases.add(self._lease)
            self._keys, self._until = 0, now + self._window_s
        self._keys += 1
        return self._lease

    def forget(self) -> None:
        """Stop using the current lease, which may have expired."""
        self._until = 0.0


class Trace:
    """The whole workload on one subject. A context manager; `stop` stops it and raises any failure.

    `may_fail`: calls may fail without a response, because members are killed.
    """

    def __init__(self, endpoints: Sequence[str], recorder: WatchCache, seed: int, may_fail: bool) -> None:
        self.record = Record()
        self.conflicts = 0
        self.interrupted_lists = 0
        self.compactions: list[int] = []
        self.outages = 0
        self.caches: list[WatchCache] = []
        self._endpoints = endpoints
        self._recorder = recorder
        self._seed = seed
        self._may_fail = may_fail
        self._stopping = threading.Event()
        self._failure: list[BaseException] = []
        self._threads: list[threading.Thread] = []
        self._stores: list[KubeStore] = []

    def new_store(self) -> KubeStore:
        """The client of one more apiserver."""
        store = KubeStore(self._endpoints)
        self._stores.append(store)
        return store

    def start(self, manual_progress: bool) -> Trace:
        one, other = self.new_store(), self.new_store()
        for store, prefix in ((one, PODS), (other, PODS), (other, NAMESPACES)):
            self.caches.append(WatchCache(store, prefix, self.record.is_gone, manual_progress).start())
        self.steady, self.cut, self.quiet = self.caches
        self._run(self._pods(one, 0), 0.001)
        self._run(self._pods(other, 1), 0.001)
        self._run(self._config_maps(one), 0.004)
        self._run(self._events(other), 0.01)
        self._run(self._lists(one), 0.02)
        self._run(self._lists_of_everything(other), 0.05)
        self._run(self._consistent_lists(other, self.steady), 0.05)
        self._run(self._consistent_lists(one, self.quiet), 0.05)
        self._run(self._counts(other), 0.03)
        self._run(self._cutting(self.cut), 0.4)
        self._run(self._compactor(one), _COMPACT_EVERY_S)
        self._run(self._compactor(other), _COMPACT_EVERY_S)
        self._run(self._health(one), 0.2)
        return self

    def stop(self) -> None:
        self._end()
        if self._failure:
            raise self._failure[0]
        for cache in self.caches:
            cache.check()

    def check(self) -> None:
        """Raise the first failure so far."""
        if self._failure:
            raise self._failure[0]
        self._recorder.check()

    def wait_writes(self, more: int, timeout_s: float = 60.0) -> None:
        """Wait until `more` further writes are acknowledged."""
        target = len(self.record.writes) + more
        self.record.wait_writes(target, timeout_s)
        self.check()

    def __enter__(self) -> Trace:
        return self

    def __exit__(self, *_exception: object) -> None:
        self._end()
        for cache in self.caches:
            cache.end()
        for store in self._stores:
            store.close()

    def _end(self) -> None:
        self._stopping.set()
        for thread in self._threads:
            thread.join()

    def _run(self, step: Callable[[], None], pause_s: float) -> None:
        def repeat() -> None:
            try:
                while not self._stopping.wait(pause_s):
                    self._try(step)
            except BaseException as error:
                self._failure.append(error)

        self._threads.append(threading.Thread(target=repeat))
        self._threads[-1].start()

    def _try(self, step: Callable[[], None]) -> None:
        try:
            step()
        except grpc.RpcError as error:
            if not (self._may_fail and (is_unknown(error) or rejection_of(error) == DROPPED)):
                raise
            self.outages += 1

    # writers

    def _write(self, store: KubeStore, write: Write) -> tuple[int, bytes] | None:
        """Run one optimistic transaction. Returns the key's (mod_revision, value), or None if it does not exist."""
        try:
            if write.value is None:
                response = store.delete(write.key, write.expected)
            else:
                response = store.put(write.key, write.value, write.expected, write.lease)
        except grpc.RpcError as error:
            if self._may_fail and is_unknown(error):
                self.record.unknown.append(write)
            raise
        if response.succeeded:
            self.record.acknowledge(response.revision, write)
            return None if write.value is None else (response.revision, write.value)
        self.conflicts += 1
        self._record_read("the Else branch", response.revision, write.key, b"", [response.kv] if response.kv else [])
        return (response.kv.mod_revision, response.kv.value) if response.kv else None

    def _pods(self, store: KubeStore, number: int) -> Callable[[], None]:
        """Create, update and delete the same pods as the other apiserver, so that about half of the writes conflict."""
        rng = random.Random(self._seed + number)
        known: dict[bytes, tuple[int, bytes]] = {}
        generations = itertools.count(number, 2)

        def step() -> None:
            name = f"pod-{rng.randrange(_PODS):03}"
            key = PODS + b"default/" + name.encode()
            revision, _value = known.pop(key, (0, b""))
            deletes = revision and rng.random() < 0.3
            value = None if deletes else kube_object("Pod", name, next(generations))
            state = self._write(store, Write(key, value, 0, revision))
            if state is not None:
                known[key] = state

        return step

    def _config_maps(self, store: KubeStore) -> Callable[[], None]:
        """No other client writes these keys, so each write succeeds and each get returns the last value."""
        known: dict[bytes, tuple[int, bytes]] = {}
        generations = itertools.count()

        def step() -> None:
            generation = next(generations)
            key = CONFIG_MAPS + b"kube-system/map-%02d" % (generation % 30)
            if key not in known:  # the first write, or after one that got no response
                page = self._get(store, key)
                known[key] = (page.mod_revision, page.value) if page else (0, b"")
            revision, _value = known.pop(key)
            write = Write(key, kube_object("ConfigMap", "map", generation), 0, revision)
            state = self._write(store, write)
            assert state, "a key that only one client writes was gone"
            late = {each.value for each in self.record.unknown if each.key == key}
            assert state[1] == write.value or state[1] in late, "a key that only one client writes was changed"
            known[key] = state

        return step

    def _events(self, store: KubeStore) -> Callable[[], None]:
        """Objects that are deleted when their lease expires."""
        leases = SharedLeases(store, self.record, _EVENT_TTL_S)
        numbers = itertools.count()

        def step() -> None:
            number = next(numbers)
            key = EVENTS + b"default/event-%06d" % number
            try:
                self._write(store, Write(key, kube_object("Event", "event", number), leases.take(), 0))
            except grpc.RpcError as error:
                leases.forget()
                if rejection_of(error) != LEASE_NOT_FOUND:
                    raise

        return step

    # readers

    def _record_read(
        self, who: str, revision: int, start: bytes, end: bytes, kvs: Sequence[kv_pb2.KeyValue] | None, count: int = -1
    ) -> None:
        total = len(kvs) if kvs is not None and count < 0 else count
        self.record.reads.append(Read(who, revision, start, end, kvs, total))

    def _get(self, store: KubeStore, key: bytes) -> kv_pb2.KeyValue | None:
        page = store.get(key, limit=1)
        self._record_read("a get", page.revision, key, b"", page.kvs)
        return page.kvs[0] if page.kvs else None

    def _lists(self, store: KubeStore) -> Callable[[], None]:
        """K8-04: pages at the revision of the first one, while others write. K8-06 when a compaction comes between."""

        def step() -> None:
            revision, continue_key, more = 0, b"", True
            while more:
                try:
                    page = store.page(PODS, _PAGE, revision, continue_key)
                except grpc.RpcError as error:
                    if rejection_of(error) != COMPACTED:
                        raise
                    assert self.record.is_gone(revision), f"{revision} was not compacted"
                    self.interrupted_lists += 1
                    return
                if revision:
                    assert page.revision >= revision
                revision = revision or page.revision
                self._record_read("a page", revision, continue_key or PODS, prefix_end(PODS), page.kvs, page.total)
                more = page.more
                if more:
                    continue_key = page.kvs[-1].key + b"\0"
                    time.sleep(0.005)

        return step

    def _lists_of_everything(self, store: KubeStore) -> Callable[[], None]:
        def step() -> None:
            page = store.page(REGISTRY, 0)
            self._record_read("a list", page.revision, REGISTRY, prefix_end(REGISTRY), page.kvs, page.total)

        return step

    def _consistent_lists(self, store: KubeStore, cache: WatchCache) -> Callable[[], None]:
        """K8-12: a consistent list from the cache contains every write acknowledged before it started."""

        def step() -> None:
            # Without writes, no event brings the cache up to this revision: only progress can.
            snapshot = cache.consistent_list(store.get(HEALTH_KEY).revision)
            kvs = [kv for _key, kv in sorted(snapshot.objects.items())]
            self._record_read("a consistent list", snapshot.revision, cache.prefix, prefix_end(cache.prefix), kvs)

        return step

    def _counts(self, store: KubeStore) -> Callable[[], None]:
        def step() -> None:
            for prefix in (PODS, EVENTS):
                page = store.count(prefix)
                self._record_read("a count", page.revision, prefix, prefix_end(prefix), None, page.total)

        return step

    # the rest of an apiserver

    @staticmethod
    def _cutting(cache: WatchCache) -> Callable[[], None]:
        """Disconnect a cache repeatedly, sometimes for longer than history is kept."""
        absences = itertools.cycle((0.0, 0.05, 1.2))

        def step() -> None:
            cache.disconnect()
            time.sleep(next(absences))
            cache.reconnect()

        return step

    def _compactor(self, store: KubeStore) -> Callable[[], None]:
        """K8-18, K8-19: the winner of each round compacts to the revision of the previous round."""
        round_number, revision = 0, 0

        def step() -> None:
            nonlocal round_number, revision
            # Never beyond the recorder, which must miss nothing. In Kubernetes the five-minute interval ensures this.
            target = min(revision, self._recorder.revision)
            won, round_number, revision = store.compaction_round(round_number, target)
            if not won or target == 0:
                return
            self.record.compacting = max(self.record.compacting, target)
            try:
                store.compact(target)
                self.compactions.append(target)
            except grpc.RpcError as error:
                if rejection_of(error) != COMPACTED:
                    raise

        return step

    @staticmethod
    def _health(store: KubeStore) -> Callable[[], None]:
        def step() -> None:
            store.health()
            store.status()

        return step
