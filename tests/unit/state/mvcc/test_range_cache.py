"""The range cache is never stale, and stays within its budget. The other tests here use it too."""

import random

import pytest

from raftkv.state.mvcc import range_cache, scan
from raftkv.state.mvcc.codec import encode_kv
from raftkv.state.mvcc.query import RangeQuery
from raftkv.state.mvcc.range_cache import RangeCache
from raftkv.steps import run_to_end
from tests.support.call_count import calls_during
from tests.unit.state.mvcc.support import Disk, response

pytestmark = pytest.mark.sources


def encode_all(*keys: bytes, value: bytes = b"v") -> list[bytes]:
    return [encode_kv(key, 1, 1, 1, value, 0) for key in keys]


def add(cache, start, end, encoded_kvs, changes=None):
    buffers = [half for each in encoded_kvs for half in (each[:-1], each[-1:])]
    cache.add(start, end, buffers, bytes(8), cache.changes if changes is None else changes)


@pytest.fixture
def cache() -> RangeCache:
    return RangeCache(1000)


def test_write_invalidates_the_run_that_contains_its_key(cache: RangeCache) -> None:
    add(cache, b"a", b"c", encode_all(b"a", b"b"))
    add(cache, b"c", None, encode_all(b"c", b"x"))
    assert cache.find(b"") == (None, b"a")
    cache.invalidate(b"bb")  # a new key
    assert cache.find(b"b") == (None, b"c")
    run, _ = cache.find(b"zz")
    assert run is not None
    assert run.body == b"".join(encode_all(b"c", b"x"))
    cache.invalidate(b"c")
    assert cache.held_bytes == len(cache) == 0


def test_a_whole_run_is_not_copied(cache: RangeCache) -> None:
    """A list of large objects would copy all of them."""
    encoded_kvs = encode_all(b"a", b"b", b"c")
    add(cache, b"a", None, encoded_kvs)
    run, _ = cache.find(b"a")
    assert run is not None
    assert run.slice(0, 3) is run.body
    assert [run.slice(0, 2), run.slice(1, 3)] == [b"".join(encoded_kvs[:2]), b"".join(encoded_kvs[1:])]


