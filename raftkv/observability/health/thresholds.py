"""The limits beyond which `raftkv status` reports a finding. Those of deploy/prometheus/raftkv.rules.yaml are equal."""

from typing import Final

MAX_ENTRIES_BEHIND: Final = 5000
"""Committed entries that a member has not stored, or not applied."""
QUOTA_FRACTION: Final = 0.8
CERTIFICATE_DAYS: Final = 14
CA_DAYS: Final = 30
"""More, because every client needs the new CA."""
LIFETIME_FRACTION: Final = 0.15
"""Automatic renewals, as by cert-manager, step-ca or SPIRE, come while a third of the lifetime or more is left."""
REPAIR_DAYS: Final = 7
OVERDUE_S: Final = 86400
SLOW_SYNC_S: Final = 0.5
SLOW_ROUND_TRIP_S: Final = 0.15
"""This limit and the one before grow with the election timeout."""
SETTLED_LINK_S: Final = 10.0
"""A younger link has too few round trips for a median, and measured them while a member was starting."""


def is_due(left_s: float, lifetime_s: float, days: int) -> bool:
    """Whether a certificate or CA should have been renewed by now. `days`: CERTIFICATE_DAYS or CA_DAYS."""
    return left_s < min(days * 86400, LIFETIME_FRACTION * lifetime_s)
