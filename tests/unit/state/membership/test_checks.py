"""The checks before a membership change is proposed, for every cluster of one to five members: CL-24, CL-25,
CL-31, CL-32, CL-42, CL-43.

A member has one of twelve states: voter or learner, started or not, and connected for long, only just, or not at all.
The tests try all clusters of up to five such members, as seen by each of them, and compare the checks with a simple
version of the rules that only counts.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import cache
from itertools import combinations_with_replacement, product
from typing import Any, NamedTuple, cast

import pytest

from raftkv.state.membership.checks import Links, can_replace, check_add, check_promote, check_remove
from raftkv.state.membership.errors import LearnerNotReady, MemberNotFound, NotEnoughStarted, UnhealthyCluster
from raftkv.state.membership.members import Member, Members

Rejection = type[Exception] | None

LONG, NOW, NEVER = "long", "now", "never"
STRANGER = 99


class MemberState(NamedTuple):
    voter: bool
    started: bool
    link: str


STATES = [MemberState(*each) for each in product((True, False), (True, False), (LONG, NOW, NEVER))]


class ClusterView(NamedTuple):
    """A cluster of ids 1, 2, ..., seen by the member `own_id`."""

    states: dict[int, MemberState]
    own_id: int
    members: Members
    links: Links

    @property
    def voters(self) -> dict[int, MemberState]:
        return {each: state for each, state in self.states.items() if state.voter}

    def long_connected_voters(self) -> int:
        """Includes the checking member if it is a voter."""
        return len([each for each, state in self.voters.items() if each == self.own_id or state.link == LONG])


class NoDisk:
    """Ignores what Members writes."""

    def put(self, *_: Any, **__: Any) -> None: ...


def members_of(states: dict[int, MemberState]) -> Members:
    members = Members(cast("Any", type("Tables", (), {"members": NoDisk()})))
    for each, state in states.items():
        name = f"m{each}" if state.started else ""
        members.add(cast("Any", None), Member(each, (f"http://m{each}:2380",), name, is_learner=not state.voter))
    return members


def views() -> Iterator[ClusterView]:
    for size in range(1, 6):
        for combination in combinations_with_replacement(STATES, size):
            states = dict(enumerate(combination, 1))
            if not any(state.voter for state in combination):
                continue  # there is no cluster without a voter
            members = members_of(states)
            for own_id in states:
                links = Links(
                    own_id,
                    frozenset(each for each, state in states.items() if state.link != NEVER and each != own_id),
                    frozenset(each for each, state in states.items() if state.link == LONG and each != own_id),
                )
                yield ClusterView(states, own_id, members, links)


@cache
def all_views() -> list[ClusterView]:
    return list(views())


def quorum(count: int) -> int:
    """The smallest majority."""
    return min(majority for majority in range(count + 2) if 2 * majority > count)


def rejection(check: Callable[..., None], *arguments: Any, **options: Any) -> Rejection:
    try:
        check(*arguments, **options)
    except Exception as reason:
        return type(reason)
    return None


# --- the rules, restated ----------------------------------------------------------------------------------------------


def rule_add(view: ClusterView, learner: bool, strict: bool) -> Rejection:
    voters = view.voters.values()
    started = [state for state in voters if state.started]
    if strict:
        # CL-24: "started voters must be >= quorum of the new size. Exception: a single-member cluster with that member
        # started." CL-25: not required for a learner.
        single_and_started = len(voters) == 1 and len(started) == 1
        if not learner and not single_and_started and len(started) < quorum(len(voters) + 1):
            return NotEnoughStarted
        # CL-24: "connected for >= 5 s to a quorum of the new voter set. Single-member cluster exempt." CL-25: also
        # required for a learner.
        if len(voters) != 1 and view.long_connected_voters() < quorum(len(voters) + 1):
            return UnhealthyCluster
    return None


def rule_remove(view: ClusterView, target: int, strict: bool) -> Rejection:
    if not strict or (target in view.states and target not in view.voters):
        return None  # CL-31: "Removing a learner [...] is fine."
    # CL-31: "remaining started voters must be >= quorum of the remaining voters".
    remaining = [state for each, state in view.voters.items() if each != target]
    if len([state for state in remaining if state.started]) < quorum(len(remaining)):
        return NotEnoughStarted
    # CL-32: "if the target is currently not connected, allow". A member is always connected to itself.
    if target != view.own_id and (target not in view.states or view.states[target].link == NEVER):
        return None
    # CL-32: "connected voters minus one must be >= 1 + (n-1)/2 where n = voters now".
    if view.long_connected_voters() - 1 < 1 + int((len(view.voters) - 1) / 2):
        return UnhealthyCluster
    return None


def rule_promote(view: ClusterView, target: int, match: int | None, leader_match: int, strict: bool) -> Rejection:
    if target not in view.states:
        return MemberNotFound  # CL-41
    # CL-42: "its match index < 90 % of the leader's match index, or no progress known".
    if match is None or match / leader_match < 0.9:
        return LearnerNotReady
    # CL-43: "started voters + 1 must be >= quorum of the new voter count".
    started = [state for state in view.voters.values() if state.started]
    if strict and len(started) + 1 < quorum(len(view.voters) + 1):
        return NotEnoughStarted
    return None


# --- against the code -------------------------------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.parametrize("strict", [True, False])
@pytest.mark.parametrize("learner", [True, False])
def test_additions(learner: bool, strict: bool) -> None:
    """CL-24, CL-25."""
    newcomer = Member(STRANGER, ("http://new:2380",), is_learner=learner)
    seen: set[Rejection] = set()
    for view in all_views():
        found = rejection(check_add, view.members, newcomer, view.links, strict=strict)
        assert found is rule_add(view, learner, strict), view.states
        seen.add(found)
    expected_kinds = {None} | ({UnhealthyCluster} if strict else set())
    assert seen == expected_kinds | ({NotEnoughStarted} if strict and not learner else set())


@pytest.mark.slow
@pytest.mark.parametrize("strict", [True, False])
def test_removals(strict: bool) -> None:
    """CL-31, CL-32. Removes each member, the checking member itself, and an unknown one."""
    seen: set[Rejection] = set()
    for view in all_views():
        for target in (*view.states, STRANGER):
            found = rejection(check_remove, view.members, target, view.links, strict=strict)
            assert found is rule_remove(view, target, strict), (view.states, target)
            seen.add(found)
    assert seen == ({None, NotEnoughStarted, UnhealthyCluster} if strict else {None})


@pytest.mark.slow
@pytest.mark.parametrize("strict", [True, False])
def test_promotions(strict: bool) -> None:
    """CL-41 to CL-43."""
    matches: list[int | None] = [None, 0, 89, 90, 91, 100]
    seen: set[Rejection] = set()
    for view in all_views():
        if view.own_id != 1:
            continue  # connections do not matter here
        for target, match in product((*view.states, STRANGER), matches):
            known = dict.fromkeys(view.states, 100)
            if match is None:
                known.pop(target, None)
            else:
                known[target] = match
            found = rejection(check_promote, view.members, target, known | {7: 100}, 7, strict=strict)
            assert found is rule_promote(view, target, match, 100, strict), (view.states, target, match)
            seen.add(found)
    assert seen == {None, MemberNotFound, LearnerNotReady} | ({NotEnoughStarted} if strict else set())


def test_learner_needs_nine_tenths_of_the_log() -> None:
    """CL-42. Tries all pairs of positions in short logs, and positions around the limit in long ones."""
    members = members_of({1: MemberState(True, True, NOW), 2: MemberState(False, True, NOW)})
    pairs = [(match, leader) for leader in range(1, 200) for match in range(leader + 1)]
    for leader in (10**6, 10**6 + 7, 10**12, 10**12 + 3):
        pairs += [(match, leader) for match in range(leader * 9 // 10 - 3, leader * 9 // 10 + 4)]
    for match, leader in pairs:
        expected = LearnerNotReady if match / leader < 0.9 else None
        assert rejection(check_promote, members, 2, {1: leader, 2: match}, 1, strict=True) is expected, (match, leader)


# --- examples ---------------------------------------------------------------------------------------------------------


HEALTHY = MemberState(True, True, LONG)


def view_of(*states: MemberState) -> ClusterView:
    wanted = dict(enumerate(states, 1))
    return next(each for each in all_views() if each.own_id == 1 and each.states == wanted)


def test_single_member_can_add_others_but_not_be_removed() -> None:
    """CL-24, CL-26, CL-33."""
    view = view_of(HEALTHY)
    newcomer = Member(STRANGER, ("http://new:2380",))
    assert rejection(check_add, view.members, newcomer, view.links, strict=True) is None
    assert rejection(check_remove, view.members, 1, view.links, strict=True) is NotEnoughStarted
    assert rejection(check_remove, view.members, 1, view.links, strict=False) is None


@pytest.mark.parametrize(
    ("voters", "learners", "is_allowed"),
    [
        ((LONG, LONG), (), True),
        ((LONG, NOW), (), False),
        ((LONG, NEVER), (LONG, LONG), False),
        ((LONG, LONG), (NEVER, NEVER), True),
        ((LONG, LONG, LONG, NEVER), (), True),
        ((LONG, LONG, NEVER), (), False),
        ((LONG,), (), True),
    ],
)
def test_voter_is_replaced_only_if_the_remaining_ones_can_add_a_learner(
    voters: tuple[str, ...], learners: tuple[str, ...], is_allowed: bool
) -> None:
    """The parameters are the links to all but the lost voter."""
    others = [MemberState(True, True, link) for link in voters] + [MemberState(False, True, link) for link in learners]
    states = {**dict(enumerate(others, 1)), STRANGER: MemberState(True, True, NEVER)}
    connected = {each for each, state in states.items() if state.link != NEVER}
    steady = {each for each, state in states.items() if state.link == LONG}
    assert can_replace(members_of(states), STRANGER, Links(1, connected, steady)) is is_allowed
