"""The samples and events that a member keeps for the console."""

from __future__ import annotations

import time
from dataclasses import replace
from types import SimpleNamespace
from typing import Any

import pytest

from raftkv.observability.recent_latency import RecentLatency
from raftkv.pb.peer_pb2 import WitnessedEvent
from raftkv.raft.types import Role, SoftState
from raftkv.server.consensus.proposals import Proposals
from raftkv.server.consensus.reads import Reads
from raftkv.server.errors import RequestTimedOut
from raftkv.server.timeline import samples as samples_module
from raftkv.server.timeline.contacts import sentences
from raftkv.server.timeline.events import MAX_PER_KIND, MAX_SERIES, MAX_TEXT_CHARS, Events, merged
from raftkv.server.timeline.samples import MAX_SAMPLES, Sample, Samples
from raftkv.server.timeline.witness import Witness
from raftkv.state.apply.alarms import NOSPACE
from raftkv.state.membership.members import Member

EPOCH_S = 1_700_000_000


@pytest.mark.parametrize(
    ("observed", "p99_s"),
    [
        ({}, 0),
        ({0.0: 1}, 0.0001),
        ({100.003 - 100.001: 1}, 0.002),
        ({0.0021: 1}, 0.0025),
        ({0.001: 99, 2.0: 1}, 0.001),
        ({0.001: 98, 2.0: 2}, 2.0),
        ({0.001: 1, 5.0: 0}, 0.001),
        ({1e6: 1}, 900),
    ],
)
def test_percentile(observed: dict[float, int], p99_s: float) -> None:
    latency = RecentLatency()
    for took_s, count in observed.items():
        latency.observe(took_s, count)
    assert latency.take_p99_s() == p99_s
    assert latency.take_p99_s() == 0


@pytest.mark.parametrize("fate", ["applied", "expired in flight", "expired in the queue"])
def test_write_latency_counts_from_arrival(fate: str) -> None:
    now = 50.0
    proposals = Proposals(7, 1, lambda: now)
    proposals.add(1, b"put", lambda _context, _result: None, None)
    now = 51.0
    number = 0 if fate == "expired in the queue" else proposals.take_batch(1)[0]
    now = 58.0
    if fate == "applied":
        proposals.complete(7, number, [RequestTimedOut()])
    else:
        proposals.expire(52.0, lambda _started_s, proposed: RequestTimedOut())
    assert proposals.latency.take_p99_s() == 8


def test_read_latency_includes_timeouts() -> None:
    rawnode: Any = SimpleNamespace(read_index=lambda _context: None)
    reads = Reads(rawnode, 1)
    reads.add(lambda _context, _error: None, None)
    reads.maybe_start(10.0)
    reads.on_tick(17.0, 7.0, RequestTimedOut())
    assert reads.latency.take_p99_s() == 7


