"""Lists that only grow."""

from __future__ import annotations

from chaos.checkers import appends
from chaos.checkers.verdict import Result
from chaos.history import Op
from tests.tooling.chaos.support import cas, failed, missed, read, unknown

FIRST = cas(0, 1, "a", 0, 2)
SECOND = cas(2, 3, "a,b", 2, 3)


def check(*ops: Op) -> tuple[Result, str]:
    verdict = appends.check("test", ops)
    return verdict.result, "\n".join(verdict.evidence)


def test_acknowledged_appends_pass() -> None:
    assert check(FIRST, SECOND, read(4, 5, "a,b", 3, 3)) == (Result.PASSED, "")


def test_lost_append_fails_and_names_the_members() -> None:
    result, evidence = check(FIRST, SECOND, read(4, 5, "a", 2, 2, member="m3"))
    assert result is Result.FAILED
    assert "lost: b, acknowledged to c1 by m1" in evidence
    assert "m3" in evidence


def test_duplicate_append_fails() -> None:
    result, evidence = check(FIRST, read(4, 5, "a,a", 3, 3))
    assert result is Result.FAILED
    assert "a occurs 2 times" in evidence


def test_rejected_append_must_be_absent() -> None:
    rejected = failed(SECOND)
    assert check(FIRST, rejected, read(4, 5, "a", 2, 2))[0] is Result.PASSED
    assert check(FIRST, rejected, read(4, 5, "a,b", 3, 3))[0] is Result.FAILED
    found_other = missed(SECOND, "a", 2, 2)
    assert check(FIRST, found_other, read(4, 5, "a,b", 3, 3))[0] is Result.FAILED


def test_unknown_append_may_be_present_or_absent() -> None:
    assert check(FIRST, unknown(SECOND), read(4, 5, "a", 2, 2))[0] is Result.PASSED
    assert check(FIRST, unknown(SECOND), read(4, 5, "a,b", 3, 3))[0] is Result.PASSED


def test_every_read_must_be_a_prefix_of_the_final_list() -> None:
    third = cas(6, 7, "a,c", 2, 4)
    result, evidence = check(FIRST, unknown(SECOND), read(4, 5, "a,b", 3, 3), third, read(8, 9, "a,c", 4, 4))
    assert result is Result.FAILED
    assert "not a prefix" in evidence


def test_a_read_that_overlaps_the_final_one_may_show_more() -> None:
    """The unknown append takes effect between the two reads."""
    longer = read(4, 8, "a,b", 3, 3, member="m2")
    assert check(FIRST, unknown(SECOND), longer, read(5, 6, "a", 2, 2))[0] is Result.PASSED
    longer_before = read(4, 4.5, "a,b", 3, 3, member="m2")
    assert check(FIRST, unknown(SECOND), longer_before, read(5, 6, "a", 2, 2))[0] is Result.FAILED


def test_a_list_that_could_not_be_read_in_the_end_is_undecided() -> None:
    assert check(FIRST, failed(read(4, 5, "a", 2, 2)))[0] is Result.UNDECIDED
    assert check(read(0, 1, None, 0, 1), FIRST)[0] is Result.UNDECIDED
