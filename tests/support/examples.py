"""How many examples a Hypothesis test tries. `make test` selects the profile `quick`; CI also runs the full number."""

from hypothesis import HealthCheck, settings

_FULL = 100
_QUICK = 10


def register_profiles() -> None:
    # Machine load must not affect the result of a test.
    settings.register_profile("raftkv", max_examples=_FULL, deadline=None, suppress_health_check=[HealthCheck.too_slow])
    settings.register_profile("quick", settings.get_profile("raftkv"), max_examples=_QUICK)
    settings.load_profile("raftkv")


def examples(full: int) -> int:
    """For `max_examples`. Never so few that only the simplest are tried."""
    return max(full * settings.default.max_examples // _FULL, 5)
