"""Finds settings that should be the same on all members but are not."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING, Final, NamedTuple

from raftkv.observability.health.readings import quota_bytes

if TYPE_CHECKING:
    from raftkv.observability.health.view import ClusterView, Report

QUOTA: Final = "quota-backend-bytes"
_ELECTIONS: Final = "A member with shorter timeouts starts needless elections."
_HISTORY: Final = "How much history is kept depends on which member is the leader."
_REQUESTS: Final = "One member rejects requests that another accepts."
_TOKENS: Final = "One member rejects tokens that another accepts."
_CERTIFICATES: Final = "One member accepts connections that another rejects."
_MEMBERSHIP: Final = "Membership changes depend on which member handles them."
_CONSEQUENCES: Final[Mapping[str, str]] = {
    QUOTA: "The smallest quota blocks writes for the whole cluster.",
    "auto-disarm": "Whether the NOSPACE alarm clears automatically depends on which member raised it.",
    "auto-compaction-mode": _HISTORY,
    "auto-compaction-retention": _HISTORY,
    "auto-compaction-on-quota": "One member with it discards history for the whole cluster, but only while it runs.",
    "heartbeat-interval": _ELECTIONS,
    "election-timeout": _ELECTIONS,
    "pre-vote": "A member without it disrupts the leader when it returns from a partition.",
    "max-request-bytes": _REQUESTS,
    "max-txn-ops": _REQUESTS,
    "strict-reconfig-check": _MEMBERSHIP,
    "max-learners": _MEMBERSHIP,
    "learner-auto-promote": _MEMBERSHIP,
    "auth-token": _TOKENS,
    "auth-token-ttl": _TOKENS,
    "client-cert-auth": _CERTIFICATES,
    "client-crl-file": _CERTIFICATES,
    "peer-client-cert-auth": _CERTIFICATES,
    "peer-crl-file": _CERTIFICATES,
    "audit-log": "Requests to a member without an audit log are not recorded.",
}
"""The settings that must agree -> what happens if they do not."""
_ON_OR_OFF: Final = ("audit-log", "client-crl-file", "peer-crl-file")
"""Each machine may have its own path."""


class Drift(NamedTuple):
    setting: str
    members: Mapping[str, list[str]]
    """Value -> names of the members that have it. The rarest value comes first."""
    consequence: str


def drifts(view: ClusterView) -> Iterator[Drift]:
    for setting, consequence in _CONSEQUENCES.items():
        members: dict[str, list[str]] = {}
        for each in view.members:
            value = _value(each.report, setting) if each.report is not None else None
            if value is not None:
                members.setdefault(value, []).append(each.name)
        if len(members) > 1:
            yield Drift(setting, dict(sorted(members.items(), key=lambda item: len(item[1]))), consequence)


def _value(report: Report, setting: str) -> str | None:
    """The part of the value that must agree. None: the member does not report it."""
    if setting == QUOTA:  # etcd reports this one too
        quota = quota_bytes(report)
        return str(quota) if quota else "none" if report.is_raftkv else None
    if report.settings is None:
        return None
    text = report.settings.get(setting)
    if setting in _ON_OR_OFF:
        return "not set" if text is None else "set"
    if text is None:
        return "the default"
    # Key files may have other paths, and a member may have only the public key.
    return ",".join(part for part in text.split(",") if "-key=" not in part)
