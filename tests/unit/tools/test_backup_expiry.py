"""A backup deletes nothing that it cannot replace: the proof of a continuation, reading back, and `remove`."""

from __future__ import annotations

from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftkv.errors import StartError
from raftkv.raft.types import Entry, EntryType
from raftkv.state.apply.batch import encode_batch
from raftkv.state.apply.lineage import Lineage, TermStart
from raftkv.tools.backup.catalog import last_states, plan, read_catalog, read_restorable, restorable
from raftkv.tools.backup.errors import TargetError
from raftkv.tools.backup.expiry import Expiry
from raftkv.tools.backup.position import Position
from raftkv.tools.backup.targets import Target, open_target
from raftkv.tools.backup.targets.names import generation_name
from raftkv.tools.backup.terms import is_prefix, mark_name, marks_of, merged
from raftkv.tools.backup.verify import verify
from tests.support.cli import run_raising
from tests.unit.tools.backup_support import TERMS, log_name, put_base

A, B, C = (f"2026120{day}T000000Z-00000000" for day in (1, 2, 3))
OTHER_TERMS = [TermStart(1, 3, 1, 78)]
LATER_S = 1000


@pytest.fixture
def target(tmp_path: Path) -> Any:
    made: Any = open_target(str(tmp_path))
    made.chunks = Mock(wraps=made.chunks)
    return made


def _ends(target: Target) -> list[str]:
    return [each.name for each in last_states(restorable(read_catalog(target)))]


def _bases(target: Target) -> list[int]:
    return [base.last_index for each in read_catalog(target) for base in each.bases]


def _expire(target: Target, own: str, before_s: int = LATER_S, expiry: Expiry | None = None) -> None:
    (expiry or Expiry(target)).delete(read_catalog(target), own, before_s)


def _damage(target: Target, index: int) -> None:
    [name] = [each for each in target.names() if each.endswith(f"{index:020}-00000000.db")]
    target.put(name, b"stXre")


# --- the proof --------------------------------------------------------------------------------------------------------


@st.composite
def _logs(draw: st.DrawFn) -> list[Entry]:
    """Its third entry is a request. Later terms may have none."""
    entries = [Entry(1, 1)]
    steps = [(True, False), (False, True), *draw(st.lists(st.tuples(st.booleans(), st.booleans()), max_size=20))]
    for index, (is_elected, has_data) in enumerate(steps, 2):
        batch = encode_batch(1, index, []) if has_data and not is_elected else b""
        entries.append(Entry(entries[-1].term + is_elected, index, EntryType.NORMAL, batch))
    return entries


@given(_logs(), st.data())
def test_a_log_continues_each_of_its_beginnings(entries: list[Entry], data: st.DataObject) -> None:
    end = data.draw(st.integers(3, len(entries)))
    terms, later = (Lineage.of_entries(each).starts() for each in (entries[:end], entries))
    assert is_prefix(terms, end, later, len(entries))
    assert is_prefix(later, len(entries), terms, end) == (end == len(entries))


@given(_logs(), st.data())
def test_a_base_and_the_marks_give_the_terms_of_a_store(entries: list[Entry], data: st.DataObject) -> None:
    """The marks may begin before the base, and at a position whose batch is unknown."""
    base = data.draw(st.integers(1, len(entries)))
    start = data.draw(st.integers(1, base))
    marks = marks_of(Position(start, entries[start - 1].term), entries[start:])
    assert merged([*Lineage.of_entries(entries[:base]).starts(), *marks]) == Lineage.of_entries(entries).starts()


