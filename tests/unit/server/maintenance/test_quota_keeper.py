"""Each condition of the quota keeper, on a fake store with a quota of 1,000 bytes. `next_step` has its own table."""

import asyncio

import pytest

from raftkv.pb import rpc_pb2
from raftkv.server.errors import RequestTimedOut
from raftkv.server.maintenance.disk_space import AHEAD_BYTES
from raftkv.server.maintenance.quota import Allowance
from raftkv.server.maintenance.quota_keeper import RECENT_IF_FULL_S, RECENT_S, RETRY_S, WRITES_DISK_BYTES, QuotaKeeper
from raftkv.state.apply.results import Response
from raftkv.state.mvcc.errors import CompactedError

SHORT = {"live": 1000}
CROWDED = {"live": 500, "total_bytes": 420}


class Member:
    """Acts as all parts of a member. Each revision after the compacted one has a byte of history."""

    quota_bytes, disarm_bytes, page_size = 1000, 100, 10

    def __init__(self, **facts):
        self.backend = self.store = self.sizes = self.compaction = self
        self.live = self.total_bytes = self.newest_tombstone_bytes = self.overestimate = self.removed = 0
        self.compacted_revision, self.current_revision, self.live_keys = 1, 1000, 100
        self.disk_free_bytes, self.packed_bytes = 1 << 40, 800
        self.is_large, self.has_alarm, self.pending, self.running = True, False, False, False
        self.now, self.counts, self.uncounted = 1000.0, 0, []
        self.compactions, self.defragmentations = [], []
        self.keeper = QuotaKeeper(self, self, self, self, self._defragment, self._propose, lambda: self.has_alarm)
        self.set(**facts)

    def set(self, **facts):
        assert facts.keys() <= vars(self).keys()
        vars(self).update(facts)

    @property
    def in_use_bytes(self):
        return self.live + self.total_bytes

    @property
    def free_bytes(self):
        return self.quota_bytes - self.in_use_bytes - self.overestimate

    def revision_freeing_at_least(self, size_bytes):
        return self.compacted_revision + min(max(size_bytes, 0), self.total_bytes)

    revision_freeing_at_most = revision_freeing_at_least

    def update(self):
        self.counts += 1

    def read(self): ...

    def count(self, _txn, _page_size):
        return bool(self.uncounted and self.uncounted.pop())

    def measure(self):
        self.overestimate = 0

    def spawn(self, work):
        self.task = asyncio.ensure_future(work)

    def _propose(self, _kind, message, finish, context):
        self.compactions.append(rpc_pb2.CompactionRequest.FromString(message).revision)
        self.finish_compaction = lambda result: finish(context, result)

    async def _defragment(self):
        self.defragmentations.append(asyncio.get_running_loop().create_future())
        await self.defragmentations[-1]

    async def tick(self, times=3, every_s=1.0):
        for _ in range(times):
            self.now += every_s
            self.keeper.on_tick(self.now)
            await asyncio.sleep(0)

    async def finish_defragmentation(self, error=None):
        self.defragmentations[-1].set_exception(error) if error else self.defragmentations[-1].set_result(None)
        await self.task

    @property
    def allowance(self):
        return self.keeper.allowance(has_leader=True)


async def ticked(**facts):
    member = Member(**facts)
    await member.tick()
    return member


@pytest.mark.parametrize(
    ("facts", "compactions", "defragmentations"),
    [
        pytest.param(CROWDED, [71], 0, id="crowded history is cut to seven tenths, once"),
        pytest.param({**CROWDED, "is_large": False}, [], 0, id="a small store is not looked at"),
        pytest.param({**CROWDED, "pending": True}, [], 0, id="a compaction is in progress"),
        pytest.param({**CROWDED, "running": True}, [], 0, id="a defragmentation is in progress"),
        pytest.param({"live": 500, "total_bytes": 300, "overestimate": 150}, [], 0, id="only the estimate is crowded"),
        pytest.param(SHORT, [], 1, id="a shortage without history"),
        pytest.param({"live": 700, "total_bytes": 300}, [102], 0, id="a shortage frees what is missing"),
        pytest.param({"live": 999, "total_bytes": 1, "newest_tombstone_bytes": 99}, [], 0, id="readers need all of it"),
        pytest.param({**SHORT, "newest_tombstone_bytes": 99}, [], 1, id="tombstones alone cannot be compacted"),
        pytest.param({"live": 930, "total_bytes": 60}, [12], 0, id="without a shortage, seven tenths stay"),
        pytest.param({"live": 960, "total_bytes": 20}, [], 1, id="fragmentation has halved the usable space"),
    ],
)
async def test_what_the_keeper_starts(facts, compactions, defragmentations):
    member = await ticked(**facts)
    assert (member.compactions, len(member.defragmentations)) == (compactions, defragmentations)
    assert bool(member.counts) == member.is_large


