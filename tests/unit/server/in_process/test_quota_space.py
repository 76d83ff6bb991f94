"""With --auto-compaction-on-quota and less than 90 % of live data, writes continue without an operator."""

import asyncio
import threading
from itertools import count
from random import Random

import pytest

from raftkv.api.http.member_page import describe
from raftkv.pb import rpc_pb2
from raftkv.server.maintenance import checkpoints, history_space, quota, quota_defragmenter, space_watch
from raftkv.server.maintenance.quota import AHEAD_BYTES
from raftkv.state.apply import NOSPACE, Kind
from raftkv.storage.backend import Backend, Defragmentation
from tests.support.async_waiting import until
from tests.unit.server.in_process.support import Api

QUOTA = 2 << 20


class Store:
    """One member, on a disk of the recommended size."""

    def __init__(self, member):
        self.member, self.node, self._api = member, member.node, Api(member)
        self.rejections, self.numbers = 0, count()

    @property
    def defragmentations(self):
        return self.node.defragmenter.durations.count

    @property
    def used(self):
        self.node.quota.measure()
        return self.node.backend.in_use_bytes / QUOTA

    async def try_write(self, changes):
        """A value of None deletes its key."""
        txn = rpc_pb2.TxnRequest()
        for key, value in changes.items():
            if value is None:
                txn.success.add(request_delete_range={"key": key})
            else:
                txn.success.add(request_put={"key": key, "value": value})
        call = self._api.call("etcdserverpb.KV/Txn", txn)
        await until(lambda: call.replies or call.failure)
        assert call.replies or "space exceeded" in call.failure[1]
        self.rejections += not call.replies
        return bool(call.replies)

    async def write(self, changes):
        async with asyncio.timeout(60):
            while not await self.try_write(changes):
                await self.ticks(2)

    async def fill(self, changes):
        while await self.try_write(changes(next(self.numbers))):
            pass
        await until(lambda: self.node.alarms.active(NOSPACE))

    async def ticks(self, number):
        seen = []
        self.node.on_tick(seen.append)
        await until(lambda: len(seen) >= number and not self.node.defragmenter.running)


def set_free_disk(monkeypatch, size_bytes):
    monkeypatch.setattr(Backend, "disk_free_bytes", size_bytes)


@pytest.fixture
async def store(make_cluster, monkeypatch):
    monkeypatch.setattr(history_space, "RECENT_IF_FULL_S", 0.0)
    monkeypatch.setattr(quota_defragmenter, "RETRY_S", 0.1)
    monkeypatch.setattr(space_watch, "INTERVAL_S", 0.05)
    set_free_disk(monkeypatch, QUOTA + (512 << 20))
    cluster = await make_cluster(f"--quota-backend-bytes={QUOTA}", "--auto-compaction-on-quota", size=1).start()
    return Store(cluster.members[0])


def records_between_updates(number):
    """Each page gets one record that stays."""
    return {b"record/%d" % number: bytes(1200), b"a": bytes(1200), b"b": bytes(1200)}


