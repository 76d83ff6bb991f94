"""Membership changes through the log: the list of members and Raft's configuration change together, or not at all
(CL-53)."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from raftkv.pb import peer_pb2, rpc_pb2
from raftkv.raft.confchange import apply_change, check, decode_conf_change
from raftkv.raft.types import ConfChange, ConfChangeType, ConfState, Entry, EntryType
from raftkv.state.apply.alarms import CORRUPT, NOSPACE
from raftkv.state.apply.errors import MalformedEntry
from raftkv.state.apply.member_change import decode_member_change, encode_member_change
from raftkv.state.apply.results import Applied, Response
from raftkv.state.membership.errors import (
    ImpossibleChange,
    MemberExists,
    MemberNotFound,
    MemberNotLearner,
    MemberRemoved,
    MembershipError,
    PeerURLExists,
    TooManyLearners,
)
from raftkv.state.membership.members import Member
from raftkv.storage.backend.errors import BackendError
from raftkv.storage.backend.schema import Meta
from tests.support.examples import examples
from tests.unit.state.apply.support import (
    MEMBER_ID,
    TERM,
    Change,
    Machine,
    change_entry,
    conf_entry,
    entry,
    outcome,
    publish,
    put,
    raise_alarm,
)

SELF_URL = "http://127.0.0.1:2380"
EIGHT = "http://eight:2380"
NINE = "http://nine:2380"


def listed(*members: Member) -> list[rpc_pb2.Member]:
    return [each.to_message() for each in members]


def body(applied: Applied) -> bytes:
    """The response body of the only result."""
    (result,) = applied.results
    assert not isinstance(result, Exception), repr(result)
    revision, raw = result
    assert revision == 0
    return raw


def confirm(machine: Machine, conf_state: ConfState, *members: Member) -> None:
    """Check the state in memory, on disk, and after a restart (RF-65)."""
    for _ in range(2):
        assert machine.applier.conf_state == machine.stored_conf_state() == conf_state
        assert list(machine.members) == list(members)
        machine.backend.commit()
        machine.die()


# --- the four operations ----------------------------------------------------------------------------------------------


SEVEN = Member(MEMBER_ID, (SELF_URL,))


def test_voter_is_added(machine: Machine) -> None:
    """CL-07: the response has the new member, and all members after the change. URLs are sorted (CL-03)."""
    applied = machine.change(Change.ADD, 8, NINE, EIGHT)
    eight = Member(8, (EIGHT, NINE))
    assert rpc_pb2.MemberAddResponse.FromString(body(applied)) == rpc_pb2.MemberAddResponse(
        member=eight.to_message(), members=listed(SEVEN, eight)
    )
    confirm(machine, ConfState(voters=(7, 8)), SEVEN, eight)


def test_learner_is_added_and_promoted(machine: Machine) -> None:
    """CL-22, RF-63. It keeps its name and URLs."""
    applied = machine.change(Change.ADD_LEARNER, 6, NINE)
    learner = Member(6, (NINE,), is_learner=True)
    assert rpc_pb2.MemberAddResponse.FromString(body(applied)) == rpc_pb2.MemberAddResponse(
        member=learner.to_message(), members=listed(learner, SEVEN)
    )
    confirm(machine, ConfState(voters=(7,), learners=(6,)), learner, SEVEN)

    machine.apply(publish(6, "six", "http://six:2379", data_id=66))
    promoted = Member(6, (NINE,), "six", ("http://six:2379",), data_id=66)
    applied = machine.change(Change.PROMOTE, 6)
    assert rpc_pb2.MemberPromoteResponse.FromString(body(applied)).members == listed(promoted, SEVEN)
    confirm(machine, ConfState(voters=(6, 7)), promoted, SEVEN)


@pytest.mark.parametrize("operation", [Change.ADD, Change.ADD_LEARNER])
def test_removed_member_cannot_come_back(machine: Machine, operation: Change.Operation.ValueType) -> None:
    """CL-06, CL-30."""
    machine.change(operation, 8, EIGHT)
    applied = machine.change(Change.REMOVE, 8)
    assert rpc_pb2.MemberRemoveResponse.FromString(body(applied)).members == listed(SEVEN)
    confirm(machine, ConfState(voters=(7,)), SEVEN)
    assert machine.members.removed == [8]
    results = [
        machine.change(Change.REMOVE, 8).results,
        machine.change(Change.ADD, 8, EIGHT).results,
        machine.change(Change.ADD, 9, EIGHT).results,
    ]
    assert [outcome(result) for (result,) in results[:2]] == [MemberNotFound, MemberRemoved]
    assert outcome(results[2][0])[0] == 0


def test_applied_has_the_proposer_and_the_change_for_raft(machine: Machine) -> None:
    """RF-54, RF-61: in the order of the log, between ordinary entries."""
    entries = [
        entry(1, [put(b"a")]),
        change_entry(2, Change.ADD, 8, EIGHT),
        Entry(TERM, 3),
        change_entry(4, Change.ADD, 8, EIGHT),
        entry(5, [put(b"b")]),
    ]
    applied, events, _ = machine.applier.apply(entries)
    assert [(each.proposer, each.number, len(each.results)) for each in applied] == [
        (MEMBER_ID, 1, 1),
        (MEMBER_ID, 2, 1),
        (0, 0, 0),
        (MEMBER_ID, 4, 1),
        (MEMBER_ID, 5, 1),
    ]
    assert [each.change is not None for each in applied] == [False, True, False, False, False]
    assert applied[1].change == decode_conf_change(entries[1].data)
    assert [revision for revision, _ in events] == [2, 3]
    assert (machine.applier.index, machine.applier.term) == (5, TERM)


def test_alarms_do_not_block_member_changes(machine: Machine) -> None:
    """CL-54."""
    machine.apply(raise_alarm(NOSPACE), raise_alarm(CORRUPT))
    for operation, member_id, *urls in (
        (Change.ADD_LEARNER, 8, EIGHT),
        (Change.PROMOTE, 8),
        (Change.REMOVE, 8),
        (Change.ADD, 9, NINE),
    ):
        applied = machine.change(operation, member_id, *map(str, urls))
        body(applied)
        assert applied.change is not None
    assert machine.applier.conf_state == ConfState(voters=(7, 9))


# --- rejections -------------------------------------------------------------------------------------------------------


REJECTIONS: dict[str, tuple[Callable[[Machine], Applied], type[MembershipError]]] = {
    "add a removed one": (lambda machine: machine.change(Change.ADD, 5, NINE), MemberRemoved),
    "add a known one": (lambda machine: machine.change(Change.ADD, 8, NINE), MemberExists),
    "add a learner as a voter": (lambda machine: machine.change(Change.ADD, 6, NINE), MemberExists),
    "add a voter as a learner": (lambda machine: machine.change(Change.ADD_LEARNER, 8, NINE), MemberExists),
    "add at a known URL": (lambda machine: machine.change(Change.ADD_LEARNER, 9, NINE, EIGHT), PeerURLExists),
    "remove an unknown one": (lambda machine: machine.change(Change.REMOVE, 9), MemberNotFound),
    "remove member 0": (lambda machine: machine.change(Change.REMOVE, 0), MemberNotFound),
    "remove twice": (lambda machine: machine.change(Change.REMOVE, 5), MemberNotFound),
    "promote an unknown one": (lambda machine: machine.change(Change.PROMOTE, 9), MemberNotFound),
    "promote a voter": (lambda machine: machine.change(Change.PROMOTE, 8), MemberNotLearner),
}
"""With voters 7 and 8, learner 6, and 5 removed."""


@pytest.mark.parametrize(("request_", "rejection"), REJECTIONS.values(), ids=REJECTIONS.keys())
def test_rejected_change_changes_nothing(
    machine: Machine, request_: Callable[[Machine], Applied], rejection: type[MembershipError]
) -> None:
    """RF-62, RF-52: neither the members nor the configuration. Raft is not notified."""
    machine.change(Change.ADD, 8, EIGHT)
    machine.change(Change.ADD_LEARNER, 6, "http://six:2380")
    machine.change(Change.ADD, 5, "http://five:2380")
    machine.change(Change.REMOVE, 5)
    machine.apply(put(b"a"))
    before, members, conf_state = machine.content(), list(machine.members), machine.applier.conf_state
    assert conf_state == ConfState(voters=(7, 8), learners=(6,))

    applied = request_(machine)

    assert [type(each) for each in applied.results] == [rejection]
    assert applied.change is None
    assert list(machine.members) == members
    assert machine.applier.conf_state == conf_state
    assert machine.store.current_revision == 2
    after = machine.content()
    assert {name for name in after if after[name] != before[name]} == {"meta"}
    assert [key for key, value in after["meta"] if (key, value) not in before["meta"]] == [
        Meta.CONSISTENT_INDEX,
        Meta.LINEAGE_SEAL,
        Meta.STATE_HASH,
    ]
    assert outcome(machine.change(Change.PROMOTE, 6).results[0])[0] == 0, "the next change succeeds"


def test_last_voter_cannot_be_removed(machine: Machine) -> None:
    """CL-33: the error says why. A learner does not make it possible."""
    machine.change(Change.ADD_LEARNER, 8, EIGHT)
    applied = machine.change(Change.REMOVE, MEMBER_ID)
    assert str(applied.results[0]) == "the change would remove every voter"
    assert isinstance(applied.results[0], ImpossibleChange)
    confirm(machine, ConfState(voters=(7,), learners=(8,)), SEVEN, Member(8, (EIGHT,), is_learner=True))


# --- fatal errors -----------------------------------------------------------------------------------------------------


def context(operation: int, member_id: int, *urls: str) -> bytes:
    member = peer_pb2.MemberRecord(ID=member_id, peerURLs=urls)
    return Change(operation=operation, member=member).SerializeToString()


VOTER, LEARNER, GONE = ConfChangeType.ADD_VOTER, ConfChangeType.ADD_LEARNER, ConfChangeType.REMOVE

MALFORMED = {
    "another type": ConfChange(LEARNER, 8, context=context(Change.ADD, 8, EIGHT)),
    "another member": ConfChange(VOTER, 9, context=context(Change.ADD, 8, EIGHT)),
    "promotion by removal": ConfChange(GONE, 8, context=context(Change.PROMOTE, 8)),
    "no operation": ConfChange(VOTER, 8, context=context(Change.NONE, 8, EIGHT)),
    "operation of a newer version": ConfChange(VOTER, 8, context=context(5, 8, EIGHT)),
    "no context": ConfChange(VOTER, 8),
    "member 0 added": ConfChange(VOTER, 0, context=context(Change.ADD, 0, EIGHT)),
    "context of other bytes": ConfChange(VOTER, 8, context=b"\xff\xff"),
}


@pytest.mark.parametrize("change", MALFORMED.values(), ids=MALFORMED.keys())
def test_change_that_contradicts_itself_stops_the_member(machine: Machine, change: ConfChange) -> None:
    """RF-53: Raft and the list of members must get the same change."""
    before = machine.content()
    with pytest.raises(MalformedEntry):
        machine.applier.apply([entry(1, [put(b"a")]), conf_entry(2, change)])
    with pytest.raises(BackendError, match="restart this member"):
        machine.backend.commit()
    machine.die()
    assert machine.content() == before


def test_unreadable_change_stops_the_member(machine: Machine) -> None:
    with pytest.raises(MalformedEntry, match="a membership change of 3 bytes cannot be read"):
        machine.applier.apply([Entry(TERM, 1, EntryType.CONF_CHANGE, b"\x09\x00\x00")])


# --- decoding ---------------------------------------------------------------------------------------------------------


@given(st.binary(max_size=60))
def test_random_bytes_are_a_change_or_rejected(data: bytes) -> None:
    try:
        change, request = decode_member_change(data)
    except MalformedEntry:
        return
    assert change.node_id == request.member.ID


# --- any sequence -----------------------------------------------------------------------------------------------------

STEPS = st.one_of(
    st.tuples(st.sampled_from([Change.ADD, Change.ADD_LEARNER]), st.integers(5, 9), st.integers(5, 9)),
    st.tuples(st.sampled_from([Change.REMOVE, Change.PROMOTE]), st.integers(5, 9)),
)


@settings(max_examples=examples(60))
@given(steps=st.lists(STEPS, max_size=14))
def test_members_and_configuration_always_match(shared_machine: Machine, steps: list[tuple[Any, ...]]) -> None:
    """CL-53. Raft gets the same configuration from the changes that took effect."""
    machine = shared_machine
    machine.reset()
    conf_of_core = machine.applier.conf_state
    for step in steps:
        urls = [f"http://{step[2]}:2380"] if len(step) == 3 else []
        next_entry = change_entry(machine.applier.index + 1, step[0], step[1], *urls)
        [applied] = machine.applier.apply([next_entry]).applied

        if applied.change is not None:
            conf_of_core = apply_change(conf_of_core, applied.change)
        conf = machine.applier.conf_state
        check(conf)
        assert conf == conf_of_core == machine.stored_conf_state()
        assert isinstance(applied.results[0], Exception) == (applied.change is None)
        assert {each.id for each in machine.members if not each.is_learner} == set(conf.voters)
        assert {each.id for each in machine.members if each.is_learner} == set(conf.learners)
        assert not {each.id for each in machine.members} & set(machine.members.removed)


def test_limit_of_learners_comes_with_the_entry(machine: Machine) -> None:
    """CL-22, RF-52: two members may propose the last allowed learner concurrently. The entry decides, not the local
    settings."""
    first = encode_member_change(MEMBER_ID, 1, peer_pb2.MemberChange.ADD_LEARNER, 8, [EIGHT], max_learners=1)
    second = encode_member_change(MEMBER_ID, 2, peer_pb2.MemberChange.ADD_LEARNER, 9, [NINE], max_learners=1)
    index = machine.applier.index
    applied = machine.applier.apply([conf_entry(index + 1, first), conf_entry(index + 2, second)]).applied
    assert type(applied[0].results[0]) is Response
    assert isinstance(applied[1].results[0], TooManyLearners)
    assert applied[1].change is None
    assert machine.applier.conf_state.learners == (8,)


@pytest.mark.parametrize(
    ("operation", "member_id", "url", "expected"),
    [
        (peer_pb2.MemberChange.ADD_LEARNER, 8, NINE, MemberExists),
        (peer_pb2.MemberChange.ADD_LEARNER, 9, EIGHT, PeerURLExists),
        (peer_pb2.MemberChange.ADD, 9, NINE, Response),
    ],
)
def test_limit_of_learners_is_checked_last_and_spares_voters(machine: Machine, operation, member_id, url, expected):
    """CL-21 before CL-22."""
    first = encode_member_change(MEMBER_ID, 1, peer_pb2.MemberChange.ADD_LEARNER, 8, [EIGHT], max_learners=1)
    second = encode_member_change(MEMBER_ID, 2, operation, member_id, [url], max_learners=1)
    index = machine.applier.index
    applied = machine.applier.apply([conf_entry(index + 1, first), conf_entry(index + 2, second)]).applied
    assert type(applied[1].results[0]) is expected
