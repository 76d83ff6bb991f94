"""Linearizable reads: one round at a time, and no read before its index is applied (RF-30 to RF-36)."""

from __future__ import annotations

from typing import Any

import pytest

from raftkv.raft.types import ReadState
from raftkv.server.consensus.reads import RETRY_S, Reads
from raftkv.server.errors import LeaderChanged, RequestTimedOut

pytestmark = pytest.mark.sources

EXPIRES_S = 7.0
FIRST_ROUND = (1 << 62) - 1


class Harness:
    """Acts as the core, and records the context of each requested round."""

    def __init__(self) -> None:
        self.rounds: list[bytes] = []
        self.reads = Reads(self, FIRST_ROUND)
        self.done: list[tuple[str, Any]] = []

    def read_index(self, context: bytes) -> None:
        self.rounds.append(context)

    def add(self, name: str, now: float = 0.0) -> None:
        self.reads.add(lambda *result: self.done.append(result), name)
        self.reads.maybe_start(now)

    def respond(self, index: int, applied: int, at: int = -1, now: float = 0.0) -> None:
        self.reads.on_read_states([ReadState(index, self.rounds[at])], applied, now)


@pytest.fixture
def harness() -> Harness:
    return Harness()


def test_reads_arriving_during_a_round_share_the_next(harness: Harness) -> None:
    """They must not use the index of a round that started before them."""
    for name in ("a", "b", "c"):
        harness.add(name)
    assert len(harness.rounds) == 1
    harness.respond(index=5, applied=5)
    assert harness.done == [("a", None)]
    assert len(harness.rounds) == 2, "the next round starts by itself"
    assert harness.rounds[0] != harness.rounds[1]
    harness.respond(index=5, applied=5)
    assert harness.done == [("a", None), ("b", None), ("c", None)]
    assert len(harness.rounds) == 2, "no read waits, so no round starts"


def test_rounds_overlap_and_a_response_confirms_only_those_up_to_it(harness: Harness) -> None:
    harness.reads.max_in_flight = 3
    for name in "abcde":
        harness.add(name)
    assert len(set(harness.rounds)) == 3
    harness.respond(index=5, applied=5, at=1)
    assert harness.done == [("a", None), ("b", None)]
    harness.respond(index=4, applied=5, at=0)
    assert (len(harness.done), len(harness.rounds)) == (2, 4)
    harness.respond(index=6, applied=6)
    assert [name for name, _ in harness.done] == list("abcde")


def test_overlapping_rounds_time_out_one_by_one_and_are_retried_together(harness: Harness) -> None:
    harness.reads.max_in_flight, error = 3, RequestTimedOut()
    for now, name in enumerate("abc"):
        harness.add(name, now)
    harness.reads.on_tick(EXPIRES_S, EXPIRES_S, error)
    assert (harness.done, harness.rounds[3:]) == ([("a", error)], [harness.rounds[2]])
    harness.reads.on_leader_changed(error, EXPIRES_S)
    assert harness.done == [(name, error) for name in "abc"]


def test_late_response_to_old_round_is_ignored(harness: Harness) -> None:
    """RF-35."""
    harness.add("a")
    harness.respond(index=1, applied=1)
    harness.add("b")
    harness.respond(index=1, applied=9, at=0)
    assert harness.done == [("a", None)]
    harness.respond(index=2, applied=9)
    harness.respond(index=2, applied=9)
    assert harness.done == [("a", None), ("b", None)]


def test_read_waits_until_its_index_is_applied(harness: Harness) -> None:
    """RF-34."""
    harness.add("a")
    harness.respond(index=5, applied=3)
    harness.add("b")
    harness.respond(index=7, applied=4)
    assert harness.done == []
    harness.reads.on_applied(5)
    assert harness.done == [("a", None)]
    harness.reads.on_applied(6)
    assert len(harness.done) == 1
    harness.reads.on_applied(9)
    assert harness.done == [("a", None), ("b", None)]


def test_abandoned_reads_are_dropped_while_apply_is_stalled(harness: Harness) -> None:
    """The disk may be full for days while clients retry, and these reads would pile up in memory."""

    class Call:
        cancelled = False

    contexts = [Call() for _ in range(4)]
    for context in contexts:
        harness.add(context)
        harness.respond(index=5, applied=3)
    harness.reads.on_tick(10.0, EXPIRES_S, RequestTimedOut())
    assert harness.done == []
    contexts[0].cancelled = contexts[1].cancelled = True
    harness.reads.on_tick(20.0, EXPIRES_S, RequestTimedOut())
    assert [context for context, _ in harness.done] == contexts[:2]
    assert all(isinstance(error, RequestTimedOut) for _, error in harness.done)
    harness.reads.on_applied(5)
    assert harness.done[2:] == [(context, None) for context in contexts[2:]]


