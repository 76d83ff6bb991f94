"""Majorities, compared with slow versions that count instead of sorting."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftkv.raft.progress import Tracker
from raftkv.raft.quorum import VoteResult, majority_value, majority_vote
from raftkv.raft.types import UNLIMITED, ConfState

VALUES = st.lists(st.integers(0, 12), max_size=7)
VOTERS = st.frozensets(st.integers(1, 7), max_size=6).map(lambda ids: tuple(sorted(ids)))
VOTES = st.dictionaries(st.integers(1, 8), st.booleans(), max_size=8)


def slow_majority_value(values: list[int]) -> int:
    """Try every number from the highest down until more than half of the voters have reached it."""
    for candidate in sorted(set(values), reverse=True):
        if sum(value >= candidate for value in values) * 2 > len(values):
            return candidate
    return UNLIMITED


def slow_vote(voters: tuple[int, ...], votes: dict[int, bool]) -> VoteResult:
    """Try what would happen if all remaining voters said yes, or no."""
    best = sum(votes.get(voter, True) for voter in voters)
    worst = sum(votes.get(voter, False) for voter in voters)
    if not voters or worst * 2 > len(voters):
        return VoteResult.WON
    return VoteResult.PENDING if best * 2 > len(voters) else VoteResult.LOST


@given(VALUES)
def test_majority_value_equals_the_slow_version(values: list[int]) -> None:
    assert majority_value(values) == slow_majority_value(values)


@given(VOTERS, VOTES)
def test_majority_vote_equals_the_slow_version(voters: tuple[int, ...], votes: dict[int, bool]) -> None:
    assert majority_vote(voters, votes) is slow_vote(voters, votes)


@given(VALUES.filter(bool), st.data())
def test_progress_of_a_voter_never_lowers_the_result(values: list[int], data: st.DataObject) -> None:
    raised = list(values)
    raised[data.draw(st.integers(0, len(values) - 1))] += 1
    assert majority_value(raised) >= majority_value(values)


@pytest.mark.parametrize(
    ("conf", "expected"),
    [
        (ConfState((1, 2, 3)), True),
        (ConfState((1, 3, 4), learners=(2,)), False),
        (ConfState((1, 2, 3, 4)), False),
    ],
)
def test_two_members_must_be_a_majority_of_the_voters(conf: ConfState, expected: bool) -> None:
    tracker = Tracker(1, 1, 1)
    tracker.switch(conf, 1)
    assert tracker.is_quorum_with(2) is expected
