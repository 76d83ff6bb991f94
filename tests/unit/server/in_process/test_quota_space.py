"""With --auto-compaction-on-quota and less than 90 % of live data, writes continue without an operator."""

import asyncio
import threading
from itertools import count
from random import Random

import pytest

from raftkv.api.http.member_page import describe
from raftkv.pb import rpc_pb2
from raftkv.server.maintenance import disk_space, quota, quota_keeper, space_watch, store_checkpoints
from raftkv.server.maintenance.disk_space import AHEAD_BYTES, DiskState
from raftkv.server.maintenance.quota_keeper import WRITES_DISK_BYTES
from raftkv.state.apply.alarms import NOSPACE
from raftkv.state.apply.batch import Kind
from raftkv.storage.backend.backend import Backend
from raftkv.storage.backend.snapshot.defragmentation import Defragmentation
from tests.support.async_waiting import until
from tests.unit.server.in_process.support import Api

QUOTA = 2 << 20
FLAGS = (f"--quota-backend-bytes={QUOTA}", "--auto-compaction-on-quota")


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

    def start_write(self, changes):
        """A value of None deletes its key."""
        txn = rpc_pb2.TxnRequest()
        for key, value in changes.items():
            if value is None:
                txn.success.add(request_delete_range={"key": key})
            else:
                txn.success.add(request_put={"key": key, "value": value})
        return self._api.call("etcdserverpb.KV/Txn", txn)

    def start_put(self, key):
        return self._api.call("etcdserverpb.KV/Put", rpc_pb2.PutRequest(key=key))

    async def try_write(self, changes):
        call = self.start_write(changes)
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

    async def fill_to(self, share, changes):
        while self.used < share:
            assert await self.try_write(changes(next(self.numbers)))

    async def fill_until_it_copies(self):
        """A compaction may take the store below its quota again."""
        async with asyncio.timeout(60):
            while not self.node.defragmenter.running:
                await self.fill_to(1, records_between_updates)
                await self.pass_ticks(1)

    async def pass_ticks(self, number):
        seen = []
        self.node.on_tick(seen.append)
        await until(lambda: len(seen) >= number)

    async def ticks(self, number):
        """Also waits for a defragmentation."""
        await self.pass_ticks(number)
        await until(lambda: not self.node.defragmenter.running)


def set_free_disk(monkeypatch, size_bytes):
    monkeypatch.setattr(Backend, "disk_free_bytes", size_bytes)


@pytest.fixture
def recommended_disk(monkeypatch):
    monkeypatch.setattr(quota_keeper, "RECENT_IF_FULL_S", 0.0)
    monkeypatch.setattr(quota_keeper, "RETRY_S", 0.1)
    monkeypatch.setattr(space_watch, "INTERVAL_S", 0.05)
    # On a busy machine, starting the child processes would take most of the time.
    monkeypatch.setattr("raftkv.server.maintenance.defragment.SMALL_STORE_BYTES", 64 << 20)
    monkeypatch.setattr("raftkv.storage.backend.snapshot.verification.SMALL_BYTES", 64 << 20)
    set_free_disk(monkeypatch, QUOTA + (512 << 20))


@pytest.fixture
async def cluster(make_cluster, recommended_disk):
    return await make_cluster(*FLAGS, size=1).start()


@pytest.fixture
def store(cluster):
    return Store(cluster.members[0])


@pytest.fixture
def may_copy(cluster, monkeypatch):
    """Each defragmentation waits at its start until this is set."""
    event, verify = threading.Event(), Defragmentation.verify
    monkeypatch.setattr(Defragmentation, "verify", lambda job: event.wait(60) and verify(job))
    yield event
    event.set()


def live_records(number):
    return {b"%d/%d" % (each, number): bytes(1200) for each in range(3)}


def records_between_updates(number):
    """Each page gets one record that stays."""
    return {b"record/%d" % number: bytes(1200), b"a": bytes(1200), b"b": bytes(1200)}


@pytest.mark.slow
@pytest.mark.parametrize("seed", [1, 2, *(pytest.param(each, marks=pytest.mark.nightly) for each in range(3, 61))])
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
    written_bytes = store.rejections = 0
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
    assert store.node.quota_keeper.compactions
    assert not store.rejections
    assert all(len(store.member.read_local(key)) == size for key, size in live)


@pytest.mark.slow
async def test_holes_are_removed_before_any_write_is_rejected(store):
    for number in range(600):
        await store.write(records_between_updates(number))
    await until(lambda: store.defragmentations)
    assert not store.rejections


@pytest.mark.slow
async def test_slow_holes_are_closed_while_there_is_history_to_keep(store):
    await store.fill_to(0.7, records_between_updates)
    while not store.defragmentations:
        for _ in range(3):
            await store.write(records_between_updates(next(store.numbers)))
        await store.ticks(3)
        assert store.node.history.sizes.total_bytes > 0.05 * QUOTA


