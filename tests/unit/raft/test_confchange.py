"""Membership changes: the configuration that follows from each change, and the changes that are rejected."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftkv.raft.confchange import apply_change, check, decode_conf_change, encode_conf_change
from raftkv.raft.errors import BadConfChange
from raftkv.raft.types import ConfChange, ConfChangeType, ConfState

ADD, REMOVE, LEARN = ConfChangeType.ADD_VOTER, ConfChangeType.REMOVE, ConfChangeType.ADD_LEARNER
CHANGES = st.builds(ConfChange, st.sampled_from(ConfChangeType), st.integers(0, 6), st.binary(max_size=20))


def test_members_are_added_and_removed() -> None:
    conf = ConfState(voters=(1, 2))
    assert apply_change(conf, ConfChange(ADD, 3)) == ConfState(voters=(1, 2, 3))
    assert apply_change(conf, ConfChange(REMOVE, 2)) == ConfState(voters=(1,))
    assert apply_change(conf, ConfChange(LEARN, 3)) == ConfState(voters=(1, 2), learners=(3,))


def test_promotion_and_demotion_in_one_step() -> None:
    conf = ConfState(voters=(1, 2), learners=(3,))
    assert apply_change(conf, ConfChange(ADD, 3)) == ConfState(voters=(1, 2, 3))
    assert apply_change(conf, ConfChange(LEARN, 2)) == ConfState(voters=(1,), learners=(2, 3))


@pytest.mark.parametrize("kind", [REMOVE, LEARN])
def test_last_voter_stays(kind: ConfChangeType) -> None:
    with pytest.raises(BadConfChange):
        apply_change(ConfState(voters=(1,)), ConfChange(kind, 1))


@pytest.mark.parametrize("kind", ConfChangeType)
def test_change_of_member_0_changes_nothing(kind: ConfChangeType) -> None:
    """RF-62: a rejected change is recorded like this."""
    conf = ConfState(voters=(1, 2), learners=(3,))
    assert apply_change(conf, ConfChange(kind, 0)) == conf


@given(st.lists(CHANGES, max_size=12))
def test_every_reachable_configuration_is_valid(sequence: list[ConfChange]) -> None:
    conf = ConfState(voters=(1, 2, 3))
    for change in sequence:
        try:
            after = apply_change(conf, change)
        except BadConfChange:
            continue
        check(after)
        assert after.voters
        # Thesis §4.1: every majority of the old configuration shares a member with every majority of the new one.
        assert len(set(conf.voters) ^ set(after.voters)) <= 1
        conf = after


@pytest.mark.parametrize(
    "conf",
    [
        ConfState(voters=(2, 1)),
        ConfState(voters=(0, 1)),
        ConfState(voters=(1,), learners=(1,)),
    ],
)
def test_impossible_configurations_are_rejected(conf: ConfState) -> None:
    with pytest.raises(BadConfChange):
        check(conf)


@given(CHANGES)
def test_round_trip_of_a_change(change: ConfChange) -> None:
    assert decode_conf_change(encode_conf_change(change)) == change


@given(st.binary(max_size=60))
def test_random_bytes_are_a_change_or_rejected(data: bytes) -> None:
    try:
        change = decode_conf_change(data)
    except BadConfChange:
        return
    assert decode_conf_change(encode_conf_change(change)) == change


def test_bytes_of_a_change_are_those_of_every_release() -> None:
    assert encode_conf_change(ConfChange(LEARN, 7, b"ab")).hex() == "01000001" + "02" + "0000000000000007" + "6162"


@pytest.mark.parametrize("head", ["02000001", "01010001", "01000002"])
def test_other_formats_are_rejected(head: str) -> None:
    with pytest.raises(BadConfChange, match="unknown format"):
        decode_conf_change(bytes.fromhex(head) + bytes(18))
