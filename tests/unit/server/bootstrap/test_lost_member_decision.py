"""How a member without data starts: each decision by example, and the two safety rules for all facts."""

from itertools import product

import pytest

from raftkv.server.bootstrap.lost_member_decision import Decision, Facts, Place, decide

FIRST_START = Facts(
    Place.NO_CLUSTER,
    is_new=True,
    may_replace=True,
    has_heard_callers=True,
    have_all_responded=True,
    has_leader=False,
    is_same_founding=False,
)
LATE_FOUNDER = FIRST_START._replace(place=Place.UNUSED, is_same_founding=True)
ALL_FACTS = [Facts(place, *flags) for place in Place for flags in product((False, True), repeat=6)]


@pytest.mark.parametrize(
    ("facts", "decision"),
    [
        (FIRST_START, Decision.BOOTSTRAP),
        (FIRST_START._replace(has_heard_callers=False), Decision.ASK_AGAIN),
        (FIRST_START._replace(have_all_responded=False), Decision.WAIT_FOR_ALL),
        (FIRST_START._replace(is_new=False), Decision.WAIT_FOR_ANY),
        (LATE_FOUNDER, Decision.BOOTSTRAP),
        (LATE_FOUNDER._replace(have_all_responded=False), Decision.WAIT_FOR_ALL),
        (LATE_FOUNDER._replace(have_all_responded=False, has_leader=True), Decision.BOOTSTRAP),
        (LATE_FOUNDER._replace(is_same_founding=False), Decision.JOIN),
        (LATE_FOUNDER._replace(is_new=False), Decision.JOIN),
        (FIRST_START._replace(place=Place.USED), Decision.WAIT_FOR_LEADER),
        (FIRST_START._replace(place=Place.USED, has_leader=True), Decision.REPLACE),
        (FIRST_START._replace(place=Place.VACATED), Decision.WAIT_FOR_LEADER),
        (FIRST_START._replace(place=Place.VACATED, has_leader=True), Decision.REPLACE),
        (FIRST_START._replace(place=Place.NOBODY, has_leader=True), Decision.WAIT_FOR_OPERATOR),
        (FIRST_START._replace(place=Place.OTHER_MEMBER, has_leader=True), Decision.WAIT_FOR_OPERATOR),
        (FIRST_START._replace(may_replace=False, has_heard_callers=False), Decision.ASK_AGAIN),
        (FIRST_START._replace(may_replace=False, place=Place.USED), Decision.EXIT),
        (FIRST_START._replace(may_replace=False, place=Place.NOBODY), Decision.WAIT_FOR_OPERATOR),
        (FIRST_START._replace(may_replace=False, place=Place.NOBODY, has_leader=True), Decision.EXIT),
    ],
)
def test_decisions(facts: Facts, decision: Decision) -> None:
    assert decide(facts) is decision


def test_a_member_starts_only_under_an_id_that_is_known_to_be_unused() -> None:
    for facts in ALL_FACTS:
        if decide(facts) in (Decision.BOOTSTRAP, Decision.JOIN):
            assert facts.place in (Place.NO_CLUSTER, Place.UNUSED)
            assert facts.have_all_responded or (facts.has_leader and facts.place is Place.UNUSED)


def test_no_cluster_is_founded_beside_other_data() -> None:
    for facts in ALL_FACTS:
        if decide(facts) is Decision.BOOTSTRAP:
            assert facts.is_new
            assert facts.has_heard_callers if facts.place is Place.NO_CLUSTER else facts.is_same_founding


def test_the_membership_is_changed_only_if_the_settings_allow_it() -> None:
    assert all(facts.may_replace for facts in ALL_FACTS if decide(facts) is Decision.REPLACE)
