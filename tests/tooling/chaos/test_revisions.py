"""The revision of the store never goes backwards (RF-57)."""

from chaos.checkers import revisions
from chaos.checkers.verdict import Result
from chaos.history import Op
from tests.tooling.chaos.support import cas, failed, missed, read, unknown, write


def result(*ops: Op) -> Result:
    return revisions.check("test", ops).result


def test_overlapping_calls_may_have_revisions_in_either_order() -> None:
    assert result(write(0, 5, "a", 3), write(1, 6, "b", 2, key="x"), read(2, 4, None, 0, 1, key="y")) is Result.PASSED


def test_a_read_of_another_key_may_not_be_older_than_an_acknowledged_write() -> None:
    verdict = revisions.check("test", [write(0, 1, "a", 3, member="m1"), read(2, 3, None, 0, 2, key="x", member="m2")])
    assert verdict.result is Result.FAILED
    (line,) = verdict.evidence
    assert "m2" in line
    assert "m1" in line


def test_a_read_may_be_of_the_same_revision_but_a_write_may_not() -> None:
    assert result(write(0, 1, "a", 3), read(2, 3, "a", 3, 3)) is Result.PASSED
    assert result(read(0, 1, "a", 3, 3), write(2, 3, "b", 3)) is Result.FAILED


def test_a_compare_and_set_that_fails_counts_as_a_read() -> None:
    assert result(write(0, 1, "a", 3), missed(cas(2, 3, "b", 1, 0), "a", 3, 3)) is Result.PASSED
    assert result(write(0, 1, "a", 3), missed(cas(2, 3, "b", 1, 0), None, 0, 2)) is Result.FAILED


def test_two_writes_never_have_the_same_revision_even_if_they_overlap() -> None:
    assert result(write(0, 5, "a", 3), write(0, 5, "b", 3, key="x")) is Result.FAILED


def test_call_is_compared_with_the_highest_earlier_revision() -> None:
    assert (
        result(write(0, 1, "a", 9), read(0, 2, None, 0, 4, key="x"), read(3, 4, None, 0, 5, key="x")) is Result.FAILED
    )


def test_a_read_shows_its_key_at_the_revision_that_it_names() -> None:
    """G-13. Else a client that watches from the next revision on misses an event, or gets one again."""
    writes = write(0, 1, "a", 3), write(2, 6, "b", 5)
    assert result(*writes, read(3, 4, "a", 3, 4)) is Result.PASSED
    assert result(*writes, read(3, 4, "b", 5, 5)) is Result.PASSED
    assert result(*writes, read(3, 4, "a", 3, 5)) is Result.FAILED
    assert result(*writes, read(3, 4, "b", 5, 4)) is Result.FAILED


def test_unsuccessful_calls_are_ignored() -> None:
    assert result(unknown(write(0, 1, "a", 9)), failed(write(0, 1, "b", 9)), read(2, 3, None, 0, 1)) is Result.PASSED
