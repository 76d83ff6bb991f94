"""A permission change applies to every call that starts after it was acknowledged."""

from __future__ import annotations

from chaos.checkers import permissions
from chaos.checkers.permissions import Attempt, Change
from chaos.checkers.verdict import Result

CHANGES = [Change(True, 0, 1), Change(False, 5, 6), Change(True, 9)]
"""Granted, revoked, and granted again without a response so far."""


def result(called_s: float, returned_s: float, *, allowed: bool) -> Result:
    return permissions.check("test", CHANGES, [Attempt("m1", "write", called_s, returned_s, allowed)]).result


def test_call_between_changes_must_follow_the_last_one() -> None:
    assert result(2, 3, allowed=True) is Result.PASSED
    assert result(2, 3, allowed=False) is Result.FAILED
    assert result(7, 8, allowed=False) is Result.PASSED
    assert result(7, 8, allowed=True) is Result.FAILED


def test_call_that_overlaps_a_change_may_have_either_result() -> None:
    for called_s, returned_s in ((0.5, 0.7), (4, 5.5), (5.5, 7), (2, 8), (8, 10), (20, 21)):
        for allowed in (True, False):
            assert result(called_s, returned_s, allowed=allowed) is Result.PASSED


def test_unacknowledged_change_may_undo_the_next_one() -> None:
    changes = [Change(True, 0, 1), Change(False, 5, 6, comes_until_s=20), Change(True, 9, 10), Change(False, 12, 13)]
    for allowed in (True, False):
        assert permissions.check("test", changes, [Attempt("m1", "read", 11, 11.5, allowed)]).result is Result.PASSED
    late = [Attempt("m1", "read", 14, 15, allowed=True)]
    assert permissions.check("test", changes, late).result is Result.FAILED


def test_evidence_names_the_call_and_the_change() -> None:
    found = permissions.check("test", CHANGES, [Attempt("m2", "read", 7, 8, allowed=True)])
    assert found.evidence == ("m2 allowed a read from 7.000 to 8.000 s; the permission had been revoked at 6.000 s",)
    assert found.checked == "3 changes, 1 calls between them"