@pytest.mark.slow
@pytest.mark.parametrize(
    "seed", [*range(1, 6), *(pytest.param(each, marks=pytest.mark.nightly) for each in range(6, 61))]
)
async def test_any_mix_of_sizes_updates_and_deletes_continues(store, seed):
    rng, numbers, live = Random(seed), count(), []
    key_bytes, share = rng.choice((8, 40, 200)), rng.choice((0.3, 0.7, 0.82, 0.87))
    sizes = rng.sample((0, 100, 300, 700, 1200, 1800, 5000), rng.randint(1, 3))
    deleted, skew = rng.choice((0, 0.2, 1)), rng.choice((1, 4))
    batch = max(min(20_000 // (key_bytes + max(sizes)), 60), 1)

    def new_key():
        return rng.choice((rng.randbytes(8), b"%08d" % next(numbers))).ljust(key_bytes)

    while store.used < share - 0.01:
        while store.used < share:
            live += [(new_key(), rng.choice(sizes)) for _ in range(batch // 4 + 1)]
            await store.write({key: rng.randbytes(size) for key, size in live[-(batch // 4 + 1) :]})
        await store.node.defragment()  # live data is what remains after that
    written_bytes = 0
    while written_bytes < 1.5 * QUOTA:
        changes = {}
        for at in {int(len(live) * rng.random() ** skew) for _ in range(batch)}:
            key, size = live[at]
            if rng.random() < deleted:
                changes[key] = None
                key, _ = live[at] = new_key(), size
            changes[key] = rng.randbytes(size)
        written_bytes += sum(len(key) + len(value or b"") + 60 for key, value in changes.items())
        await store.write(changes)
    assert store.node.quota_compactor.compactions
    assert all(len(store.member.read_local(key)) == size for key, size in live)


@pytest.mark.slow
async def test_holes_are_removed_before_any_write_is_rejected(store):
    for number in range(600):
        await store.write(records_between_updates(number))
        if store.used > 0.9:
            await store.ticks(2)
    assert (store.defragmentations, store.rejections) == (1, 0)


async def test_a_store_in_which_compaction_frees_pages_is_not_defragmented(store):
    for number in range(200):
        await store.write({b"%d" % (number % 50): Random(number).randbytes(20_000)})
    assert store.node.quota_compactor.compactions
    assert not store.defragmentations


async def test_a_store_that_is_nearly_full_only_by_the_estimate_is_not_defragmented(store):
    """The open transaction counts twice its size, so these values seem to take 97 % of the quota."""
    for number in range(49):
        await store.write({b"%d" % number: Random(number).randbytes(20_000)})
    await store.ticks(5)
    assert store.used < 0.6
    assert not store.defragmentations


@pytest.mark.slow
async def test_a_store_full_of_live_data_is_not_defragmented_again_until_enough_is_deleted(store):
    await store.fill(lambda number: {b"%d/%d" % (each, number): bytes(1200) for each in range(3)})
    await until(lambda: store.defragmentations)
    await store.ticks(20)
    before = store.defragmentations
    for each in range(5):
        delete = rpc_pb2.DeleteRangeRequest(key=b"0/%d" % each)
        revision, _ = await store.member.apply(Kind.DELETE_RANGE, delete)
        await store.member.apply(Kind.COMPACT, rpc_pb2.CompactionRequest(revision=revision))
        await store.ticks(5)
    assert store.defragmentations == before
    await store.member.apply(Kind.DELETE_RANGE, rpc_pb2.DeleteRangeRequest(key=b"0", range_end=b"1"))
    await store.write({b"key": b"v"})


@pytest.mark.slow
@pytest.mark.parametrize("is_tight", [True, False], ids=["tight disk", "large disk"])
async def test_compaction_leaves_the_disk_space_that_a_defragmentation_needs(make_cluster, monkeypatch, is_tight):
    set_free_disk(monkeypatch, (30 if is_tight else 3000) << 20)
    monkeypatch.setattr(quota, "AHEAD_BYTES", 1 << 20)  # scaled down like the quota
    for name in ("INTERVAL_S", "MAX_INTERVAL_S", "APPLIED_S"):
        monkeypatch.setattr(checkpoints, name, 600)
    store = Store((await make_cluster(f"--quota-backend-bytes={20 << 20}", size=1).start()).members[0])
    node = store.node
    for number in range(100):  # each page has a key that stays, and one that is deleted
        keys = [key % (number, each) for each in range(40) for key in (b"a%d/%d", b"b%d/%d")]
        await store.write({key: Random(0).randbytes(1800) for key in keys})
    revision, _ = await store.member.apply(Kind.DELETE_RANGE, rpc_pb2.DeleteRangeRequest(key=b"b", range_end=b"c"))
    await node.defragment()
    await store.ticks(2)
    before = node.checkpoints.durations.count
    await store.member.apply(Kind.COMPACT, rpc_pb2.CompactionRequest(revision=revision))
    await until(lambda: not node.store.compaction.pending)
    node.quota.measure()
    assert (node.backend.size_bytes < 25 << 20) == is_tight
    assert (node.checkpoints.durations.count > before) == is_tight


@pytest.mark.slow
async def test_tombstones_that_fill_the_store_do_not_prevent_the_write_that_frees_them(store):
    numbers = count()
    while store.used < 0.97:
        await store.fill(lambda _: {b"%0200d" % next(numbers): b"" for _ in range(30)})
        await store.ticks(20)
    await store.member.apply(Kind.DELETE_RANGE, rpc_pb2.DeleteRangeRequest(key=b"0", range_end=b"1"))
    for number in range(50):
        await store.write({b"%d" % number: Random(number).randbytes(20_000)})


@pytest.mark.slow
async def test_without_disk_space_it_says_so_and_continues_once_there_is_some(store, monkeypatch):
    set_free_disk(monkeypatch, AHEAD_BYTES + QUOTA // 2)
    await store.fill(records_between_updates)
    assert "of free disk space" in await until(lambda: describe(store.node)["defragmentation_error"])
    assert not store.defragmentations
    set_free_disk(monkeypatch, AHEAD_BYTES + 3 * QUOTA // 2)
    await store.write({b"key": b"v"})
    await until(lambda: describe(store.node)["defragmentation_error"] is None)


@pytest.mark.slow
async def test_a_copy_yields_to_writes_that_could_fill_the_disk_and_runs_under_the_alarm(store, monkeypatch):
    verify, cancel, cancelled = Defragmentation.verify, Defragmentation.cancel, threading.Event()
    monkeypatch.setattr(Defragmentation, "verify", lambda job: cancelled.wait(60) and verify(job))
    monkeypatch.setattr(Defragmentation, "cancel", lambda job: cancel(job) or cancelled.set())
    set_free_disk(monkeypatch, QUOTA + quota_defragmenter.SPARE_BYTES)
    while store.used < 0.96:
        await store.write(records_between_updates(next(store.numbers)))
    await until(lambda: store.node.defragmenter.running)
    set_free_disk(monkeypatch, 2 * QUOTA + AHEAD_BYTES)
    while not cancelled.is_set():
        await store.member.put(b"a")
        store.node.quota.measure()
    await until(lambda: describe(store.node)["defragmentation_error"])
    await store.fill(records_between_updates)
    await store.write({b"key": b"v"})
