"""`load` after the store was replaced while the process runs: nothing of the old state may be left (RF-45, RF-65).

There are two members with different histories. The store of the second one replaces that of the first. From then on,
both must have the same state and behave in the same way.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator

import pytest
from hypothesis import given, settings

from raftkv.raft.types import ConfState, Entry
from raftkv.state.apply.alarms import CORRUPT, NOSPACE
from raftkv.state.apply.applier import Applier
from raftkv.state.apply.batch import Kind
from raftkv.state.apply.errors import NoSpaceAlarm
from raftkv.state.lease.errors import NotPrimaryLessor
from raftkv.storage.backend.errors import SchemaError
from raftkv.storage.backend.schema import Meta
from tests.support.examples import examples
from tests.support.store_check import check
from tests.unit.state.apply.logs import logs
from tests.unit.state.apply.support import (
    MEMBER_ID,
    TERM,
    Change,
    Machine,
    change_entry,
    compact,
    delete,
    entry,
    grant,
    machines,
    outcome,
    plain,
    publish,
    put,
    raise_alarm,
    revoke,
)

CONF_STATE = ConfState((7, 8), (6,))


def fill_old(machine: Machine) -> None:
    """The old state: something of everything, partly not committed."""
    machine.apply(grant(1), grant(2, 9000), *(put(b"old%02d" % number, lease=1) for number in range(30)))
    machine.apply(
        compact(20), raise_alarm(CORRUPT), publish(MEMBER_ID, "old", data_id=1), (Kind.CLUSTER_VERSION, b"9.9")
    )
    machine.change(Change.ADD, 5, "http://five:2380")
    machine.change(Change.ADD, 4, "http://four:2380")
    machine.change(Change.REMOVE, 4)
    machine.backend.commit()
    machine.lessor.promote(1000.0, 1.0)
    machine.apply(delete(b"old07"), grant(3))


def fill_new(machine: Machine) -> None:
    """The new state. It has more entries, like every snapshot that is installed."""
    for number in range(8):
        machine.apply(put(b"new%02d" % (number // 2)))
    machine.apply(grant(2, 30), put(b"leased", lease=2), delete(b"new03"), raise_alarm(NOSPACE))
    machine.apply(compact(4), publish(MEMBER_ID, "new", data_id=2), (Kind.CLUSTER_VERSION, b"3.6.0"))
    machine.change(Change.ADD_LEARNER, 6, "http://six:2380")
    machine.change(Change.ADD, 8, "http://eight:2380")
    machine.change(Change.ADD, 9, "http://nine:2380")
    machine.change(Change.REMOVE, 9)
    machine.applier.apply([Entry(TERM + 4, machine.applier.index + 1)])
    machine.backend.commit()


@pytest.fixture
def both() -> Iterator[tuple[Machine, Machine]]:
    """(the member whose store was replaced, the member that it came from)."""
    old, new = Machine(), Machine()
    fill_old(old)
    fill_new(new)
    old.install_snapshot_of(new)
    yield old, new
    old.close()
    new.close()


def test_state_in_memory_is_that_of_the_snapshot(both: tuple[Machine, Machine]) -> None:
    old, new = both
    index = new.applier.index
    assert (old.applier.index, old.applier.term, old.applier.cluster_version) == (index, TERM + 4, "3.6.0")
    assert old.applier.conf_state == old.stored_conf_state() == CONF_STATE
    assert old.applier.state_hash == old.applier.hashes.at(index) == new.applier.state_hash != 0
    assert old.applier.hashes.span() == (index, index), "earlier hashes belong to the replaced store"
    assert (old.store.current_revision, old.store.compacted_revision, old.store.live_keys) == (11, 4, 4)
    assert old.read(b"\x00", b"\x00") == new.read(b"\x00", b"\x00")
    assert old.hash() == new.hash()
    assert check(old.backend.read(), old.store) == []
    assert list(old.members) == list(new.members)
    assert (old.members.removed, old.members.was_removed(9), old.members.was_removed(4)) == ([9], True, False)


def test_unfinished_compaction_of_the_snapshot_continues() -> None:
    old, new = Machine(), Machine()
    fill_old(old)
    while old.store.compaction.pending:
        old.store.compaction.remove_batch(old.backend.begin_write())
    fill_new(new)
    new.store.compaction.remove_batch(new.backend.begin_write(), max_events=1)
    new.backend.commit()
    old.install_snapshot_of(new)
    assert (old.store.compacted_revision, old.store.compaction.finished) == (4, -1)
    for each in (old, new):
        while each.store.compaction.pending:
            each.store.compaction.remove_batch(each.backend.begin_write(), max_events=1)
    assert old.hash() == new.hash()
    assert old.content()["events"] == new.content()["events"]
    old.close()
    new.close()


def test_leases_are_those_of_the_snapshot_without_deadlines(both: tuple[Machine, Machine]) -> None:
    """L-52: deadlines are not stored. A member that becomes leader restarts the timers (L-50)."""
    old, _ = both
    assert 1 not in old.lessor
    assert 3 not in old.lessor
    assert (len(old.lessor), old.lessor.ttl_s(2)) == (1, 30)
    assert old.lessor.keys(old.backend.read(), 2) == [b"leased"]
    assert not old.lessor.is_primary
    assert old.lessor.expired(math.inf) == []
    with pytest.raises(NotPrimaryLessor):
        old.lessor.remaining_s(2, 2000.0)
    old.lessor.promote(2000.0, 1.0)
    assert old.lessor.remaining_s(2, 2000.0) == 30
    assert old.lessor.expired(2031.0) == [2]


def test_alarms_of_the_snapshot_take_effect(both: tuple[Machine, Machine]) -> None:
    """The old store had CORRUPT, the new one has NOSPACE."""
    old, new = both
    assert old.alarms.active() == new.alarms.active() == [(MEMBER_ID, NOSPACE)]
    results = old.apply(put(b"rejected"), delete(b"new00"), revoke(2))
    assert [outcome(each) for each in results] == [NoSpaceAlarm, (12, b"\x10\x01"), (13, b"")]


def test_both_members_behave_identically_afterwards(both: tuple[Machine, Machine]) -> None:
    """The same results, tables and hashes. A restart shows that the new tables are written."""
    old, new = both
    more: list[Callable[[int], Entry]] = [
        lambda index: entry(index, [delete(b"new", b"nex", prev_kv=True), put(b"x"), grant(1), grant(2), revoke(2)]),
        lambda index: entry(index, [compact(6), publish(6, "six")]),
        lambda index: change_entry(index, Change.PROMOTE, 6),
        lambda index: change_entry(index, Change.REMOVE, 8),
    ]
    for make in more:
        following = make(new.applier.index + 1)
        assert plain(old.applier.apply([following]).applied) == plain(new.applier.apply([following]).applied)
        assert old.applier.state_hash == new.applier.state_hash
    assert old.content() == new.content()
    old.die()
    assert old.content() == new.content()
    assert old.applier.state_hash == new.applier.state_hash


@settings(max_examples=examples(15))
@given(past=logs(), log=logs(), more=logs())
def test_any_history_can_be_replaced(past: list[Entry], log: list[Entry], more: list[Entry]) -> None:
    """Any old state, any snapshot, any later entries."""
    with machines(2) as (old, new):
        old.applier.apply(past)
        new.applier.apply(log)
        new.backend.commit()
        old.install_snapshot_of(new)
        following = [_moved(each, len(log)) for each in more]
        assert plain(old.applier.apply(following).applied) == plain(new.applier.apply(following).applied)
        assert old.applier.hashes.between(len(log), 99) == new.applier.hashes.between(len(log), 99)
        assert old.content() == new.content()
        assert old.applier.conf_state == new.applier.conf_state


def _moved(each: Entry, by: int) -> Entry:
    return Entry(each.term, each.index + by, each.type, each.data)


# --- invalid data -----------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("key", "raw"),
    [(Meta.CONF_STATE, b"\x07"), (Meta.STATE_HASH, b"\x01"), (Meta.CONSISTENT_INDEX, b"\x00" * 15)],
)
def test_corrupt_snapshot_is_rejected(machine: Machine, key: bytes, raw: bytes) -> None:
    machine.backend.tables.meta.put(machine.backend.begin_write(), key, raw)
    with pytest.raises(SchemaError):
        machine.applier.load()


def test_store_without_configuration_and_hash(machine: Machine) -> None:
    """Written by the first raftkv versions, or not yet adapted to a member."""
    machine.apply(put(b"a"))
    machine.backend.commit()
    for key in (Meta.CONF_STATE, Meta.STATE_HASH):
        machine.backend.tables.meta.delete(machine.backend.begin_write(), key)
    machine.applier.load()
    applier: Applier = machine.applier
    assert (applier.conf_state, applier.state_hash, applier.hashes.span()) == (ConfState(), 0, (1, 1))
