"""History near the quota, on a real store and a fake clock: what is compacted, what is spared, and when it warns."""

import os
from contextlib import closing
from random import Random
from types import SimpleNamespace

import pytest

from raftkv.config.model import AutoCompaction
from raftkv.pb import rpc_pb2
from raftkv.server.errors import RequestTimedOut
from raftkv.server.maintenance.autocompact import revision_by_age
from raftkv.server.maintenance.history_space import NEVER, HistoryForecast, HistoryMeter
from raftkv.server.maintenance.quota import Quota
from raftkv.server.maintenance.quota_keeper import RECENT_S, Facts, QuotaKeeper, Step, next_step
from raftkv.state.apply.batch import Kind
from raftkv.state.apply.results import Response
from raftkv.state.mvcc import times
from raftkv.steps import run_to_end
from raftkv.storage.backend.lmdb_file import empty_file
from tests.support.salvage import Writer, put
from tests.unit.server.maintenance.support import Disk

QUOTA = 8 << 20
PERCENT = QUOTA // 100
HOUR, DAY = 3600, 86400


class Member(Writer):
    add = staticmethod(run_to_end)
    """As the scheduler."""

    def __init__(self, data_dir):
        super().__init__(data_dir)
        self.backend, self.store = self.member.backend, self.member.store
        self.now, self.has_alarm, self.error, self.proposed = 1_000_000, False, None, []
        self.meter = HistoryMeter(self, self.backend, self.store, QUOTA)
        self.quota = Quota(self.backend, Disk().space, QUOTA)
        idle = SimpleNamespace(running=False)
        self.compactor = QuotaKeeper(self.meter, self.quota, None, idle, None, self._propose, lambda: self.has_alarm)

    def _propose(self, _kind, message, finish, context):
        self.proposed.append(rpc_pb2.CompactionRequest.FromString(message).revision)
        if self.error is None:
            self.compact(self.proposed[-1])
        finish(context, self.error or Response(0))

    @property
    def used(self):
        """In percent."""
        self.backend.commit()
        return self.backend.in_use_bytes / PERCENT

    def put(self, key, after_s=0):
        self.now += after_s
        times.mark(self.backend.begin_write(), self.backend.tables, self.store.current_revision + 1, self.now, 0)
        self.write(put(key, os.urandom(PERCENT // 2 - 200)))

    def fill(self, live, history=0, every_s=0):
        while self.used < live:
            self.put(b"live/%d" % self.store.current_revision)
        while self.used < live + history:
            self.put(b"hot", every_s)

    def tick(self, seconds=1):
        for _ in range(seconds):
            self.now += 1
            if self.has_alarm:
                self.quota.measure()  # as `SpaceWatch` does
            self.compactor.on_tick(self.now)

    def full_in_s(self, retention=None):
        forecast = HistoryForecast(self.meter, retention, lambda: self.now)
        for second in range(4):
            forecast.on_tick(self.now + second)
        return forecast.full_in_s


@pytest.fixture
def member(tmp_path):
    made = Member(tmp_path)
    with closing(made.member):
        yield made


@pytest.mark.slow
@pytest.mark.parametrize(("value_bytes", "rounds"), [(10, 200), (1000, 20), (2500, 10), (9000, 5)])
def test_the_estimate_is_close_to_what_a_compaction_frees(member, value_bytes, rounds):
    for _ in range(rounds):
        member.write(*(put(b"key/%d" % number, os.urandom(value_bytes)) for number in range(50)))
    member.meter.update()
    estimate, before = member.meter.sizes.total_bytes / PERCENT, member.used
    member.compact(member.store.current_revision)
    assert estimate == pytest.approx(before - member.used, rel=0.25)
    assert member.meter.sizes.total_bytes == 0


@pytest.mark.slow
@pytest.mark.parametrize("live", [0, 40, 85])
def test_a_steady_writer_never_fills_the_store_and_most_history_stays(member, live):
    member.fill(live)
    member.compactor._peak_bytes = 0  # as after a defragmentation
    used = []
    for _ in range(300):
        member.put(b"hot")
        member.tick()
        used += [member.used] * bool(member.proposed)
    assert live + 0.65 * (100 - live) < min(used) < max(used) < live + 0.9 * (100 - live)
    assert member.compactor.compactions == len(member.proposed) < 100


HALVED = {"has_halved": True}
SHORT = {"is_short": True}
OLD = {**SHORT, "has_old_history": True}
ALARM = {**SHORT, "has_alarm": True}


@pytest.mark.parametrize(
    ("history", "free", "others", "step"),
    [
        pytest.param(39, 11, {}, Step.WAIT, id="history has space"),
        pytest.param(42, 8, {}, Step.COMPACT, id="history is crowded"),
        pytest.param(1, 1, {}, Step.WAIT, id="nearly full of live data"),
        pytest.param(12, 4, HALVED, Step.DEFRAGMENT, id="holes squeeze the history"),
        pytest.param(12, 4, {}, Step.WAIT, id="but not much since the last copy"),
        pytest.param(18, 6, HALVED, Step.WAIT, id="or a twentieth is free"),
        pytest.param(18, 4, HALVED, Step.COMPACT, id="or compaction is due"),
        pytest.param(0, 4, HALVED, Step.WAIT, id="or there is no history"),
        pytest.param(5, 0, {}, Step.BEGIN_SHORTAGE, id="at the quota"),
        pytest.param(0, 5, {"has_alarm": True}, Step.BEGIN_SHORTAGE, id="an alarm that needs more space"),
        pytest.param(5, 20, {"has_alarm": True}, Step.WAIT, id="the alarm of another member"),
        pytest.param(5, 0, OLD, Step.COMPACT, id="compaction comes first"),
        pytest.param(3, 0, OLD, Step.COMPACT, id="also if it can only avert the alarm"),
        pytest.param(1, 0, OLD, Step.DEFRAGMENT, id="history that cannot avert it is kept"),
        pytest.param(0.9, 0.1, {}, Step.WAIT, id="even if it is crowded"),
        pytest.param(5, 0, {**OLD, **ALARM}, Step.COMPACT, id="history that may end an alarm"),
        pytest.param(4, 0, {**OLD, **ALARM}, Step.DEFRAGMENT, id="history that cannot end it is kept"),
        pytest.param(4, 0, {**OLD, **ALARM, "max_fragmented_bytes": 0}, Step.WAIT, id="after the defragmentation too"),
        pytest.param(4, 0, {**OLD, **ALARM, "tombstone_bytes": 1}, Step.COMPACT, id="but tombstones count"),
        pytest.param(5, 10, OLD, Step.END_SHORTAGE, id="compaction has helped"),
        pytest.param(6, 5, SHORT, Step.END_SHORTAGE, id="only new history is in the way"),
        pytest.param(2, -2, SHORT, Step.DEFRAGMENT, id="compaction has not helped"),
        pytest.param(0, -2, ALARM, Step.DEFRAGMENT, id="nor has it under an alarm"),
        pytest.param(0, 5, {**SHORT, "max_fragmented_bytes": 50}, Step.WAIT, id="writes alone cause no second copy"),
        pytest.param(6, 1, {**SHORT, "max_fragmented_bytes": 50}, Step.COMPACT, id="but their history is compacted"),
        pytest.param(0, 0, {**ALARM, "max_fragmented_bytes": 10}, Step.WAIT, id="too little was deleted"),
        pytest.param(0, 0, {**ALARM, "max_fragmented_bytes": 11}, Step.DEFRAGMENT, id="enough may have been deleted"),
    ],
)
def test_the_next_step_for_a_quota_of_100_bytes(history, free, others, step):
    assert next_step(Facts(100, history, free, max(10 - free, 0), **others)) is step


@pytest.mark.slow
@pytest.mark.parametrize("value_bytes", [1000, 3500, 9000])
def test_the_estimate_is_close_in_a_store_with_large_pages(tmp_path, monkeypatch, value_bytes):
    monkeypatch.setattr("raftkv.storage.backend.environment.empty_file", lambda _size: empty_file(16384))
    made = Member(tmp_path)
    with closing(made.member):
        assert made.backend.page_size == 16384
        test_the_estimate_is_close_to_what_a_compaction_frees(made, value_bytes, 20)


@pytest.mark.slow
def test_a_client_that_compacts_in_time_is_left_alone(member):
    member.fill(live=82)
    for _ in range(5):
        member.fill(live=0, history=92)
        member.tick(100)
        member.compact(member.store.current_revision - 5)
    assert member.proposed == []


@pytest.mark.parametrize("live", [0, 85])
def test_a_full_store_gets_enough_space_to_disarm_the_alarm(member, live):
    member.fill(live, 100 - live)
    member.has_alarm = True
    member.tick(10)
    member.quota.measure()
    assert member.quota.has_enough_headroom
    assert member.used > 65


@pytest.mark.slow
def test_watchers_get_time_to_read_a_large_delete(member):
    member.fill(live=85)
    member.tick(100)
    member.write((Kind.DELETE_RANGE, rpc_pb2.DeleteRangeRequest(key=b"live/", range_end=b"live0").SerializeToString()))
    member.tick(int(RECENT_S) - 1)
    assert member.proposed == []
    member.tick(3)
    assert member.proposed == [member.store.current_revision]


@pytest.mark.slow
def test_a_failed_compaction_is_retried_after_a_pause(member):
    member.fill(live=0, history=90)
    member.error = RequestTimedOut()
    member.tick(4)
    assert (len(member.proposed), member.compactor.compactions) == (1, 0)
    member.error = None
    member.tick(10)
    assert (len(member.proposed), member.compactor.compactions) == (2, 1)


def test_the_warning_has_the_size_the_time_left_and_the_setting(member, caplog):
    member.fill(live=10, history=30, every_s=HOUR)
    assert member.full_in_s() == NEVER
    member.fill(live=10, history=50, every_s=HOUR)
    assert member.full_in_s() == pytest.approx(80 * HOUR, rel=0.1)
    [warning] = caplog.records
    assert "--auto-compaction-on-quota" in warning.message
    assert (warning.kv["history"][:2], warning.kv["full_in"]) == ("4.", "3 days")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("retention", "warns"),
    [
        ({"period_s": 7 * DAY}, False),
        ({"period_s": 30 * DAY}, True),
        ({"revisions": 150}, False),
        ({"revisions": 900}, True),
    ],
)
def test_a_retention_prevents_the_warning_only_if_it_fits(member, retention, warns):
    member.fill(live=0, history=60, every_s=HOUR)
    assert (member.full_in_s(AutoCompaction(**retention)) != NEVER) == warns


@pytest.mark.slow
@pytest.mark.parametrize(("every_s", "warns"), [(5, False), (1400, False), (DAY, True)])
def test_a_client_that_has_compacted_recently_prevents_the_warning(member, every_s, warns):
    member.fill(live=30)
    member.compact(member.store.current_revision)
    member.fill(live=30, history=30, every_s=every_s)
    assert (member.full_in_s() != NEVER) == warns


@pytest.mark.slow
def test_live_data_causes_no_warning_about_history(member):
    member.fill(live=70, history=5, every_s=DAY)
    assert member.full_in_s() == NEVER


def test_timestamps_show_what_has_expired(member):
    for _ in range(40):
        member.put(b"k", HOUR)
    assert [revision_by_age(member.backend, member.store, hours * HOUR) for hours in (10, 20, 40)] == [28, 15, 0]


@pytest.mark.parametrize("seed", range(30))
def test_a_clock_that_was_once_wrong_expires_no_fresh_history(member, seed):
    rng, written_s, now_s = Random(seed), {0: 0}, 2_000_000_000
    is_wrong = range(rng.choice((0, rng.randrange(40))), rng.randrange(40, 70))
    error_s, is_replaced = rng.choice((-1, 1)) * rng.choice((600, HOUR, DAY, 10_000 * DAY)), rng.random() < 0.5
    for number in range(60):
        now_s += rng.choice((1, 10, 300, 900))
        revision, clock_s = member.store.current_revision + 1, now_s + error_s * (number in is_wrong)
        times.mark(
            member.backend.begin_write(), member.backend.tables, revision, clock_s, 0, replaces_later=is_replaced
        )
        member.write(put(b"k", b"v"))
        written_s[revision] = now_s
        assert written_s[revision_by_age(member.backend, member.store, HOUR)] <= now_s - HOUR


@pytest.mark.slow
def test_a_nearly_full_store_warns_despite_a_recent_compaction(member):
    member.fill(live=5)
    member.compact(2)
    member.fill(live=5, history=90, every_s=1)
    assert member.full_in_s() == pytest.approx(10, abs=3)


@pytest.mark.slow
def test_history_without_timestamps_is_not_taken_for_recent_growth(member):
    while member.used < 60:
        member.write(put(b"hot", os.urandom(PERCENT // 2)))
    member.fill(live=0, history=70, every_s=HOUR)
    assert member.full_in_s() == pytest.approx(60 * HOUR, rel=0.2)
