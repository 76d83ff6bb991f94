"""What the server needs from RawNode besides Readys: sizes, whether a membership change is possible, and the commit
index on followers."""

from __future__ import annotations

import random
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftkv.raft.confchange import encode_conf_change
from raftkv.raft.config import Config
from raftkv.raft.errors import BadConfig, WalCorrupt
from raftkv.raft.rawnode import RawNode
from raftkv.raft.storage import MemoryStorage
from raftkv.raft.types import (
    ConfChange,
    ConfChangeType,
    ConfState,
    Entry,
    EntryType,
    HardState,
    Message,
    MessageType,
    Ready,
    Snapshot,
)

ME, ONE, TWO = 1, 2, 3


class Member:
    """One of three members. Its disk saves immediately."""

    def __init__(self, *, applies: bool = True) -> None:
        self.storage = MemoryStorage(HardState(), ConfState(voters=(ME, ONE, TWO)))
        self.node = RawNode(Config(id=ME, election_ticks=10, heartbeat_ticks=1), self.storage, random.Random(1))
        self.applies = applies
        self.sent: list[Message] = []

    def run(self) -> None:
        while self.node.has_ready():
            ready = self.node.ready()
            self.sent += ready.messages
            self._save(ready)
            self.sent += ready.messages_after_sync
            if ready.committed_entries and self.applies:
                self.node.advance_apply(ready.committed_entries[-1].index)

    def _save(self, ready: Ready) -> None:
        if ready.hard_state is not None:
            self.storage.set_hard_state(ready.hard_state)
        if ready.snapshot is not None:
            self.storage.apply_snapshot(ready.snapshot)
        self.storage.append(ready.entries)
        self.node.advance_append(ready)

    def receive(self, kind: MessageType, sender: int = ONE, **fields: object) -> None:
        self.node.step(Message(kind, ME, sender=sender, **fields))
        self.run()

    def lead(self) -> None:
        """Leads in term 1. Another member has acknowledged its first entry."""
        self.node.campaign()
        self.run()
        self.receive(MessageType.PRE_VOTE_RESP, term=1)
        self.receive(MessageType.VOTE_RESP, term=1)
        self.acknowledge(1)
        assert self.node.is_leader
        self.sent.clear()

    def acknowledge(self, index: int) -> None:
        self.receive(MessageType.APP_RESP, term=1, index=index)

    def may_change(self) -> bool:
        return self.node.can_change_conf

    def appends(self) -> list[tuple[int, int]]:
        """(receiver, commit index) of the appends that were sent."""
        return [(message.to, message.commit) for message in self.sent if message.type is MessageType.APP]


# --- how much is kept -------------------------------------------------------------------------------------------------

STEPS = st.one_of(
    st.tuples(st.just("append"), st.lists(st.integers(0, 50), min_size=1, max_size=5)),
    st.tuples(st.just("overwrite"), st.lists(st.integers(0, 50), min_size=1, max_size=5)),
    st.tuples(st.just("compact"), st.integers(0, 10)),
    st.tuples(st.just("snapshot"), st.integers(0, 10)),
)


@given(st.lists(STEPS, max_size=30))
def test_size_of_the_log_is_the_sum_of_its_entries(steps: list[tuple[str, object]]) -> None:
    """RF-43: the server uses it to decide when to compact, so it must stay exact, whatever overwrites or removes
    entries."""
    log, term = MemoryStorage(), 1
    for what, how in steps:
        term += 1
        first, last = log.first_index(), log.last_index()
        if isinstance(how, list):
            begin = last + 1 if what == "append" else max(first, last - 2)
            log.append([Entry(term, begin + at, data=bytes(size)) for at, size in enumerate(how)])
        elif what == "compact":
            assert isinstance(how, int)
            log.compact(min(last, first - 1 + how))
        else:
            assert isinstance(how, int)
            log.apply_snapshot(Snapshot(last + how, term, ConfState()))
        kept = log.entries(log.first_index(), log.last_index() + 1, 1 << 30)
        assert log.size_bytes == sum(entry.size_bytes() for entry in kept)


# --- whether a change may be made -------------------------------------------------------------------------------------


def test_change_is_possible_once_the_last_one_is_applied() -> None:
    """RF-60. A new leader first applies everything in its log, since there may be a change in it (thesis §4.1)."""
    member = Member(applies=False)
    member.lead()
    assert member.may_change(), "its log was empty before its first entry"
    member.node.propose_conf_change(ConfChange(ConfChangeType.ADD_LEARNER, 9))
    member.run()
    assert not member.may_change()
    member.acknowledge(2)
    assert member.node.committed == 2
    assert not member.may_change(), "committed is not applied"
    member.node.apply_conf_change(ConfChange(ConfChangeType.ADD_LEARNER, 9))
    member.node.advance_apply(2)
    assert member.may_change()


# --- the commit index -------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("proposes", [False, True])
def test_new_commit_index_is_sent_once_and_immediately(proposes):
    """With new entries in the same Ready, their append carries it."""
    member = Member()
    member.lead()
    member.node.propose([b"x"])
    member.run()
    member.sent.clear()
    member.node.step(Message(MessageType.APP_RESP, ME, sender=ONE, term=1, index=2))
    if proposes:
        member.node.propose([b"y"])
    member.run()
    assert member.appends() == [(ONE, 2)]


