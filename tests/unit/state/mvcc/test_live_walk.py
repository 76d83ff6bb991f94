"""Calls read the keys that exist and not the deleted ones, with the same results, and still notice corruption."""

from __future__ import annotations

import random
from itertools import pairwise

import pytest

from raftkv.pb import rpc_pb2
from raftkv.state.apply.prefix_quotas import Tally
from raftkv.state.apply.response_size import ResponseSize
from raftkv.state.apply.txn import Snapshot, choose
from raftkv.state.apply.work import WorkBudget
from raftkv.state.mvcc import blocks, scan
from raftkv.state.mvcc.children import find_keys, list_children
from raftkv.state.mvcc.live_walk import walk_live
from raftkv.state.mvcc.prefix_quotas import PrefixQuota, PrefixQuotas
from raftkv.state.mvcc.query import ASCEND, CREATE, DESCEND, MOD, Filters, RangeQuery
from raftkv.state.mvcc.records import is_live
from raftkv.state.mvcc.watch.range_index import EVERYTHING
from raftkv.steps import run_to_end
from raftkv.storage.backend.checked_table import CheckedEvents, CheckedTable, Editor
from raftkv.storage.backend.errors import CorruptionError
from tests.support.store_writes import delete_range, new_writer
from tests.unit.state.mvcc.support import response, run

USES = 3000
HOLDERS = [b"job/%04d" % number for number in range(50, USES, 100)]
QUEUE = {"key": b"job/", "range_end": b"job0"}
OWNER = rpc_pb2.TxnRequest(
    compare=[rpc_pb2.Compare(**QUEUE, target="CREATE", result="GREATER", create_revision=0)],
    success=[{"request_range": {**QUEUE, "limit": 1, "sort_order": "ASCEND", "sort_target": "CREATE"}}],
)


def write(disk, keys=(), deleted=()):
    with disk.batch() as writer:
        writer.begin()
        for key in keys:
            writer.put(key, b"v")
        writer.delete_keys(sorted(deleted))
        return writer.end()


@pytest.fixture
def used(disk):
    """Has a few live keys in each block of deleted ones."""
    keys = [b"job/%04d" % number for number in range(USES)]
    write(disk, keys)
    write(disk, deleted=set(keys) - set(HOLDERS))
    return disk


@pytest.fixture
def reads(monkeypatch):
    """The names of the tables from which a record was read, once for each."""
    names = []
    items, find = Editor.items, Editor.find

    def counted_items(editor, start):
        for record in items(editor, start):
            names.append(editor._table.name)
            yield record

    monkeypatch.setattr(Editor, "items", counted_items)
    monkeypatch.setattr(Editor, "find", lambda editor, key: names.append(editor._table.name) or find(editor, key))
    for kind in (CheckedTable, CheckedEvents):
        monkeypatch.setattr(
            kind, "get", lambda table, *args, get=kind.get: names.append(table.name) or get(table, *args)
        )
    return names


def read_pages(store, txn, revision=0):
    pages = store.pages(RangeQuery(b"job/", b"job0", revision=revision))
    while not pages.done:
        pages.next(txn).finish_parts()
    return pages.returned


CALLS = {
    "list": lambda store, txn: store.range(txn, RangeQuery(b"job/", b"job0")),
    "keys": lambda store, txn: store.range(txn, RangeQuery(b"job/", b"job0", keys_only=True)),
    "count": lambda store, txn: store.range(txn, RangeQuery(b"job/", b"job0", count_only=True)),
    "first": lambda store, txn: store.range(txn, RangeQuery(b"job/", b"job0", limit=1)),
    "last": lambda store, txn: store.range(txn, RangeQuery(b"job/", b"job0", limit=1, sort_order=DESCEND)),
    "oldest": lambda store, txn: store.range(txn, RangeQuery.from_request(OWNER.success[0].request_range)),
    "filter": lambda store, txn: store.range(txn, RangeQuery(b"job/", b"job0", filters=Filters(0, 0, 0, 9))),
    "stream": read_pages,
    "compare": lambda store, txn: run_to_end(choose(Snapshot(store, txn), OWNER)),
    "measure": lambda store, txn: run_to_end(ResponseSize(store, lambda: txn, 1 << 20, 1 << 20).of_txn(OWNER)),
    "charge": lambda store, txn: WorkBudget(2 * USES).charge_interval(store, txn, b"job/", b"job0", with_values=True),
    "children": lambda store, txn: run_to_end(list_children(store, lambda: txn, b"job/", b"", 100)),
    "search": lambda store, txn: run_to_end(find_keys(store, lambda: txn, b"x", (b"job/", b"job0"), 9, [EVERYTHING])),
}


