"""The faults, the pace and the members' flags of a soak."""

from __future__ import annotations

from pathlib import Path
from typing import Final

from chaos.harness.member import Member
from chaos.rounds import Pace

FAULTS: Final = ("partition", "one-way", "latency", "reset", "bandwidth", "pause")
"""The default: those that restart no process, because a restart would hide a leak."""
OPERATIONS: Final = ("compaction", "quota", "certificates")
"""Part of every soak. `quota` also writes the bulk that brings the Raft log and the WAL to their full size."""
PACE: Final = Pace(slowdown=12.0, between_faults_s=(10.0, 20.0))
"""A light load, on a cluster that is healthy most of the time."""


def period_s(seconds: float) -> int:
    """The interval of scheduled work. Even a short run has several."""
    return max(1, min(60, int(seconds / 5)))


def audit_directory(member: Member) -> Path:
    return member.directory.with_name(f"{member.name}-audit")


def audit_flags(member: Member) -> tuple[str, ...]:
    audit_directory(member).mkdir(exist_ok=True)
    return (
        f"--audit-log={audit_directory(member) / 'audit.log'}",
        '--audit-log-rotation-config-json={"maxsize": 1, "maxbackups": 1}',
    )


def shared_flags(seconds: float) -> tuple[str, ...]:
    return (
        f"--scrub-interval={period_s(seconds)}s",
        f"--corrupt-check-time={period_s(seconds)}s",
        "--feature-gates=CompactHashCheck=true",
        "--rate-limit=10000",
        "--metrics=extensive",
        "--watch-progress-notify-interval=5s",
        # Every member keeps as much of the log as one that serves a backup, so its memory does not depend on where the
        # service is connected. Nor does it need a snapshot, which would restart its WAL and hide a leak there.
        "--snapshot-catchup-entries=1000000",
    )