def test_heartbeats_carry_the_commit_index() -> None:
    member = Member()
    member.lead()
    member.node.propose([b"x"])
    member.run()
    member.acknowledge(2)
    member.sent.clear()
    member.node.tick()
    member.run()
    beats = {message.to: message.commit for message in member.sent if message.type is MessageType.HEARTBEAT}
    assert beats == {ONE: 2, TWO: 0}, "no further than each is known to have"


# --- snapshots --------------------------------------------------------------------------------------------------------


def test_snapshot_is_pending_until_it_is_installed() -> None:
    """RF-45: it tells the server whether the snapshot that it has fetched is needed."""
    member = Member()
    snapshot = Snapshot(40, 3, ConfState(voters=(ME, ONE, TWO)))
    message = Message(MessageType.SNAP, ME, sender=ONE, term=3, snapshot=snapshot)
    member.node.step(message)
    pending = [member.node.pending_snapshot]
    ready = member.node.ready()
    assert ready.snapshot is snapshot
    pending.append(member.node.pending_snapshot)
    member._save(ready)
    pending.append(member.node.pending_snapshot)
    assert pending == [snapshot, snapshot, None]
    assert (member.node.applied, member.node.committed, member.node.last_index) == (40, 40, 40)


def test_a_change_that_is_applied_while_a_snapshot_is_saved_does_not_take_effect_again() -> None:
    """RF-45: the snapshot's configuration is newer. Here the new member has been removed since."""
    member = Member(applies=False)
    add = ConfChange(ConfChangeType.ADD_VOTER, 4)
    entry = Entry(1, 1, EntryType.CONF_CHANGE, encode_conf_change(add))
    member.receive(MessageType.APP, term=1, entries=[entry], commit=1)
    conf = ConfState(voters=(ME, ONE, TWO))
    member.node.step(Message(MessageType.SNAP, ME, sender=ONE, term=1, snapshot=Snapshot(40, 1, conf)))
    ready = member.node.ready()
    member.node.apply_conf_change(add)
    member.node.advance_apply(1)
    member._save(ready)
    assert member.node.status().conf_state == conf


def test_ignored_snapshot_is_not_pending() -> None:
    """It is older than the commit index, comes from an old leader, or does not have this member."""
    for index, term, voters in ((0, 3, (ME, ONE)), (40, 2, (ME, ONE)), (40, 3, (ONE, TWO))):
        member = Member()
        member.receive(MessageType.HEARTBEAT, term=3)
        member.node.step(
            Message(MessageType.SNAP, ME, sender=ONE, term=term, snapshot=Snapshot(index, 1, ConfState(voters=voters)))
        )
        assert member.node.pending_snapshot is None


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ({"id": 0}, "must not be 0"),
        ({"heartbeat_ticks": 10}, "less than election_ticks"),
        ({"max_inflight_bytes": 1}, "at least max_size_per_msg"),
        ({"max_pending_reads": 0}, "limits must be positive"),
    ],
)
def test_invalid_settings_are_rejected(options: dict[str, Any], text: str) -> None:
    options = {"id": ME} | options
    with pytest.raises(BadConfig, match=text):
        RawNode(Config(**options), MemoryStorage(), random.Random(1))


def test_a_stored_voter_cannot_also_be_a_learner() -> None:
    storage = MemoryStorage(conf_state=ConfState(voters=(ME, ONE), learners=(ONE,)))
    with pytest.raises(WalCorrupt, match="stored configuration is invalid"):
        RawNode(Config(id=ME), storage, random.Random(1))


def test_a_learner_starts_no_early_election() -> None:
    node = RawNode(Config(id=ME), MemoryStorage(conf_state=ConfState(voters=(ONE,), learners=(ME,))), random.Random(1))
    node.pre_campaign()
    assert not node.has_ready()


@pytest.mark.parametrize("has_older", [False, True])
def test_a_leader_waits_for_a_snapshot_that_names_the_follower(has_older: bool) -> None:
    member = Member()

    def snapshots_after(kind: MessageType, sender: int, index: int = 0) -> list[int]:
        member.node.step(Message(kind, ME, sender, term=1, index=index))
        member.run()
        return [each.to for each in member.sent if each.snapshot]

    member.node.campaign()
    member.run()
    snapshots_after(MessageType.PRE_VOTE_RESP, ONE)
    snapshots_after(MessageType.VOTE_RESP, ONE)
    snapshots_after(MessageType.APP_RESP, ONE, 1)
    if has_older:
        member.storage.create_snapshot(1, ConfState(voters=(ME, ONE)))
    member.storage.compact(1)
    assert snapshots_after(MessageType.HEARTBEAT_RESP, TWO) == []
    member.storage.create_snapshot(1, ConfState(voters=(ME, ONE, TWO)))
    assert snapshots_after(MessageType.HEARTBEAT_RESP, TWO) == [TWO]
