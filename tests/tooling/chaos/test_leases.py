"""Leased keys must not disappear too early (L-16, L-50), nor stay forever (L-14)."""

from chaos.checkers import leases
from chaos.checkers.leases import LeaseRecord
from chaos.checkers.verdict import Result


def record(*reads: tuple[float, float, bool, str], renewed: tuple[tuple[float, float, int], ...] = ()) -> LeaseRecord:
    """Granted for 4 s at 0, put at 0.3."""
    return LeaseRecord("k", "m1", 0.3, [(0.0, 0.1, 4), *renewed], list(reads))


def result(each: LeaseRecord, left: tuple[str, ...] = ()) -> Result:
    return leases.check("test", [each], left).result


def test_key_that_expires_after_its_ttl_passes() -> None:
    assert result(record((1, 1.1, True, "m2"), (3.9, 4.1, False, "m2"), (9, 9.1, False, "m2"))) is Result.PASSED


def test_early_expiry_fails() -> None:
    verdict = leases.check("test", [record((3, 3.9, False, "m2"))], ())
    assert verdict.result is Result.FAILED
    assert "read through m2" in verdict.evidence[0]


def test_renewal_counts_from_the_request() -> None:
    renewed = ((2.0, 2.6, 4),)
    assert result(record((5, 5.9, False, "m2"), renewed=renewed)) is Result.FAILED
    assert result(record((5, 6.1, False, "m2"), renewed=renewed)) is Result.PASSED


def test_renewal_that_overlaps_a_read_guarantees_nothing() -> None:
    assert result(record((4.5, 4.9, False, "m2"), renewed=((4.0, 4.6, 4),))) is Result.PASSED


def test_renewal_that_reports_early_expiry_fails() -> None:
    assert result(record(renewed=((2.0, 2.1, 0),))) is Result.FAILED
    assert result(record(renewed=((4.5, 4.6, 0),))) is Result.PASSED


def test_lease_that_expires_immediately_fails() -> None:
    """In the simulator the next call starts at the very time of the previous response."""
    assert result(record(renewed=((0.1, 0.2, 0),))) is Result.FAILED


def test_read_before_the_put_is_ignored() -> None:
    assert result(record((0.2, 0.4, False, "m2"))) is Result.PASSED


def test_late_expiry_fails() -> None:
    """Its TTL counts from the last renewal, or from when leadership became stable."""
    stayed = record((9, 9.1, True, "m2"))
    assert leases.check("test", [stayed], (), stable_since_s=4.0, slack_s=0.5).result is Result.FAILED
    assert leases.check("test", [stayed], (), stable_since_s=4.0, slack_s=1.5).result is Result.PASSED
    assert leases.check("test", [stayed], (), stable_since_s=6.0).result is Result.PASSED
    assert leases.check("test", [stayed], ()).result is Result.PASSED, "leadership was never stable"
    stayed.asked_s = 5.5
    assert leases.check("test", [stayed], (), stable_since_s=4.0).result is Result.PASSED, "perhaps it was renewed"


def test_key_that_never_expires_fails() -> None:
    assert result(record((1, 1.1, True, "m2")), left=("k",)) is Result.FAILED
