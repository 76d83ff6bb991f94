"""The same entries give the same state and results, however they are grouped, and wherever the process crashes."""

from __future__ import annotations

from collections.abc import Sequence

from hypothesis import given, settings
from hypothesis import strategies as st

from raftkv.raft.types import Entry
from raftkv.state.apply.results import Applied
from tests.support.examples import examples
from tests.unit.state.apply.logs import logs
from tests.unit.state.apply.support import Machine, machines, plain


def apply_one_by_one(machine: Machine, entries: Sequence[Entry], commits: set[int]) -> list[Applied]:
    """Commits after the entries with these indexes."""
    applied: list[Applied] = []
    for each in entries:
        applied += machine.applier.apply([each]).applied
        if each.index in commits:
            machine.backend.commit()
    return applied


def assert_same_state(one: Machine, other: Machine) -> None:
    assert one.content() == other.content()
    assert one.hash() == other.hash()
    assert one.store.current_revision == other.store.current_revision
    assert list(one.members) == list(other.members)
    assert one.members.removed == other.members.removed
    assert one.applier.conf_state == other.applier.conf_state == other.stored_conf_state()
    assert one.applier.state_hash == other.applier.state_hash
    assert one.alarms.active() == other.alarms.active()


@settings(max_examples=examples(30))
@given(entries=logs(), commits=st.sets(st.integers(1, 8)))
def test_batches_and_commits_do_not_change_the_results(entries: list[Entry], commits: set[int]) -> None:
    """RF-52: two members apply the same log in different groups."""
    with machines(2) as (one, other):
        in_one_go = one.applier.apply(entries).applied
        one_by_one = apply_one_by_one(other, entries, commits)
        assert plain(in_one_go) == plain(one_by_one)
        assert_same_state(one, other)


@settings(max_examples=examples(30))
@given(entries=logs(), commits=st.sets(st.integers(1, 8)), died_after=st.integers(0, 8), data=st.data())
def test_crash_at_any_point_does_not_change_the_results(
    entries: list[Entry], commits: set[int], died_after: int, data: st.DataObject
) -> None:
    """RF-50: the log is replayed from its start. Committed entries are skipped, the others applied again."""
    with machines(2) as (reference, crashing):
        expected = apply_one_by_one(reference, entries, commits)
        before = apply_one_by_one(crashing, entries[:died_after], commits)
        crashing.die()
        survived = crashing.applier.index
        assert survived == max((index for index in commits if index <= len(before)), default=0)

        replayed = crashing.applier.apply(entries[data.draw(st.integers(0, survived)) :]).applied

        assert plain(before) == plain(expected[: len(before)])
        assert plain(replayed) == plain(expected[survived:])
        assert_same_state(reference, crashing)