@pytest.mark.slow
@pytest.mark.sources
@pytest.mark.parametrize("call", CALLS)
def test_a_repeated_call_reads_only_the_live_keys(used, reads, call):
    store = used.load()
    with used.read() as txn:
        CALLS[call](store, txn)
        store.range_cache.clear()
        reads.clear()
        CALLS[call](store, txn)
    assert 0 < reads.count("current") <= len(HOLDERS) + 1  # a sorted range looks up its result again


@pytest.mark.slow
@pytest.mark.sources
@pytest.mark.parametrize("call", CALLS)
def test_the_first_call_after_a_start_reads_no_block_of_deleted_keys(used, reads, call):
    used.delete(b"job/", b"job0")
    store = used.load()
    reads.clear()
    with used.read() as txn:
        CALLS[call](store, txn)
    assert reads == []


@pytest.mark.sources
def test_writes_read_only_the_live_keys(used, reads):
    assert used.keys(b"job/", b"job0") == HOLDERS
    with used.batch() as writer:
        writer.begin()
        writer.put(b"job/1234", b"")
        reads.clear()
        assert [state.key for state in writer.states(b"job/", b"job0")] == sorted([*HOLDERS, b"job/1234"])
        assert len(delete_range(writer, b"job/", b"job0")) == len(HOLDERS) + 1
        writer.end()
        assert reads.count("current") == 2 * (len(HOLDERS) + 1)


@pytest.mark.sources
def test_a_delete_reads_each_key_once(disk, reads):
    keys = [b"job/%04d" % number for number in range(USES)]
    write(disk, keys)
    with disk.batch() as writer:
        reads.clear()
        writer.begin()
        assert len(delete_range(writer, b"job/", b"job0")) == USES
        writer.end()
        assert USES <= reads.count("current") < 1.5 * USES  # a step may list a block that has become sparse


@pytest.mark.sources
@pytest.mark.parametrize("options", [{"sort_order": ASCEND, "sort_target": MOD}, {"sort_order": DESCEND}], ids=str)
def test_a_sorted_range_reads_only_the_values_within_its_limit(disk, reads, options):
    write(disk, [b"job/%04d" % number for number in range(100)])
    reads.clear()
    found = disk.range(b"job/", b"job0", limit=2, **options)
    assert ([kv.value for kv in found.kvs], found.count, found.more) == ([b"v", b"v"], 100, True)
    assert reads.count("events") == 2


def test_the_values_of_a_sorted_range_are_read_in_steps(disk):
    for number in range(30):
        disk.put(b"job/%04d" % number, bytes(400_000))
    with disk.read() as txn:
        reading = disk.store.scan(txn, RangeQuery(b"job/", b"job0", limit=12, sort_order=DESCEND, sort_target=CREATE))
        estimates = [round(reading.expected_bytes, -5) for _ in reading.steps()]
        assert estimates == [12 * 400_000] * 3
        assert [kv.key for kv in response(reading.result()).kvs] == [b"job/%04d" % n for n in range(29, 17, -1)]


def test_a_lock_is_not_a_long_entry_however_often_it_was_used(used):
    assert used.keys(b"job/", b"job0") == HOLDERS
    with used.read() as txn:
        WorkBudget(len(HOLDERS)).charge_interval(used.store, txn, b"job/", b"job0", with_values=True)


@pytest.mark.parametrize("keys_only", [False, True])
def test_a_cached_list_does_not_hide_the_keys_of_an_older_revision(disk, keys_only):
    """The list has not seen the tombstones, whose revisions limit what it is valid for."""
    keys = [b"job/%04d" % number for number in range(20)]
    revision = write(disk, keys)
    write(disk, deleted=keys[1:])
    for _ in range(2):
        disk.store.range_cache.clear()
        assert disk.keys(b"job/", b"job0", keys_only=keys_only) == keys[:1]
    assert len(disk.store.range_cache) == 1
    assert disk.keys(b"job/", b"job0", revision=revision, keys_only=keys_only) == keys


def test_a_cached_stream_does_not_hide_the_keys_of_an_older_revision(used):
    assert used.keys(b"job/", b"job0") == HOLDERS
    used.store.range_cache.clear()
    with used.read() as txn:
        read_pages(used.store, txn)
    assert len(used.keys(b"job/", b"job0", revision=2)) == USES


def test_a_compare_on_a_snapshot_sees_keys_that_were_deleted_since(used):
    with used.read() as txn:
        view = Snapshot(used.store, txn)
        used.delete(b"job/", b"job0")
        assert run_to_end(choose(view, OWNER)).succeeded