class Sampled:
    """Samples of a fake member, with clocks that the test advances."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.now, self.wall_s = 0, EPOCH_S
        self.store: Any = SimpleNamespace(puts=1_000_000, deletes=0, ranges=0)
        self.writes, self.syncs = RecentLatency(), RecentLatency()
        links: Any = [SimpleNamespace(up=up, median_rtt_s=rtt_s) for up, rtt_s in ((1, 0.001), (1, 0.002), (0, 9))]
        self.samples = Samples(self.store, links, self.writes, RecentLatency(), self.syncs)
        monkeypatch.setattr(samples_module, "time", SimpleNamespace(time=lambda: self.wall_s))
        self.run(1, step_s=1)

    def run(self, seconds: int, step_s: int = 1) -> None:
        for _ in range(seconds // step_s):
            self.now += step_s
            self.wall_s += step_s
            self.store.puts += 10 * step_s
            self.store.deletes += step_s
            self.store.ranges += 3 * step_s
            self.samples.on_tick(self.now)


@pytest.fixture
def sampled(monkeypatch: pytest.MonkeyPatch) -> Sampled:
    return Sampled(monkeypatch)


def test_the_recent_fsync_latency_follows_the_disk_but_not_one_outlier(sampled: Sampled) -> None:
    def after(took_s: float) -> float | None:
        sampled.syncs.observe(took_s)
        sampled.run(10)
        return sampled.samples.recent_sync_p99_s()

    fast, slow = 0.002, 1.0
    assert [after(each) for each in (slow, fast, fast, slow, slow, fast, fast)] == [None, *[fast] * 3, slow, slow, fast]
    sampled.run(300)
    assert sampled.samples.recent_sync_p99_s() is None


def test_samples_have_the_rates_and_latencies_of_their_interval(sampled: Sampled) -> None:
    sampled.writes.observe(0.004)
    sampled.run(9)
    sampled.run(20, step_s=20)  # the process was paused
    assert sampled.samples.after(0) == [
        Sample(EPOCH_S + 5, 11, 3, 0.004, 0, 0, 0.002),
        Sample(EPOCH_S + 10, 11, 3, 0, 0, 0, 0.002),
        Sample(EPOCH_S + 30, 11, 3, 0, 0, 0, 0.002),
    ]
    assert [each.time for each in sampled.samples.after(EPOCH_S + 10)] == [EPOCH_S + 30]


def test_one_hour_is_kept(sampled: Sampled) -> None:
    sampled.run(7200)
    kept = sampled.samples.after(0)
    assert len(kept) == MAX_SAMPLES
    assert (kept[0].time, kept[-1].time) == (EPOCH_S + 3605, EPOCH_S + 7200)


def test_samples_stay_in_order_when_the_clock_is_set_back(sampled: Sampled) -> None:
    sampled.run(60)
    sampled.wall_s -= 40
    sampled.run(10)
    assert [each.time - EPOCH_S for each in sampled.samples.after(0)] == [5, 10, 15, 20, 25, 30]


def test_events_are_bounded_by_kind() -> None:
    events = Events(1, "m1")
    events.add("election", "x" * 1_000_000)
    for number in range(100):
        events.add("snapshot", f"sent snapshot {number}")
    election, *snapshots = events.all()
    assert len(election.text) < MAX_TEXT_CHARS + 5
    assert len(snapshots) == MAX_PER_KIND
    assert snapshots[-1].text == "m1 sent snapshot 99."


def test_events_of_peers_are_kept_once_and_within_bounds() -> None:
    events = Events(1, "m1")
    events.add("start", "started")
    own = events.all()
    returned = [WitnessedEvent.FromString(each.SerializeToString()) for each in own]
    returned[0].time += 45  # by another clock
    events.keep(returned)
    assert events.all() == own
    events.keep(WitnessedEvent(time=number, witness=number, kind="start") for number in range(2, 1000))
    assert [each.witness for each in events.all()] == [1, *range(1001 - MAX_SERIES, 1000)]


def test_a_link_displaces_only_its_own_records_and_keeps_their_order() -> None:
    events = Events(1, "m1")
    events.add_contact(2, WitnessedEvent.LOST, 5, "lost m2")
    for time_s in range(1000, 900, -1):  # the clock runs backwards
        events.add_contact(3, WitnessedEvent.LOST, time_s, "lost m3")
        events.add_contact(3, WitnessedEvent.REGAINED, time_s, "reaches m3")
    assert [each.peer for each in events.all()] == [2] + [3] * MAX_PER_KIND
    assert [events.last_contact(each).contact == WitnessedEvent.LOST for each in (2, 3, 4)] == [True, False, False]


def test_a_record_has_its_own_time_after_the_clock_is_set_back() -> None:
    events, now_s = Events(1, "m1"), int(time.time())
    events.add_contact(2, WitnessedEvent.REGAINED, now_s + 3600, "reaches m2")
    events.add_contact(2, WitnessedEvent.LOST, now_s, "lost m2")
    assert events.last_contact(2).time == now_s


@pytest.mark.parametrize(
    ("losses", "expected"),
    [
        pytest.param([(1, 3, 0.9), (2, 3, 0.1)], [(0.1, "m1 and m2 lost contact with m3.")], id="together"),
        pytest.param(
            [(1, 3, 0), (2, 3, 60)], [(0, "m1 lost contact with m3."), (60, "m2 lost contact with m3.")], id="apart"
        ),
        pytest.param(
            [(1, 3, 0), (1, 3, 1)], [(0, "m1 lost contact with m3."), (1, "m1 lost contact with m3.")], id="twice"
        ),
        pytest.param(
            [(1, 3, 0), (2, 3, 0), (1, 2, 1)],
            [(0, "m1 and m2 lost contact with m3."), (1, "m1 lost contact with m2.")],
            id="one after the other",
        ),
    ],
)
def test_only_losses_of_one_fault_share_a_sentence(losses: list[Any], expected: list[tuple[float, str]]) -> None:
    records = [WitnessedEvent(witness=a, peer=b, time=time_s, contact=WitnessedEvent.LOST) for a, b, time_s in losses]
    assert [(each.time, each.text) for each in sentences(records, "m{}".format)] == expected


def test_merging_keeps_repetitions_and_drops_duplicates() -> None:
    def seen(time_s: float, key: str, first: int = 0, last: int = 0) -> WitnessedEvent:
        return WitnessedEvent(time=time_s, key=key, first_index=first, last_index=last)

    prompt = [seen(1, "term 2"), seen(2, "raised", 9, 11), seen(4, "raised", 30, 30), seen(5, ""), seen(6, "")]
    other_batches = [seen(1.1, "term 2"), seen(2.1, "raised", 10, 10), seen(3.9, "raised", 28, 35)]
    lagging = [seen(50, "term 2"), seen(50, "raised", 5, 40)]
    for witnessed in ([*prompt, *other_batches, *lagging], [*lagging, *other_batches, *prompt]):
        assert [each.time for each in merged(witnessed)] == [6, 5, 3.9, 2, 1]


class FakeMembers(list[Member]):
    def get(self, member_id: int) -> Member | None:
        return next((each for each in self if each.id == member_id), None)


class Witnessed:
    def __init__(self) -> None:
        self.events, self.members = Events(1, "a"), FakeMembers([Member(1, ("http://a:1",), "a")])
        self.alarms: list[tuple[int, int]] = []
        self.log: Any = SimpleNamespace(term=4)
        """Both the core and the applier."""
        parts: tuple[Any, Any] = self.members, SimpleNamespace(active=self.alarms.copy)
        self.witness = Witness(self.events, self.log, self.log, *parts)

    def elect(self, leader: int, term: int) -> None:
        self.log.term = term
        self.witness.on_soft_state(SoftState(leader, Role.LEADER if leader == 1 else Role.FOLLOWER))

    def texts(self, kind: str) -> list[str]:
        return [each.text for each in self.events.all() if each.kind == kind]


def test_a_starting_leader_does_not_report_the_past_as_news() -> None:
    member = Witnessed()
    member.elect(1, term=9)
    member.members.append(Member(2, ("http://b:1",)))
    member.alarms.append((1, NOSPACE))
    member.witness.on_applied(10)
    member.witness.start(10)
    member.witness.on_applied(11)
    assert [each.text for each in member.events.all()] == ["a was elected leader in term 9."]


def test_a_follower_reports_nothing_even_once_it_leads() -> None:
    member = Witnessed()
    member.witness.start(10)
    member.elect(2, term=5)
    member.alarms.append((1, NOSPACE))
    member.witness.on_applied(11)
    member.elect(1, term=6)
    member.witness.on_applied(12)
    assert [each.text for each in member.events.all()] == ["a was elected leader in term 6."]


def test_membership_changes() -> None:
    member = Witnessed()
    member.elect(1, term=5)
    member.witness.start(1)
    learner = Member(0xB, ("http://b:1",), is_learner=True)
    voter = replace(learner, name="b", is_learner=False)
    states = [learner], [replace(learner, name="b")], [voter], [replace(voter, peer_urls=("http://c:1",))], []
    for index, others in enumerate(states, 2):
        member.members[1:] = others
        member.witness.on_applied(index)
    assert member.texts("membership") == [
        "b was added as a learner at http://b:1.",
        "b was promoted to voter.",
        "b was moved to http://c:1.",
        "b was removed.",
    ]
