"""Locks have one owner at a time, and a fence rejects the writes of earlier owners."""

from __future__ import annotations

from chaos.checkers import locks
from chaos.checkers.locks import Hold
from chaos.checkers.verdict import Result
from chaos.history import NEVER


def hold(client: str, fence: int, acquired_s: float, until_s: float, *writes: int, lock: str = "l") -> Hold:
    """The lock was acquired at the revision of the fence."""
    return Hold(lock, client, "m1", fence, acquired_s, fence, until_s + 3, until_s, list(writes))


def result(*holds: Hold) -> Result:
    return locks.check("test", holds).result


def test_successive_owners_pass() -> None:
    assert result(hold("a", 5, 0, 1, 6, 7), hold("b", 8, 1, 2, 9), hold("a", 10, 3, 4)) is Result.PASSED


def test_concurrent_owners_fail() -> None:
    found = locks.check("test", [hold("a", 5, 0, 3), hold("b", 8, 1, 2)])
    assert found.result is Result.FAILED
    assert "b owned l" in found.evidence[0]
    assert result(hold("a", 5, 0, 3), hold("b", 8, 1, 2, lock="other")) is Result.PASSED


def test_a_short_owner_does_not_hide_a_long_one() -> None:
    assert result(hold("a", 5, 0, 9), hold("b", 8, 9.5, 9.6), hold("c", 9, 5, 6)) is Result.FAILED


def test_ownership_ends_when_the_lease_may_expire() -> None:
    lost = hold("a", 5, 0, 0)
    lost.promised_s, lost.released_s = 4.0, NEVER
    assert result(lost, hold("b", 8, 4.5, 5)) is Result.PASSED
    assert result(lost, hold("b", 8, 3.5, 5)) is Result.FAILED


def test_an_owner_keeps_the_lock_as_long_as_its_lease_is_guaranteed() -> None:
    owner = hold("a", 5, 0, 1, 6)
    owner.lost_s = 1.0
    assert result(owner) is Result.FAILED
    owner.lost_s = owner.promised_s + 0.1
    assert result(owner) is Result.PASSED


def test_write_by_a_stale_owner_fails() -> None:
    found = locks.check("test", [hold("a", 5, 0, 1, 6, 12), hold("b", 8, 2, 3, 9)])
    assert found.result is Result.FAILED
    assert "revision 12" in found.evidence[0]


def test_a_client_without_a_key_owns_no_lock() -> None:
    assert result(hold("a", 0, 0, 1)) is Result.FAILED


def test_duplicate_fence_fails() -> None:
    assert result(hold("a", 5, 0, 1), hold("b", 5, 2, 3)) is Result.FAILED