def test_every_read_at_an_older_revision_sees_keys_that_were_deleted_since(used, monkeypatch):
    monkeypatch.setattr(scan, "FEW_EVENTS", 0)
    store, revision = used.store, used.store.current_revision
    used.delete(b"job/", b"job0")
    assert used.keys(b"job/", b"job0", revision=revision, sort_order=DESCEND) == HOLDERS[::-1]
    assert used.range(b"job/", b"job0", revision=revision, count_only=True).count == len(HOLDERS)
    request = rpc_pb2.TxnRequest(success=[{"request_range": {**QUEUE, "revision": revision}}])
    with used.read() as txn:
        assert read_pages(store, txn, revision) == len(HOLDERS)
        assert run_to_end(ResponseSize(store, lambda: txn, 1 << 20, 1 << 20).of_txn(request)) > 48 * len(HOLDERS)


def test_a_merged_block_has_the_keys_and_the_last_change_of_both(used):
    store = used.store
    assert used.keys(b"job/", b"job0") == HOLDERS
    revision = write(used, deleted=HOLDERS[3:4])
    assert store.blocks.changed[0] < store.blocks.changed[1] == revision
    with used.write() as txn:
        store.blocks._merge_left(txn, 1)  # as after a compaction
    store.range_cache.clear()
    assert used.keys(b"job/", b"job0", sort_target=CREATE) == HOLDERS[:3] + HOLDERS[4:]
    assert used.keys(b"job/", b"job0", revision=revision - 1) == HOLDERS


def test_readers_and_a_long_entry_have_their_own_lists(used):
    store = used.store
    assert used.keys(b"job/", b"job0", sort_target=CREATE) == HOLDERS
    fork = store.fork()
    with used.read() as visible, used.write() as hidden:
        writer = new_writer(fork, hidden)
        writer.begin()
        writer.delete_keys(HOLDERS[:1])
        writer.end()
        assert run(store.scan(visible, RangeQuery(b"job/", b"job0", sort_target=CREATE))).total == len(HOLDERS)
        store.join(fork, [(HOLDERS[0], HOLDERS[0])])
    assert len(used.keys(b"job/", b"job0", revision=2)) == USES


def test_a_block_that_fills_up_drops_its_list(used):
    assert used.keys(b"job/", b"job0") == HOLDERS
    write(used, [b"job/%04d" % number for number in range(100)])
    assert [keys is None for keys in used.store.blocks.live_keys[:2]] == [True, False]


def test_long_keys_are_found_and_not_kept_in_memory(used):
    long_keys = [b"job/0001" + bytes(5000), b"job/2001" + bytes(5000)]
    used.put(long_keys[0])
    assert used.keys(b"job/", b"job0") == sorted([*HOLDERS, long_keys[0]])
    used.put(long_keys[1])
    assert used.keys(b"job/", b"job0") == sorted([*HOLDERS, *long_keys])
    assert max(len(key) for keys in used.store.blocks.live_keys for key in keys) == 8


@pytest.mark.parametrize("seed", range(6))
def test_walks_equal_the_model_despite_writes_compactions_and_restarts(small_blocks, monkeypatch, seed):
    """A scan that began earlier keeps its snapshot."""
    disk, chance = small_blocks, random.Random(seed)
    monkeypatch.setattr(blocks, "SPARSE", 1 + seed % 3)
    monkeypatch.setattr(scan, "KEYS_PER_STEP", 3)
    everything = [b"%02d" % number for number in range(40)]
    live_at = {1: set()}
    for _ in range(120):
        store, live = disk.store, live_at[disk.store.current_revision]
        with disk.read() as pinned:
            pending = store.scan(pinned, RangeQuery(b"0", b"9", keys_only=chance.random() < 0.5))
            deleted = set(chance.sample(sorted(live), chance.randint(0, len(live))))
            created = set(chance.sample(everything, chance.randint(1, 4))) - deleted
            live_at[write(disk, created, deleted)] = (live | created) - deleted
            if chance.random() < 0.15:
                disk.compact(chance.randint(max(store.compacted_revision + 1, 1), store.current_revision))
            assert [kv.key for kv in response(run(pending)).kvs] == sorted(live)
        if chance.random() < 0.05:
            store = disk.load()
        for revision in range(max(store.compacted_revision, store.current_revision - 4, 1), store.current_revision + 1):
            start, end = sorted(chance.sample(everything, 2))
            expected = sorted(key for key in live_at[revision] if start <= key < end)
            assert disk.keys(start, end, revision=revision, keys_only=chance.random() < 0.5) == expected
            assert disk.range(start, end, revision=revision, count_only=True).count == len(expected)
    assert disk.problems() == []


# --- the size of a step


def most_reads_in_a_step(steps, reads):
    reads.clear()
    totals = [0, *(len(reads) for _ in steps), len(reads)]
    return max(after - before for before, after in pairwise(totals))