def test_large_objects_share_a_run(cache: RangeCache, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(range_cache, "MIN_RUN_KEYS", 3)
    encoded_kvs = encode_all(b"a", b"b", b"c", b"d", b"e", value=bytes(2 * range_cache.RUN_BYTES))
    add(cache, b"a", None, encoded_kvs)
    assert [cache.find(key)[0].body for key in (b"a", b"d")] == [b"".join(encoded_kvs[:3]), b"".join(encoded_kvs[3:])]
    cache.invalidate(b"b")
    assert cache.find(b"a") == (None, b"d")


def test_unused_cache_is_cleared(cache: RangeCache) -> None:
    add(cache, b"a", b"c", encode_all(b"a", b"b"))
    cache.clear_unused()
    assert cache.find(b"a")[0] is not None  # that list may have been the first of many
    cache.clear_unused()
    assert len(cache) == 1
    cache.clear_unused()
    assert cache.held_bytes == len(cache) == 0


def test_invalidate_range_drops_all_overlapping_runs(cache: RangeCache) -> None:
    for key in (b"a", b"c", b"e", b"g"):
        add(cache, key, key + b"x", encode_all(key))
    cache.invalidate_range(b"b", b"bb")
    assert len(cache) == 4
    cache.invalidate_range(b"ab", b"e")
    assert [cache.find(key)[0] is not None for key in (b"a", b"c", b"e", b"g")] == [False, False, False, True]


def test_a_range_of_runs_is_invalidated_in_bulk() -> None:
    """One by one, 100,000 runs would block the event loop for 2 s."""
    cache = RangeCache(1 << 30)
    for number in range(1000):
        key = b"%06d" % number
        add(cache, key, key + b"x", encode_all(key))
    assert calls_during(lambda: cache.invalidate_range(b"0", b"9")) < 2 * 1000, "runs were removed individually"
    assert cache.held_bytes == len(cache) == 0


def test_runs_never_overlap(cache: RangeCache) -> None:
    add(cache, b"c", b"e", encode_all(b"c", b"d"))
    add(cache, b"a", b"d", encode_all(b"a", b"c"))
    add(cache, b"d", None, encode_all(b"d"))
    add(cache, b"a", None, encode_all(b"a", b"c", b"d"))
    assert len(cache) == 1


def test_budget_holds_and_a_long_list_does_not_evict_everything(cache: RangeCache) -> None:
    for number in range(100):
        key = b"%03d" % number
        add(cache, key, key + b"\x00", encode_all(key, value=bytes(80)))
        assert cache.held_bytes <= 1000
    kept = [number for number in range(100) if cache.find(b"%03d" % number)[0]]
    assert len(kept) == len(cache) > 8
    assert max(kept) > 80
    add(cache, b"x", None, encode_all(b"x", value=bytes(2000)))
    assert cache.held_bytes <= 1000


def test_without_a_budget_nothing_is_kept(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(range_cache, "ADMIT_ONE_IN", 1)
    cache = RangeCache(0)
    add(cache, b"a", None, encode_all(b"a"))
    assert len(cache) == 0


def test_cached_lists_equal_uncached_lists(disk: Disk) -> None:
    """Random writes between random lists, with limits, and at revisions of the past."""
    rng = random.Random(1)
    disk.store.range_cache = RangeCache(20_000)
    hits = 0
    for _ in range(1500):
        key = b"%03d" % rng.randrange(200)
        if rng.random() < 0.1:
            disk.delete(key, rng.choice((b"", key[:2] + b"9")))
        elif rng.random() < 0.2:
            disk.put(key, bytes(rng.randrange(50)))
        start = b"%03d" % rng.randrange(200)
        hits += disk.store.range_cache.find(start)[0] is not None
        newest = disk.store.current_revision
        query = RangeQuery(
            start,
            rng.choice((b"\x00", b"%03d" % rng.randrange(200))),
            limit=rng.choice((0, 0, 1, 5, 70)),
            revision=rng.choice((0, 0, max(newest - 3, 1), newest)),
            keys_only=rng.random() < 0.3,
        )
        with disk.read() as txn:
            cached = disk.store.range(txn, query)
            whole, disk.store.range_cache = disk.store.range_cache, RangeCache(0)
            assert cached == disk.store.range(txn, query)
            disk.store.range_cache = whole
    assert hits > 500


@pytest.mark.parametrize("prefix", [b"", bytes(2000)], ids=["short", "long"])
@pytest.mark.parametrize(
    "change",
    [
        lambda cache, prefix: cache.invalidate(prefix + b"c"),
        lambda cache, prefix: cache.invalidate(prefix + b"d\xff"),
        lambda cache, prefix: cache.invalidate_range(prefix + b"a", prefix + b"z"),
        lambda cache, _prefix: cache.clear(),
    ],
)
@pytest.mark.parametrize("later_writes", [0, 1, range_cache.RECENT_WRITES - 1, range_cache.RECENT_WRITES])
def test_keys_that_changed_after_they_were_read_are_not_added(prefix, change, later_writes) -> None:
    cache = RangeCache(10_000)
    change(cache, prefix)
    for _ in range(later_writes):
        cache.invalidate(b"z")
    add(cache, prefix + b"c", prefix + b"e", encode_all(prefix + b"c"), changes=0)
    assert len(cache) == 0


def test_keys_of_a_replaced_store_are_not_added_after_earlier_writes(cache: RangeCache) -> None:
    """The key of such a write must not stand in for the replacement."""
    cache.invalidate(b"z")
    cache.clear()
    add(cache, b"c", b"e", encode_all(b"c"), changes=1)
    assert len(cache) == 0


def test_earlier_writes_and_those_to_other_keys_do_not_prevent_caching(cache: RangeCache) -> None:
    for key in (b"c", b"b", b"e"):
        cache.invalidate(key)
    add(cache, b"c", b"e", encode_all(b"c"), changes=1)
    assert len(cache) == 1


def test_list_overtaken_by_a_write_is_not_cached(disk: Disk) -> None:
    for number in range(20):
        disk.put(b"%03d" % number)
    with disk.read() as txn:
        scan = disk.store.scan(txn, RangeQuery(b"0", b"1"))
        disk.put(b"005", b"new")
        for _ in scan.steps():
            pass
    assert len(disk.store.range_cache) == 0
    assert disk.range(b"005").kvs[0].value == b"new"


def test_a_long_list_keeps_keys_that_a_compaction_has_removed(disk: Disk, monkeypatch: pytest.MonkeyPatch) -> None:
    """Without their tombstones, a run in the cache does not show that it has changed since the list started."""
    monkeypatch.setattr(scan, "KEYS_PER_STEP", 1)
    disk.store.range_cache = RangeCache(10_000)
    for key in (b"a", b"b", b"c"):
        disk.put(key)
    with disk.read() as snapshot:
        long_list = disk.store.scan(snapshot, RangeQuery(b"a", b"d"))
        steps = long_list.steps()
        next(steps)
        disk.delete(b"b")
        disk.compact(disk.put(b"other"))
        assert disk.keys(b"b", b"d") == [b"c"]
        run_to_end(steps)
        assert [kv.key for kv in response(long_list.result()).kvs] == [b"a", b"b", b"c"]


def test_lists_of_keys_have_their_own_runs_under_the_same_budget(disk: Disk) -> None:
    cache = disk.store.range_cache
    for key in (b"a", b"b"):
        disk.put(key, b"value", lease=7)
    for _ in range(2):
        assert [(kv.value, kv.lease) for kv in disk.range(b"a", b"c", keys_only=True).kvs] == [(b"", 0)] * 2
        assert [(kv.value, kv.lease) for kv in disk.range(b"a", b"c").kvs] == [(b"value", 7)] * 2
    runs = [cache.find(b"a", keys_only=keys_only)[0] for keys_only in (False, True)]
    assert cache.held_bytes == sum(len(run.body) for run in runs)
    disk.put(b"ab")
    assert cache.held_bytes == len(cache) == 0
    assert disk.keys(b"a", b"c", keys_only=True) == [b"a", b"ab", b"b"]
    cache.invalidate_range(b"0", b"z")
    assert cache.held_bytes == len(cache) == 0


def test_keys_have_their_leases_in_a_cluster_that_follows_etcd_36(disk: Disk) -> None:
    disk.put(b"a", b"value", lease=7)
    assert disk.range(b"a", b"c", keys_only=True).kvs[0].lease == 0
    disk.store.follows_36 = True
    assert disk.range(b"a", b"c", keys_only=True).kvs[0].lease == 7