@pytest.mark.parametrize(
    ("later", "continues"),
    [
        pytest.param([*TERMS, (15, 4, 3, 5)], True, id="the same term goes on"),
        pytest.param([*TERMS, (15, 4, 3, 5), (21, 5, 4, 6)], True, id="a term begins right after the end"),
        pytest.param([(15, 4, 3, 5), (30, 5, 4, 6)], True, id="the earlier terms are forgotten"),
        pytest.param([*TERMS, (15, 4, 3, 5), (20, 5, 4, 6)], False, id="the last entry is lost"),
        pytest.param([*TERMS, (15, 4, 3, 6)], False, id="another leader has had the last term"),
        pytest.param(TERMS, False, id="the last term never began"),
        pytest.param([*OTHER_TERMS, (15, 4, 3, 6)], False, id="another cluster"),
        pytest.param([(30, 5, 4, 6)], False, id="all terms are forgotten"),
        pytest.param([], False, id="the members record no terms"),
        pytest.param([[-1, 4, 3, 5]], False, id="a number is out of range"),
        pytest.param("text", False, id="the field is malformed"),
    ],
)
def test_a_history_expires_only_on_proof(target: Target, later: Any, continues: bool) -> None:
    """It ends at entry 20, in a term that began after its base."""
    put_base(target, 10, 1, A)
    for name in (log_name(11, 20, A), *(mark_name(A, TermStart(*each)) for each in ((15, 4, 3, 0), (16, 4, 4, 5)))):
        target.put(name, b"")
    put_base(target, 90, 2, B, terms=later, revision=10**12)
    before = target.names()
    assert _ends(target) == ([B] if continues else [A, B])
    _expire(target, B)
    assert target.names() == [name for name in before if name.startswith(B) or not continues]


def test_the_proof_leads_through_the_histories_in_between(target: Target) -> None:
    second = TermStart(15, 4, 3, 5)
    put_base(target, 10, 1, A)
    put_base(target, 20, 2, B, terms=[*TERMS, second])
    put_base(target, 30, 3, C, terms=[second])
    _expire(target, C)
    assert _bases(target) == [30]


def test_two_services_that_have_the_same_end_leave_one_last_state(target: Target) -> None:
    for name in (A, B):
        put_base(target, 10, 1, name)
    assert _ends(target) == [B]
    target.put(log_name(11, 11, A), b"")
    assert _ends(target) == [restorable(read_catalog(target))[-1].name] == [A]


def test_a_last_state_keeps_the_log_that_another_key_has_added(target: Target) -> None:
    """The service was killed before the first base with the new key. Other files without a base expire."""
    put_base(target, 10, 1, A)
    bridge, stray = log_name(11, 20, generation_name(1796100000, A)), log_name(5, 6, B)
    for name in (bridge, stray):
        target.put(name, b"")
    put_base(target, 90, 2, C, terms=[*TERMS, (15, 4, 3, 5)])
    before = target.names()
    _expire(target, C)
    assert _ends(target) == [A, C]
    assert target.names() == [name for name in before if name != stray]


def test_a_history_whose_manifest_is_corrupt_stays_until_it_is_removed(target: Target) -> None:
    put_base(target, 10, 1, A, term=None)
    put_base(target, 90, 2, B)
    before = target.names()
    _expire(target, B)
    assert target.names() == before
    with pytest.raises(StartError, match=f"remove TARGET --history={A}"):
        verify(target, read_restorable(target))
    assert run_raising("backup", "remove", str(target), f"--history={A}") == 0
    assert verify(target, read_restorable(target)).files == 1


def test_a_last_state_that_is_moved_away_is_a_backup_of_its_own(target: Target, tmp_path: Path) -> None:
    put_base(target, 10, 1, A)
    put_base(target, 5, 2, B, terms=OTHER_TERMS)
    (tmp_path / "former").mkdir()
    (tmp_path / A).rename(tmp_path / "former" / A)
    assert (_ends(target), _ends(open_target(str(tmp_path / "former")))) == ([B], [A])


def test_a_time_between_two_histories_is_not_restored_from_a_rollback(target: Target) -> None:
    """The restored cluster has a higher revision, and its last write is older than that time."""
    put_base(target, 10, 10, A)
    put_base(target, 5, 30, B, terms=OTHER_TERMS, revision=10**12)
    found = plan(restorable(read_catalog(target)), time_s=20)
    assert found is not None
    assert found.generation.name == A