async def test_nothing_is_committed_to_measure_a_store_that_needs_nothing():
    assert (await ticked(live=500, overestimate=1)).overestimate == 1


@pytest.mark.parametrize(("live", "spared_s"), [(0, RECENT_S), (150, RECENT_IF_FULL_S)])
async def test_the_newer_half_of_the_history_is_compacted_only_when_it_is_old_enough(live, spared_s):
    member = Member(current_revision=1)
    member.revision_freeing_at_most = lambda _size_bytes: 1  # one revision has all the history
    await member.tick(1)
    member.set(current_revision=1000, live=live, total_bytes=810)
    await member.tick(int(4 * spared_s), every_s=0.25)
    assert member.compactions == []
    await member.tick(8, every_s=0.25)
    assert len(member.compactions) == 1


@pytest.mark.parametrize(
    ("result", "successes", "errors"),
    [
        (Response(0), 1, []),
        (CompactedError(1, 2), 0, []),
        (RequestTimedOut(), 0, ["RequestTimedOut"]),
        (RequestTimedOut("late"), 0, ["late"]),
    ],
)
async def test_only_a_failed_compaction_pauses_the_next(result, successes, errors, caplog):
    member = await ticked(**CROWDED)
    member.finish_compaction(result)
    assert [each.kv["error"] for each in caplog.records] == errors
    await member.tick(int(RETRY_S) - 1)
    assert (member.keeper.compactions, len(member.compactions)) == (successes, 2 - len(errors))
    await member.tick(1)
    assert len(member.compactions) == 2


@pytest.mark.parametrize(("has_alarm", "compacts"), [(False, False), (True, True)])
async def test_history_that_is_newer_than_the_shortage_is_compacted_only_under_an_alarm(has_alarm, compacts):
    member = Member(**SHORT, current_revision=1)
    await member.tick(1)
    member.set(current_revision=1000, live=940, total_bytes=60, has_alarm=has_alarm)
    await member.tick(1)
    assert (bool(member.compactions), bool(member.defragmentations)) == (compacts, not compacts)


@pytest.mark.parametrize("is_large", [True, False])
async def test_a_shortage_ends_when_enough_is_free(is_large):
    member = await ticked(**SHORT, packed_bytes=1000)
    await member.finish_defragmentation()
    assert not member.allowance.has_margin
    member.set(live=100, is_large=is_large)
    await member.tick(1)
    assert member.allowance.has_margin


@pytest.mark.parametrize(
    ("facts", "packed_bytes", "has_margin"),
    [
        pytest.param(SHORT, 899, True, id="enough is free"),
        pytest.param(SHORT, 900, False, id="too much live data"),
        pytest.param({"live": 995, "total_bytes": 5}, 909, True, id="history is no live data"),
        pytest.param({**SHORT, "has_alarm": True}, 899, False, id="the alarm decides"),
        pytest.param({"live": 960, "total_bytes": 20}, 980, True, id="an early defragmentation cannot fail"),
    ],
)
async def test_what_a_defragmentation_shows(facts, packed_bytes, has_margin):
    member = await ticked(**facts, packed_bytes=packed_bytes)
    assert member.allowance.has_margin != member.has_alarm, "writes use the margin meanwhile"
    await member.finish_defragmentation()
    member.has_alarm = False
    assert (member.allowance.has_margin, member.keeper._shortage is None) == (has_margin, has_margin)


async def test_an_early_defragmentation_is_repeated_only_when_the_usable_space_has_halved_again():
    member = await ticked(live=960, total_bytes=20)
    await member.finish_defragmentation()
    for live, total_bytes, defragmentations in ((960, 20, 1), (985, 8, 1), (880, 20, 1), (960, 20, 2)):
        member.set(live=live, total_bytes=total_bytes)
        await member.tick()
        assert len(member.defragmentations) == defragmentations