def test_leader_check_does_not_wait_for_apply(harness: Harness) -> None:
    """L-26."""
    error = LeaderChanged()

    def check(name: str) -> None:
        harness.reads.add_leader_check(lambda *result: harness.done.append(result), name)
        harness.reads.maybe_start(0.0)

    check("first")
    harness.add("read")
    check("second")
    harness.respond(index=5, applied=3)
    harness.respond(index=5, applied=3)
    assert harness.done == [("first", None), ("second", None)]
    check("third")
    check("fourth")
    harness.reads.on_leader_changed(error, 0.0)
    harness.reads.fail_all(error)
    assert harness.done[2:] == [("third", error), ("fourth", error), ("read", error)]


def test_round_without_response_is_retried(harness: Harness) -> None:
    """RF-35."""
    error = RequestTimedOut()
    harness.add("a", now=10.0)
    harness.reads.on_tick(10.0 + RETRY_S - 0.01, EXPIRES_S, error)
    assert len(harness.rounds) == 1
    harness.reads.on_tick(10.0 + RETRY_S, EXPIRES_S, error)
    harness.reads.on_tick(10.0 + RETRY_S + 0.01, EXPIRES_S, error)
    assert harness.rounds == [harness.rounds[0]] * 2
    assert harness.reads.slow == 1
    harness.respond(index=1, applied=1, at=0)
    harness.respond(index=1, applied=1, at=1)
    assert harness.done == [("a", None)]


def test_round_fails_after_timeout_and_next_starts(harness: Harness) -> None:
    error = RequestTimedOut()
    harness.add("a", now=10.0)
    harness.add("b", now=16.0)
    harness.reads.on_tick(10.0 + EXPIRES_S, EXPIRES_S, error)
    assert harness.done == [("a", error)]
    assert harness.reads.failed == 1
    assert len(harness.rounds) == 2
    harness.respond(index=1, applied=1, at=0)
    assert len(harness.done) == 1
    harness.respond(index=1, applied=1)
    assert harness.done[1:] == [("b", None)]


def test_stopping_fails_each_read_once(harness: Harness) -> None:
    error = RequestTimedOut()
    for name in ("not applied", "in flight", "next round"):
        harness.add(name)
        if name == "not applied":
            harness.respond(index=5, applied=1)
    harness.reads.fail_all(error)
    harness.reads.fail_all(error)
    harness.reads.on_applied(9)
    assert sorted(harness.done) == [("in flight", error), ("next round", error), ("not applied", error)]


# --- the leader changes -----------------------------------------------------------------------------------------------


def test_leader_change_fails_round_in_flight_and_starts_next(harness: Harness) -> None:
    """RF-35."""
    error = LeaderChanged()
    harness.add("in flight", now=1.0)
    harness.add("waits", now=1.0)
    harness.reads.on_leader_changed(error, 2.0)
    assert (harness.done, harness.reads.failed) == ([("in flight", error)], 1)
    assert len(harness.rounds) == 2
    harness.respond(index=9, applied=9, at=0)
    assert len(harness.done) == 1, "a late response does not complete the new round"
    harness.respond(index=5, applied=5)
    assert harness.done[1:] == [("waits", None)]


def test_confirmed_read_survives_leader_change(harness: Harness) -> None:
    harness.add("a")
    harness.respond(index=5, applied=3)
    harness.reads.on_leader_changed(LeaderChanged(), 1.0)
    assert (harness.done, harness.reads.failed) == ([], 0)
    harness.reads.on_applied(5)
    assert harness.done == [("a", None)]


def test_leader_change_without_reads_starts_no_round(harness: Harness) -> None:
    harness.reads.on_leader_changed(LeaderChanged(), 1.0)
    assert (harness.rounds, harness.done, harness.reads.failed) == ([], [], 0)


def test_round_after_leader_change_gets_full_timeout(harness: Harness) -> None:
    harness.add("in flight", now=1.0)
    harness.add("waits", now=1.0)
    harness.reads.on_leader_changed(LeaderChanged(), 6.0)
    harness.reads.on_tick(1.0 + EXPIRES_S, EXPIRES_S, RequestTimedOut())
    assert len(harness.done) == 1
    harness.reads.on_tick(6.0 + EXPIRES_S, EXPIRES_S, RequestTimedOut())
    assert len(harness.done) == 2


def test_rounds_from_before_restart_are_ignored(harness: Harness) -> None:
    """RF-33. A response to one may still be in flight, and does not cover later writes."""
    harness.add("a")
    earlier = ReadState(1, (FIRST_ROUND - 5).to_bytes(8, "big"))
    harness.reads.on_read_states([earlier], 9, 0.0)
    assert harness.done == []
    assert harness.rounds == [(FIRST_ROUND + 1).to_bytes(8, "big")]
    harness.respond(index=1, applied=9)
    assert harness.done == [("a", None)]
