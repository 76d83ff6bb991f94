"""The settings that a member reports, so that a new member can copy them.

These are allow-lists: a setting that is in neither is never reported, so secrets cannot leak.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from raftkv.config.tables import SETTINGS

PLAIN: Final = (
    "snapshot-catchup-entries",
    "heartbeat-interval",
    "election-timeout",
    "initial-election-tick-advance",
    "quota-backend-bytes",
    "auto-disarm",
    "auto-repair",
    "auto-repair-timeout",
    "value-compression",
    "feature-gates",
    "rpc-server",
    "max-txn-ops",
    "max-request-bytes",
    "max-list-bytes-in-flight",
    "max-watchers-per-connection",
    "list-cache-bytes",
    "max-client-connections",
    "max-waiting-requests",
    "max-waiting-bytes",
    "rate-limit",
    "max-concurrent-streams",
    "grpc-keepalive-min-time",
    "grpc-keepalive-interval",
    "grpc-keepalive-timeout",
    "enable-grpc-gateway",
    "enable-grpc-reflection",
    "strict-reconfig-check",
    "pre-vote",
    "leader-priority",
    "max-learners",
    "learner-auto-promote",
    "replace-lost-member",
    "auto-compaction-mode",
    "auto-compaction-retention",
    "auto-compaction-on-quota",
    "initial-auto-compaction-on-quota",
    "compaction-batch-limit",
    "compaction-sleep-interval",
    "scrub-interval",
    "scrub-rate-bytes",
    "corrupt-check-time",
    "compact-hash-check-time",
    "watch-progress-notify-interval",
    "bootstrap-defrag-threshold-megabytes",
    "client-cert-auth",
    "auto-tls",
    "peer-client-cert-auth",
    "peer-auto-tls",
    "peer-skip-client-san-verification",
    "self-signed-cert-validity",
    "cipher-suites",
    "tls-min-version",
    "tls-max-version",
    "auth-token-ttl",
    "bcrypt-cost",
    "log-level",
    "log-format",
    "enable-log-rotation",
    "log-rotation-config-json",
    "audit-log-rotation-config-json",
    "enable-distributed-tracing",
    "distributed-tracing-service-name",
    "distributed-tracing-sampling-rate",
    "warning-unary-request-duration",
    "warning-apply-duration",
    "console",
    "metrics",
)
PRIORITY: Final = "leader-priority"
"""Reported like the others, but not copied: it describes one member."""
FILE: Final = "FILE"
NAMES: Final = "NAMES"
SENSITIVE: Final[Mapping[str, str]] = {
    "rate-limit-overrides": NAMES,
    "cors": NAMES,
    "host-whitelist": NAMES,
    "cert-file": FILE,
    "key-file": FILE,
    "trusted-ca-file": FILE,
    "client-crl-file": FILE,
    "client-cert-allowed-hostname": NAMES,
    "peer-cert-file": FILE,
    "peer-key-file": FILE,
    "peer-trusted-ca-file": FILE,
    "peer-crl-file": FILE,
    "peer-cert-allowed-cn": NAMES,
    "peer-cert-allowed-hostname": NAMES,
    "peer-client-cert-file": FILE,
    "peer-client-key-file": FILE,
    "auth-token": FILE,
    "log-outputs": FILE,
    "audit-log": FILE,
    "distributed-tracing-address": NAMES,
}
"""Setting -> the placeholder for its paths or names."""
_STREAMS: Final = frozenset({"-", "default", "stdout", "stderr"})


def shared_of(values: Mapping[str, Any]) -> dict[str, str]:
    """Flag name -> value as on a command line, for settings that differ from their default."""
    settings = (SETTINGS[name] for name in (*PLAIN, *SENSITIVE))
    return {
        each.name: each.kind.format(values[each.name]) for each in settings if values[each.name] != each.default_value()
    }


def redacted(settings: Mapping[str, str]) -> dict[str, str]:
    """The settings with paths and names replaced by placeholders."""
    return {name: _redacted(name, text) if name in SENSITIVE else text for name, text in settings.items()}


def _redacted(name: str, text: str) -> str:
    if name == "auth-token":
        options = (part.partition("=") for part in text.split(","))
        return ",".join(key + equals + (FILE if key.endswith("-key") else value) for key, equals, value in options)
    if name in ("audit-log", "log-outputs"):
        return ",".join(dict.fromkeys(part if part in _STREAMS else FILE for part in text.split(",")))
    return SENSITIVE[name]