@pytest.mark.slow
async def test_an_early_copy_does_not_take_the_disk_space_of_writes(store, monkeypatch):
    set_free_disk(monkeypatch, AHEAD_BYTES + 2 * QUOTA)
    await store.fill_to(0.7, records_between_updates)
    while store.node.quota_keeper.obstacle is None:
        for _ in range(3):
            await store.write(records_between_updates(next(store.numbers)))
        await store.ticks(3)
    assert (store.defragmentations, store.rejections) == (0, 0)


@pytest.mark.slow
async def test_the_margin_returns_once_enough_keys_are_deleted(store):
    """They leave only holes, and never much history."""
    await store.fill_to(1, live_records)
    await until(lambda: store.defragmentations and not store.node.quota.has_margin)
    for number in range(300):
        revision, _ = await store.member.apply(Kind.DELETE_RANGE, rpc_pb2.DeleteRangeRequest(key=b"2/%d" % number))
        if number % 10 == 9:
            await store.member.apply(Kind.COMPACT, rpc_pb2.CompactionRequest(revision=revision))
    await until(lambda: store.node.quota.has_margin)
    assert not store.node.alarms.active()


@pytest.mark.slow
async def test_writes_do_not_wait_for_space_without_a_leader(make_cluster, recommended_disk):
    cluster = await make_cluster(*FLAGS).start()
    store = Store(cluster.members[0])
    for member in cluster.members:
        member.node.compactor.may_delete = lambda _cannot_wait: False
    await store.fill_to(1.1, records_between_updates)
    call = store.start_put(b"key")
    await store.pass_ticks(5)
    assert not call.replies
    # Both at once: if only the leader left, the other two could elect a new one and commit the write.
    for member in cluster.members[1:]:
        member.partition()
    assert "space" not in (await until(lambda: call.failure))[1]


@pytest.mark.slow
async def test_writes_use_the_margin_and_then_wait_for_the_copy(store, may_copy):
    await store.fill_until_it_copies()
    await store.fill_to(1.1, records_between_updates)
    waiting = [store.start_write({b"txn": b"v"}), store.start_put(b"put")]
    await store.pass_ticks(10)
    assert not any(call.replies or call.failure for call in waiting)
    assert await store.try_write({b"record/0": None})
    assert not store.node.alarms.active()
    may_copy.set()
    await until(lambda: all(call.replies for call in waiting))
    assert store.defragmentations == 1


@pytest.mark.slow
async def test_pages_that_writes_split_in_the_copy_do_not_count_as_live_data(store, may_copy):
    rng = Random(0)

    def scattered_keys(_number):
        return {rng.randbytes(200): b"" for _ in range(10)}

    await store.fill_to(1, scattered_keys)
    await until(lambda: store.node.defragmenter.running)
    await store.fill_to(1.05, scattered_keys)
    may_copy.set()
    await until(lambda: store.defragmentations)
    assert store.used > 0.9
    await store.pass_ticks(1)
    assert store.node.quota.has_margin


@pytest.mark.slow
async def test_the_copy_waits_until_compacted_history_is_deleted(store):
    store.node.compactor.may_delete = lambda _cannot_wait: False
    await store.fill_to(1.05, records_between_updates)
    revision = await store.member.put(b"a")
    await store.member.apply(Kind.COMPACT, rpc_pb2.CompactionRequest(revision=revision))
    await store.ticks(20)
    assert not store.defragmentations
    store.node.compactor.may_delete = lambda _cannot_wait: True
    await until(lambda: store.used < 0.5)
    assert not store.node.alarms.active()


@pytest.mark.slow
async def test_a_member_that_restarts_above_its_quota_rejects_nothing(cluster, store):
    store.node.compactor.may_delete = lambda _cannot_wait: False
    await store.fill_to(1.05, records_between_updates)
    await store.member.stop()
    store = Store(await cluster.restart(store.member))
    assert await store.try_write({b"key": b"v"})
    await until(lambda: store.used < 0.5)
    assert not store.node.alarms.active()


@pytest.mark.slow
async def test_no_member_raises_the_alarm_for_writes_through_another(make_cluster, recommended_disk, caplog):
    cluster = await make_cluster(*FLAGS).start()
    stores = [Store(each) for each in cluster.members]
    for number in range(900):
        await stores[0].write(records_between_updates(number))
        if number == 300:
            await stores[0].node.defragment()  # from now on the sizes differ
    await until(lambda: all(each.used < 1 for each in stores))
    assert all(each.defragmentations for each in stores)
    assert "raising NOSPACE" not in caplog.text