@pytest.mark.parametrize(
    ("change", "is_repeated"),
    [
        ({"has_alarm": True, "removed": 60}, False),
        ({"has_alarm": True, "removed": 61}, True),
        ({"live_keys": 90}, False),
        ({"live_keys": 89}, True),
    ],
    ids=str,
)
async def test_a_defragmentation_that_has_not_helped_is_repeated_once_enough_is_deleted(change, is_repeated):
    member = await ticked(**SHORT, packed_bytes=1000, removed=50)
    await member.finish_defragmentation()
    member.set(**change)
    await member.tick()
    assert len(member.defragmentations) == 1 + is_repeated


@pytest.mark.parametrize("unfinished", [{"uncounted": [True]}, {"pending": True}], ids=str)
async def test_a_defragmentation_waits_for_the_count_and_is_dropped_if_that_finds_history(unfinished):
    member = Member(**SHORT)
    await member.tick(1)
    member.keeper.on_tick(member.now)
    member.set(**unfinished)
    await asyncio.sleep(0)
    member.set(live=700, total_bytes=300, pending=False)
    assert not member.defragmentations
    await member.task
    await member.tick(1)
    assert (member.compactions, member.defragmentations) == ([102], [])


@pytest.mark.parametrize(
    ("facts", "needed_bytes"),
    [(SHORT, 1000 + AHEAD_BYTES), ({"live": 960, "total_bytes": 20}, 980 + WRITES_DISK_BYTES)],
)
async def test_a_defragmentation_needs_disk_space(facts, needed_bytes):
    member = await ticked(**facts, disk_free_bytes=needed_bytes - 1)
    assert "of free disk space" in member.keeper.obstacle
    member.disk_free_bytes = needed_bytes
    await member.tick(int(RETRY_S))
    await member.finish_defragmentation()
    assert member.keeper.obstacle is None


@pytest.mark.parametrize(("error", "obstacle"), [(OSError("no copy"), "no copy"), (OSError(), "OSError")])
@pytest.mark.parametrize("took_s", [0, 20])
async def test_a_failed_defragmentation_is_retried_after_as_long_as_it_took(error, obstacle, took_s, caplog):
    member = Member(**SHORT)
    await member.tick(2 + took_s)
    await member.finish_defragmentation(error)
    await member.tick(int(max(took_s, RETRY_S)) - 1)
    assert (len(member.defragmentations), member.keeper.obstacle, member.allowance.has_margin) == (1, obstacle, False)
    await member.tick(1)
    await member.finish_defragmentation(error)
    assert len(caplog.records) == 1
    member.live = 100
    await member.tick(2)
    assert member.keeper.obstacle is None


@pytest.mark.parametrize(
    ("facts", "changes"),
    [
        ({"live": 10, "disk_free_bytes": WRITES_DISK_BYTES + 10}, {}),
        ({"live": 10, "disk_free_bytes": WRITES_DISK_BYTES + 9}, {"has_margin": False}),
        ({"has_alarm": True}, {"has_margin": False}),
        ({"running": True, "disk_free_bytes": WRITES_DISK_BYTES // 2}, {}),
        ({"running": True, "disk_free_bytes": WRITES_DISK_BYTES // 2 - 1}, {"has_margin": False}),
        ({"newest_tombstone_bytes": 7}, {}),
        ({"newest_tombstone_bytes": 7, "compacted_revision": 1000}, {"exempt_bytes": 7}),
    ],
    ids=str,
)
def test_the_allowance_of_an_idle_keeper(facts, changes):
    assert Member(**facts).allowance == Allowance(has_margin=True, may_wait=True)._replace(**changes)


@pytest.mark.parametrize(
    ("running", "disk_free_bytes", "is_suspended"),
    [(True, WRITES_DISK_BYTES - 1, True), (True, WRITES_DISK_BYTES, False), (False, WRITES_DISK_BYTES - 1, False)],
)
async def test_writes_are_suspended_if_its_defragmentation_needs_the_disk(running, disk_free_bytes, is_suspended):
    member = await ticked(**SHORT)
    member.set(running=running, disk_free_bytes=disk_free_bytes)
    assert member.allowance.is_suspended == is_suspended