# --- reading back -----------------------------------------------------------------------------------------------------


def test_a_base_is_read_only_when_files_expire_for_its_sake(target: Any) -> None:
    expiry = Expiry(target)
    for index in (10, 20, 30):
        put_base(target, index, index, A)
    for before_s, reads, left in ((19, 0, [10, 20, 30]), (20, 1, [20, 30]), (21, 1, [20, 30]), (30, 2, [30])):
        _expire(target, A, before_s, expiry)
        assert (target.chunks.call_count, _bases(target), expiry.blocked) == (reads, left, None)


def test_locked_files_do_not_cause_a_download_at_every_check(target: Any) -> None:
    expiry, target.delete = Expiry(target), Mock(side_effect=TargetError("locked"))
    for index in (10, 20):
        put_base(target, index, index, A)
    for _ in range(3):
        with pytest.raises(TargetError, match="locked"):
            _expire(target, A, expiry=expiry)
    assert (target.chunks.call_count, expiry.blocked) == (1, None)


@pytest.mark.parametrize("generation", [A, B], ids=["in the same history", "in a later one"])
def test_a_corrupt_base_replaces_nothing_until_a_later_one_replaces_it(target: Any, generation: str) -> None:
    expiry = Expiry(target)
    put_base(target, 10, 10, A)
    for index in (20, 30):
        put_base(target, index, index, generation)
    _damage(target, 20)
    for _ in range(2):
        _expire(target, generation, 29, expiry)
        assert "20-00000000.db, which replaces them, is corrupt" in str(expiry.blocked)
        assert (target.chunks.call_count, _bases(target)) == (1, [10, 20, 30])
    _expire(target, generation, 30, expiry)
    assert (_bases(target), expiry.blocked) == ([30], None)


def test_a_base_that_another_service_has_just_deleted_is_no_failure(target: Target) -> None:
    expiry = Expiry(target)
    for index in (10, 20, 30):
        put_base(target, index, index, A)
    listed = read_catalog(target)
    _expire(target, A, 30)
    expiry.delete(listed, A, 20)
    assert (_bases(target), expiry.blocked) == ([30], None)


# --- remove -----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("histories", "why"), [((), "--history is missing"), ((A, "../x"), "no history '../x'"), ((A, B), "is the newest")]
)
def test_a_rejected_removal_changes_nothing(target: Target, histories: tuple[str, ...], why: str) -> None:
    put_base(target, 10, 1, A)
    put_base(target, 5, 2, B, terms=OTHER_TERMS)
    before = target.names()
    with pytest.raises(StartError, match=why):
        run_raising("backup", "remove", str(target), *(f"--history={each}" for each in histories))
    assert target.names() == before


def test_nothing_is_removed_unless_the_newest_snapshot_is_intact(target: Any) -> None:
    put_base(target, 10, 1, A)
    put_base(target, 5, 2, B, terms=OTHER_TERMS)
    _damage(target, 5)
    before = target.names()
    with pytest.raises(StartError, match="the newest snapshot cannot be read back"):
        run_raising("backup", "remove", str(target), f"--history={A}")
    assert target.names() == before


def test_list_prints_the_command_that_removes_a_former_cluster(
    target: Target, capsys: pytest.CaptureFixture[str]
) -> None:
    put_base(target, 10, 1, A)
    put_base(target, 20, 2, B)
    put_base(target, 5, 3, C, terms=OTHER_TERMS)
    assert run_raising("backup", "list", str(target)) == 0
    command = capsys.readouterr().err.rpartition(": raftkv ")[2].split()
    assert command[3:] == [f"--history={A}", f"--history={B}"]
    assert run_raising(*command) == 0
    assert sorted(each.name for each in Path(str(target)).iterdir()) == [C]
