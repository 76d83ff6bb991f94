"""The error for a request that timed out (G-51, G-52), at every boundary."""

from __future__ import annotations

from typing import Any

import pytest

from raftkv.raft.types import NOBODY
from raftkv.server.consensus.timeout_errors import TimeoutErrors
from raftkv.server.errors import (
    NoLeaderInTime,
    RequestTimedOut,
    TimedOutByConnectionLoss,
    TimedOutByLeaderFailure,
)

ME, ONE, TWO = 1, 2, 3
ELECTION_S = 1.0
STARTED_S = 100.0


class Harness:
    """Member 1 of `voters`; `since`: since when it can reach the others."""

    def __init__(self, *voters: int, since: dict[int, float] | None = None) -> None:
        self.since = {ONE: 0.0, TWO: 0.0} if since is None else since
        self.timeout_errors = TimeoutErrors(ME, ELECTION_S, self.since.get, lambda: voters or (ME, ONE, TWO))

    def error(self, *, proposed: bool = True) -> type[Exception]:
        return type(self.timeout_errors.proposal_error(STARTED_S, proposed=proposed))


def led_by(leader: int, elected_s: float = 0.0, *voters: int, **settings: Any) -> Harness:
    harness = Harness(*voters, **settings)
    harness.timeout_errors.on_leader(leader, elected_s)
    return harness


# --- without a leader -------------------------------------------------------------------------------------------------


def test_unproposed_request_without_leader_reports_no_leader() -> None:
    """G-51."""
    assert led_by(NOBODY).error(proposed=False) is NoLeaderInTime
    assert Harness().error(proposed=False) is NoLeaderInTime, "there was none since the start"


def test_proposed_request_may_still_be_applied_after_leader_is_lost() -> None:
    """G-52, RF-70."""
    harness = led_by(ME)
    harness.timeout_errors.on_leader(NOBODY, STARTED_S + 3.0)
    assert harness.error(proposed=True) is RequestTimedOut


def test_request_that_arrived_under_a_leader_counts_as_accepted() -> None:
    """G-52."""
    harness = led_by(ONE)
    harness.timeout_errors.on_leader(NOBODY, STARTED_S + 1.0)
    assert harness.error(proposed=False) is RequestTimedOut
    harness.timeout_errors.on_leader(ONE, STARTED_S - 2.0)
    harness.timeout_errors.on_leader(NOBODY, STARTED_S - 1.0)
    assert harness.error(proposed=False) is NoLeaderInTime, "the leader was lost before this request arrived"


def test_unproposed_request_with_leader_times_out_normally() -> None:
    assert led_by(ONE).error(proposed=False) is RequestTimedOut


# --- around a leader failure ------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("elected_after_s", "error"),
    [
        (-5.0, RequestTimedOut),
        (-0.001, RequestTimedOut),
        (0.0, RequestTimedOut),
        (0.001, TimedOutByLeaderFailure),
        (1.0, TimedOutByLeaderFailure),
        (2 * ELECTION_S - 0.001, TimedOutByLeaderFailure),
        (2 * ELECTION_S, RequestTimedOut),
        (4.0, RequestTimedOut),
    ],
)
def test_request_shortly_before_election_reports_leader_failure(elected_after_s: float, error: type[Exception]) -> None:
    """G-52."""
    assert led_by(ONE, STARTED_S + elected_after_s).error() is error


def test_same_leader_again_is_not_an_election() -> None:
    harness = led_by(ONE, 0.0)
    harness.timeout_errors.on_leader(ONE, STARTED_S + 1.0)
    assert harness.error() is RequestTimedOut
    harness.timeout_errors.on_leader(NOBODY, STARTED_S + 1.0)
    assert harness.error() is RequestTimedOut
    harness.timeout_errors.on_leader(ONE, STARTED_S + 1.5)
    assert harness.error() is TimedOutByLeaderFailure


def test_leader_failure_takes_precedence_over_connection_loss() -> None:
    assert led_by(ONE, STARTED_S + 1.0, since={}).error() is TimedOutByLeaderFailure


# --- the connection ---------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("since", "error"),
    [
        ({ONE: STARTED_S - 1.0}, RequestTimedOut),
        ({ONE: STARTED_S}, RequestTimedOut),
        ({ONE: STARTED_S + 0.001, TWO: 0.0}, TimedOutByConnectionLoss),
        ({TWO: 0.0}, TimedOutByConnectionLoss),
    ],
)
def test_follower_reports_lost_connection_to_leader(since: dict[int, float], error: type[Exception]) -> None:
    """G-52."""
    assert led_by(ONE, since=since).error() is error


@pytest.mark.parametrize(
    ("voters", "since", "error"),
    [
        ((ME,), {}, RequestTimedOut),
        ((ME, ONE), {ONE: 0.0}, RequestTimedOut),
        ((ME, ONE), {}, TimedOutByConnectionLoss),
        ((ME, ONE, TWO), {ONE: 0.0}, RequestTimedOut),
        ((ME, ONE, TWO), {ONE: STARTED_S + 0.001}, TimedOutByConnectionLoss),
        ((ME, ONE, TWO), {9: 0.0, 8: 0.0}, TimedOutByConnectionLoss),
        ((ME, ONE, TWO, 4, 5), {ONE: 0.0, TWO: 0.0}, RequestTimedOut),
        ((ME, ONE, TWO, 4, 5), {ONE: 0.0}, TimedOutByConnectionLoss),
        ((ME, ONE, TWO, 4), {ONE: 0.0}, TimedOutByConnectionLoss),
    ],
)
def test_leader_reports_lost_connection_to_quorum(
    voters: tuple[int, ...], since: dict[int, float], error: type[Exception]
) -> None:
    """G-52."""
    assert led_by(ME, 0.0, *voters, since=since).error() is error


# --- for membership changes -------------------------------------------------------------------------------------------


def test_connected_for_lists_continuously_reachable_voters() -> None:
    """CL-24."""
    harness = Harness(ME, ONE, TWO, 4, since={ONE: 95.0, TWO: 95.001, 9: 0.0})
    assert harness.timeout_errors.connected_for(5.0, now=100.0) == {ME, ONE}
    assert harness.timeout_errors.connected_for(4.0, now=100.0) == {ME, ONE, TWO}
