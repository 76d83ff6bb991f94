"""The decisions of `raftkv statefulset resize`, for every state of up to five pods."""

import itertools

import pytest

from raftkv.client import Member
from raftkv.errors import StartError, UsageError
from raftkv.tools.statefulset.plan import (
    Add,
    Blind,
    NotYet,
    Release,
    Remove,
    View,
    blind_change,
    check_complete,
    check_rolling_update,
    next_change,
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
def test_no_change_loses_the_quorum(size):
    """Also if the pods that leave stop right after the last change, and whenever learners are promoted."""
    for state in STATES:
        try:
            change = next_change(view_of(state), size)
        except NotYet:
            assert set(state[:size]) & {"D", "L"}, f"{state} is rejected, although all that stay are up"
            continue
        if change is None:
            assert ("-" in state[:size], set(state[size:]) <= {"-"}) == (False, True), state
        else:
            assert (change.ordinal < size) == isinstance(change, Add), state
            assert has_quorum(with_letter(state, change.ordinal, "L" if isinstance(change, Add) else "-")), state


@pytest.mark.parametrize(
    ("state", "size", "change"),
    [
        ("U", 3, Add(1)),
        ("UL", 3, Add(2)),
        ("ULL", 3, None),
        ("UUUUU", 3, Remove(4, 104)),
        ("UUUDU", 3, Remove(3, 103)),
        ("UUULU", 3, Remove(3, 103)),
        ("DUULL", 3, Remove(4, 104)),  # a growth that has failed can always be rolled back
        ("DUU", 3, None),  # a member that is down blocks no other change of the release
    ],
)
def test_next_change(state, size, change):
    assert next_change(view_of(state), size) == change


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
        next_change(view_of(state), size)


def test_a_member_that_is_no_pod_blocks_only_a_resize():
    view = view_of("UUU", (Member(0xAB, "other", ("http://10.0.0.9:2380",), (), True),))
    assert next_change(view, 3) is None
    with pytest.raises(StartError, match="raftkv member remove ab"):
        next_change(view, 5)


def test_complete_only_when_all_vote():
    check_complete(view_of("UDU"), 3)
    with pytest.raises(NotYet, match="db-2 must still start"):
        check_complete(view_of("UUL"), 3)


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


DOWN = Release(3, 0, 0, "old", "", 3, "http", "", has_served=True)


@pytest.mark.parametrize(
    ("release", "size", "template", "source", "change"),
    [
        ({}, 3, "old", "", Blind.HARMLESS),
        ({"ready_replicas": 1}, 3, "old", "", Blind.HARMLESS),
        ({}, 3, "old", "snapshot", Blind.HARMLESS),  # a restore never overwrites data
        ({"replicas": 1}, 3, "old", "", Blind.HARMLESS),  # it undoes `kubectl scale`
        ({}, 3, "new", "", Blind.RESTARTS_ALL),
        ({}, 5, "old", "", Blind.RESTARTS_ALL),
        ({"has_served": False}, 3, "old", "snapshot", Blind.RESTARTS_ALL),
        ({"has_served": False}, 1, "old", "", Blind.RESTARTS_ALL),
        ({"ready_replicas": 1}, 3, "new", "", Blind.REJECTED),
        ({}, 1, "old", "", Blind.REJECTED),
        ({"replicas": 5}, 3, "old", "", Blind.REJECTED),  # the pods that `kubectl scale` has added may be members
        ({"replicas": 5}, 3, "new", "", Blind.REJECTED),
        ({"replicas": 0}, 1, "new", "", Blind.REJECTED),  # so may those of a StatefulSet that was deleted
    ],
    ids=str,
)
def test_a_change_while_the_members_cannot_be_asked(release, size, template, source, change):
    assert blind_change(DOWN._replace(**release), size, template, source) is change
