"""The decisions about a resize, for every state of up to five pods."""

import itertools

import pytest

from raftkv.client import Member
from raftkv.errors import StartError, UsageError
from raftkv.tools.statefulset.plan import (
    Blind,
    NotYet,
    Release,
    View,
    blind_change,
    check_complete,
    check_resize,
    check_rolling_update,
    next_to_leave,
)
from raftkv.tools.statefulset.pods import Pods

PODS = Pods("db", "http://db-{ordinal}.db-members:2380")


def view_of(state, strangers=()):
    """One letter for each ordinal: a voter that is Up or Down, a Learner, or - for no member."""
    members = {
        ordinal: Member(100 + ordinal, PODS.name(ordinal), (PODS.peer_url(ordinal),), (), letter == "L")
        for ordinal, letter in enumerate(state)
        if letter != "-"
    }
    return View(PODS, 1, members, strangers, {ordinal for ordinal, letter in enumerate(state) if letter == "U"})


def has_quorum(state):
    return state.count("U") > state.count("D")


def with_letter(state, ordinal, letter):
    return state[:ordinal] + letter + state[ordinal + 1 :]


STATES = [state for state in map("".join, itertools.product("UDL-", repeat=5)) if has_quorum(state)]


@pytest.mark.parametrize("size", range(1, 6))
def test_members_leave_without_losing_the_quorum_whenever_the_others_have_one(size):
    for first in STATES:
        state = first
        try:
            while (ordinal := next_to_leave(view_of(state), size)) is not None:
                assert ordinal >= size, first
                state = with_letter(state, ordinal, "-")
                assert has_quorum(state), first
        except NotYet:
            assert not has_quorum(first[:size]), first
            assert state.replace("L", "-") == first.replace("L", "-"), "a voter has left in vain"
            with pytest.raises(NotYet):
                check_resize(view_of(first), size)
        else:
            assert state == first[:size].ljust(5, "-")


@pytest.mark.parametrize(
    ("state", "size", "ordinal"),
    [
        ("ULL", 3, None),
        ("UUUUU", 3, 4),
        ("UUUDU", 3, 3),
        ("UUULU", 3, 3),
        ("UDUUU", 3, 4),  # its pod stops anyway
        ("DUULL", 1, 4),
    ],
)
def test_next_to_leave(state, size, ordinal):
    assert next_to_leave(view_of(state), size) == ordinal


@pytest.mark.parametrize(("state", "size"), [("U", 3), ("UL", 3), ("UUUDU", 3), ("DUU", 3), ("DUULL", 3)])
def test_safe_change(state, size):
    check_resize(view_of(state), size)


@pytest.mark.parametrize(
    ("state", "size", "reason"),
    [
        ("UDU", 5, "db-1 cannot be reached"),
        ("DUUUU", 3, "db-0 cannot be reached"),
        ("ULLUU", 3, "db-1 and db-2 must still start"),
    ],
)
def test_unsafe_change_is_delayed(state, size, reason):
    with pytest.raises(NotYet, match=reason):
        check_resize(view_of(state), size)


def test_a_member_that_is_no_pod_blocks_only_a_resize():
    view = view_of("UUU", (Member(0xAB, "other", ("http://10.0.0.9:2380",), (), True),))
    check_resize(view, 3)
    with pytest.raises(StartError, match="raftkv member remove ab"):
        check_resize(view, 5)


def test_complete_only_when_all_vote():
    check_complete(view_of("UDU"), 3)
    with pytest.raises(NotYet, match="db-2 must still start"):
        check_complete(view_of("UUL"), 3)
    with pytest.raises(NotYet, match="db-3 must still leave"):
        check_complete(view_of("UUUD"), 3)


@pytest.mark.parametrize("state", ["U", "UU", "UUU", "UUD", "UUL", "DUUUU", "UUUDD", "UDUUD"])
def test_safe_rolling_update(state):
    check_rolling_update(view_of(state), len(state))


@pytest.mark.parametrize("state", ["DUU", "UDU", "LUU", "DDUUU", "UDUDU"])
def test_rolling_update_that_would_lose_the_quorum(state):
    with pytest.raises(NotYet, match="would lose the quorum"):
        check_rolling_update(view_of(state), len(state))


@pytest.mark.parametrize("url", ["", "http://db-0:2380", "db-{ordinal}"])
def test_unusable_peer_url(url):
    with pytest.raises(UsageError, match="RAFTKV_PEER_URL"):
        Pods.from_environment({"RAFTKV_STATEFULSET": "db", "RAFTKV_PEER_URL": url})


DOWN = Release(3, 0, 0, 0, "old", "", 3, "http", "", has_served=True)


@pytest.mark.parametrize(
    ("release", "size", "template", "source", "change"),
    [
        ({}, 3, "old", "", Blind.HARMLESS),
        ({"ready_replicas": 1}, 3, "old", "", Blind.HARMLESS),
        ({}, 3, "old", "snapshot", Blind.HARMLESS),  # a restore never overwrites data
        ({}, 5, "old", "", Blind.HARMLESS),  # it may undo a shrink
        ({"ready_replicas": 1}, 5, "old", "", Blind.REJECTED),  # the new pods could not join either
        ({}, 3, "new", "", Blind.RESTARTS_ALL),
        ({"has_served": False}, 5, "old", "", Blind.RESTARTS_ALL),
        ({"has_served": False}, 3, "old", "snapshot", Blind.RESTARTS_ALL),
        ({"has_served": False}, 1, "old", "", Blind.RESTARTS_ALL),
        ({"ready_replicas": 1}, 3, "new", "", Blind.REJECTED),
        ({}, 1, "old", "", Blind.REJECTED),
        ({"replicas": 0}, 1, "new", "", Blind.REJECTED),  # the pods of a StatefulSet that was deleted are members
    ],
    ids=str,
)
def test_a_change_while_the_members_cannot_be_asked(release, size, template, source, change):
    assert blind_change(DOWN._replace(**release), size, template, source) is change
