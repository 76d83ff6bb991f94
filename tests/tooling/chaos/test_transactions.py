"""Transactions on several keys are atomic (T-1)."""

from __future__ import annotations

import math
from dataclasses import replace

import pytest

from chaos.checkers import transactions
from chaos.checkers.transactions import Cell, State, Txn
from chaos.checkers.verdict import Result, Verdict
from chaos.history import NEVER, Outcome

A1, B1 = Cell("g/a", "1", 2), Cell("g/b", "1", 2)
A2, B2 = Cell("g/a", "2", 3), Cell("g/b", "2", 3)


def txn(
    called: float,
    returned: float,
    seen: State,
    revision: int,
    writes: tuple[tuple[str, str], ...] = (),
    expected: tuple[tuple[str, int], ...] = (),
    took: bool = True,
) -> Txn:
    return Txn(0, "c", "m1", "g/", called, expected, writes, returned, Outcome.OK, took, seen, revision)


def both(called: float, returned: float, cells: State, revision: int) -> Txn:
    """Writes both keys."""
    return txn(called, returned, cells, revision, tuple((cell.key, cell.value) for cell in cells))


def check(*history: Txn) -> Verdict:
    return transactions.check("test", history, math.inf)


WRITTEN = both(0, 1, (A1, B1), 2), both(2, 4, (A2, B2), 3)


@pytest.mark.parametrize("seen", [(A1, B1), (A2, B2)])
def test_concurrent_read_sees_all_or_nothing(seen: State) -> None:
    assert check(*WRITTEN, txn(3, 3.5, seen, seen[0].revision)).result is Result.PASSED


@pytest.mark.parametrize("seen", [(A2, B1), (A1, B2), (A2,), ()])
def test_half_a_transaction_is_found_and_shown(seen: State) -> None:
    found = check(*WRITTEN, txn(3, 3.5, seen, 3))
    assert found.result is Result.FAILED
    assert "fits no order" in found.evidence[0]
    assert "3.000..3.500" in found.evidence[-1]


def test_an_old_state_after_a_newer_one_is_found() -> None:
    assert check(*WRITTEN, txn(5, 6, (A1, B1), 3)).result is Result.FAILED


def test_comparisons_decide_whether_it_writes() -> None:
    right = txn(2, 3, (A2, B2), 3, (("g/a", "2"), ("g/b", "2")), (("g/a", 2),))
    assert check(WRITTEN[0], right).result is Result.PASSED
    assert check(WRITTEN[0], replace(right, expected=(("g/a", 7),))).result is Result.FAILED
    missed = txn(2, 3, (A1, B1), 2, (("g/a", "2"),), (("g/a", 7),), took=False)
    assert check(WRITTEN[0], missed).result is Result.PASSED
    assert check(WRITTEN[0], replace(missed, expected=(("g/a", 2),))).result is Result.FAILED


def test_unknown_transaction_is_applied_fully_or_not_at_all() -> None:
    lost = replace(WRITTEN[1], outcome=Outcome.UNKNOWN, returned_s=NEVER, took=False, seen=(), revision=0)
    assert check(WRITTEN[0], lost, txn(9, 10, (A2, B2), 3)).result is Result.PASSED
    assert check(WRITTEN[0], lost, txn(9, 10, (A1, B1), 2)).result is Result.PASSED
    assert check(WRITTEN[0], lost, txn(9, 10, (A2, B1), 3)).result is Result.FAILED, "but not half"


def test_out_of_time_is_undecided() -> None:
    many = [both(number, 99_999, (A1._replace(revision=number + 2),), number + 2) for number in range(3000)]
    assert transactions.check("test", many, 0.0).result is Result.UNDECIDED