@pytest.mark.slow
async def test_live_data_above_the_quota_ends_in_nospace_after_one_copy(store):
    await store.fill(live_records)
    await store.ticks(50)
    assert store.defragmentations == 1
    assert 1 <= store.used < 1.12
    assert not await store.try_write({b"key": b"v"})


@pytest.mark.slow
async def test_history_that_is_too_small_to_help_is_kept(store):
    for value in (b"first", Random(1).randbytes(4000), Random(2).randbytes(4000), b"last"):
        revision = await store.member.put(b"config", value)
    await store.fill(live_records)
    await store.ticks(50)
    assert store.node.history.sizes.total_bytes
    assert store.node.store.compacted_revision < revision - 3


@pytest.mark.slow
async def test_without_the_flag_there_is_no_margin(make_cluster, recommended_disk):
    store = Store((await make_cluster(FLAGS[0], size=1).start()).members[0])
    await store.fill(records_between_updates)
    assert store.used < 1.02
    assert not store.defragmentations


async def test_a_store_in_which_compaction_frees_pages_is_not_defragmented(store):
    for number in range(200):
        await store.write({b"%d" % (number % 50): Random(number).randbytes(20_000)})
    assert store.node.quota_keeper.compactions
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
    await store.fill(live_records)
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
    for module in (quota, disk_space):
        monkeypatch.setattr(module, "AHEAD_BYTES", 1 << 20)  # scaled down like the quota
    for name in ("INTERVAL_S", "MAX_INTERVAL_S", "APPLIED_S"):
        monkeypatch.setattr(store_checkpoints, name, 600)
    store = Store((await make_cluster(f"--quota-backend-bytes={20 << 20}", size=1).start()).members[0])
    node = store.node
    for number in range(100):  # each page has a key that stays, and one that is deleted
        keys = [key % (number, each) for each in range(40) for key in (b"a%d/%d", b"b%d/%d")]
        await store.write({key: Random(0).randbytes(1800) for key in keys})
    revision, _ = await store.member.apply(Kind.DELETE_RANGE, rpc_pb2.DeleteRangeRequest(key=b"b", range_end=b"c"))
    await node.defragment()
    await store.ticks(2)
    assert node.disk.state is (DiskState.TIGHT if is_tight else DiskState.AMPLE)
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
    assert store.used < 1.02
    assert "of free disk space" in await until(lambda: describe(store.node)["defragmentation_error"])
    await until(lambda: describe(store.node)["postponed_for_disk_space"] == ["defragmenting"])
    assert not store.defragmentations
    set_free_disk(monkeypatch, AHEAD_BYTES + 3 * QUOTA // 2)
    await store.write({b"key": b"v"})
    await until(lambda: describe(store.node)["defragmentation_error"] is None)
    await until(lambda: not store.node.postponed.work)


@pytest.mark.slow
async def test_writes_wait_and_are_then_rejected_before_they_fill_the_disk_during_a_copy(store, may_copy, monkeypatch):
    await store.fill_until_it_copies()
    set_free_disk(monkeypatch, WRITES_DISK_BYTES - 1)
    await until(store.node.quota.delays_writes)
    call = store.start_put(b"key")
    await store.pass_ticks(10)
    assert not call.replies
    assert not call.failure
    set_free_disk(monkeypatch, AHEAD_BYTES)
    assert "space exceeded" in (await until(lambda: call.failure))[1]
    may_copy.set()
    await store.write({b"key": b"v"})


@pytest.mark.slow
async def test_a_short_disk_has_no_margin(store, monkeypatch):
    set_free_disk(monkeypatch, WRITES_DISK_BYTES)
    await store.fill(live_records)
    assert store.used < 1.02


@pytest.mark.slow
async def test_a_copy_that_fails_ends_in_nospace_and_is_tried_again(store, monkeypatch):
    def fail(_job):
        raise OSError("no copy")

    with monkeypatch.context() as patch:
        patch.setattr(Defragmentation, "verify", fail)
        await store.fill(records_between_updates)
        assert describe(store.node)["defragmentation_error"] == "no copy"
    await store.write({b"key": b"v"})


async def test_every_member_reports_what_a_compaction_has_freed(make_cluster, monkeypatch):
    for name in ("INTERVAL_S", "MAX_INTERVAL_S", "APPLIED_S"):
        monkeypatch.setattr(store_checkpoints, name, 600)
    cluster = await make_cluster().start()
    for number in range(20):
        revision = await cluster.members[0].put(b"key", Random(number).randbytes(50_000))
    await cluster.converged()
    assert all(Store(each).used > 0.4 for each in cluster.members)
    await cluster.members[0].apply(Kind.COMPACT, rpc_pb2.CompactionRequest(revision=revision))
    await until(lambda: all(each.node.store.compaction.finished == revision for each in cluster.members))
    assert all(each.node.backend.in_use_bytes < 300_000 for each in cluster.members)