def write_unsplit(disk, monkeypatch):
    """Writes many keys into one block, as when long keys have used up its splits, and returns them."""
    monkeypatch.setattr(blocks.Blocks, "_split", lambda *_: None)
    keys = [b"job/%04d" % number for number in range(4 * scan.KEYS_PER_STEP)]
    write(disk, keys)
    return keys


@pytest.mark.slow
@pytest.mark.sources
def test_overdue_splits_keep_up_with_a_delete(disk, monkeypatch):
    with monkeypatch.context() as patch:
        write_unsplit(disk, patch)
    disk.delete(b"job/", b"job0")
    assert max(disk.store.blocks.entries) <= 2 * blocks.TARGET_ENTRIES


@pytest.mark.sources
def test_a_block_that_awaits_its_split_is_read_in_steps(disk, reads, monkeypatch):
    keys = write_unsplit(disk, monkeypatch)
    write(disk, deleted=keys[:-1])
    assert disk.store.blocks.entries == [len(keys)]
    with disk.read() as txn:
        reading = disk.store.scan(txn, RangeQuery(b"job/", b"job0"))
        assert most_reads_in_a_step(reading.steps(), reads) < 2 * scan.KEYS_PER_STEP
        assert [kv.key for kv in response(reading.result()).kvs] == keys[-1:]


@pytest.mark.slow
@pytest.mark.sources
@pytest.mark.parametrize("phase", ["compares", "failed compares", "response size", "prefix quota"])
def test_many_short_intervals_list_their_blocks_in_steps(disk, reads, phase):
    keys = [b"job/%05d" % number for number in range(40 * blocks.TARGET_ENTRIES)]
    live = keys[:: blocks.TARGET_ENTRIES]
    write(disk, keys)
    write(disk, deleted=set(keys) - set(live))
    store = disk.store
    intervals = [{"key": key, "range_end": key + b"z"} for key in live]
    compares = rpc_pb2.TxnRequest(compare=[{**each, "version": 1} for each in intervals])
    failing = rpc_pb2.TxnRequest(success=[{"request_txn": {"compare": [each]}} for each in intervals])
    ranges = rpc_pb2.TxnRequest(success=[{"request_range": each} for each in intervals])
    deletes = [rpc_pb2.DeleteRangeRequest(**each) for each in intervals]
    quotas = PrefixQuotas([PrefixQuota(b"job/", 0, 100)])
    with disk.read() as txn:
        steps = {
            "compares": choose(Snapshot(store, txn), compares),
            "failed compares": choose(Snapshot(store, txn), failing),
            "response size": ResponseSize(store, lambda: txn, 1 << 20, 1 << 20).of_txn(ranges),
            "prefix quota": Tally(quotas, store, txn, WorkBudget(None)).count_operations(deletes),
        }
        assert most_reads_in_a_step(steps[phase], reads) < 2 * scan.KEYS_PER_STEP
    assert store.blocks.live_keys == [(key,) for key in live]


# --- corruption


def raw_record(disk, table, key):
    with disk.read() as txn:
        return txn.get(key, db=getattr(disk.tables, table).db)


def overwrite(disk, table, key, raw):
    """Changes the file behind the store's back."""
    with disk.env.begin(write=True) as txn:
        txn.put(key, raw, db=getattr(disk.tables, table).db)


def walk_all(disk):
    with disk.read() as txn:
        records = walk_live(disk.store, txn, b"job/", b"job0", disk.store.current_revision)
        return [key for key, record in records if is_live(record)]


@pytest.mark.slow
@pytest.mark.parametrize("is_listed", [False, True])
@pytest.mark.parametrize("damage", ["changed", "missing", "reverted"])
def test_a_corrupt_live_key_is_noticed(used, is_listed, damage):
    key = b"job/1234"
    tombstone = raw_record(used, "current", key)
    used.put(key)
    if is_listed:
        assert key in walk_all(used)
    if damage == "missing":
        with used.env.begin(write=True) as txn:
            txn.delete(key, db=used.tables.current.db)
    else:
        overwrite(used, "current", key, tombstone if damage == "reverted" else b"?" + raw_record(used, "current", key))
    with pytest.raises(CorruptionError, match="table current"):
        walk_all(used)


def test_a_reverted_counter_is_noticed_at_the_start(used):
    """It has a valid checksum, and says that its block has no live key."""
    used.delete(b"job/", b"job0")
    start = used.store.blocks.starts[1]
    empty = raw_record(used, "blocks", start)
    used.put(start)
    overwrite(used, "blocks", start, empty)
    with pytest.raises(CorruptionError, match="table blocks: its records do not match its digest"):
        used.load()
