"""The plan of a run: the schedule of faults and operations. It is generated from the seed before the cluster starts.

A step only says "the leader"; the nemesis finds out which member that is. Everything else (faults, order, times,
strengths, which follower) is the same for the same seed.
"""

from __future__ import annotations

import random
from collections.abc import Collection, Sequence
from enum import StrEnum
from typing import Final, NamedTuple


class Target(StrEnum):
    LEADER = "leader"
    FOLLOWER = "follower"
    ALL = "all"


class FaultSpec(NamedTuple):
    """One kind of fault on one kind of target. `group` is its name in --faults."""

    group: str
    fault: str
    target: Target
    lasts_s: tuple[float, float]


_ELECTION_S: Final = (2.8, 4.8)
"""Longer than an election, so that the old leader may still believe that it leads."""
_LEADER_PAUSE_S: Final = (2.8, 4.2)
"""As above, but much shorter than the TTL of leases: see `chaos.workloads.lease`."""
_DEFAULT_S: Final = (1.5, 4.0)
_DOWNTIME_S: Final = (0.2, 2.5)

FAULTS: Final = (
    FaultSpec("partition", "cut", Target.LEADER, _ELECTION_S),
    FaultSpec("partition", "cut", Target.FOLLOWER, _ELECTION_S),
    FaultSpec("partition", "cut-one-link", Target.LEADER, _ELECTION_S),
    FaultSpec("one-way", "mute", Target.LEADER, _ELECTION_S),
    FaultSpec("one-way", "deafen", Target.LEADER, _ELECTION_S),
    FaultSpec("one-way", "mute", Target.FOLLOWER, _DEFAULT_S),
    FaultSpec("one-way", "deafen", Target.FOLLOWER, _DEFAULT_S),
    FaultSpec("one-way", "lag", Target.LEADER, _DEFAULT_S),
    FaultSpec("latency", "delay", Target.ALL, _DEFAULT_S),
    FaultSpec("latency", "delay", Target.LEADER, _DEFAULT_S),
    FaultSpec("reset", "reset", Target.LEADER, _DEFAULT_S),
    FaultSpec("bandwidth", "throttle", Target.LEADER, _DEFAULT_S),
    FaultSpec("kill", "kill", Target.LEADER, _DOWNTIME_S),
    FaultSpec("kill", "kill", Target.FOLLOWER, _DOWNTIME_S),
    FaultSpec("kill", "kill", Target.ALL, _DOWNTIME_S),
    FaultSpec("pause", "pause", Target.LEADER, _LEADER_PAUSE_S),
    FaultSpec("pause", "pause", Target.FOLLOWER, _DEFAULT_S),
)
"""Each is used once before any is repeated, in an order that depends on the seed. 60 s are enough for all."""

_OPERATION_S: Final = (2.0, 4.0)

OPERATIONS: Final = (
    FaultSpec("members", "replace", Target.LEADER, _OPERATION_S),
    FaultSpec("members", "replace", Target.FOLLOWER, _OPERATION_S),
    FaultSpec("members", "lose", Target.FOLLOWER, _OPERATION_S),
    FaultSpec("members", "wipe", Target.LEADER, _OPERATION_S),
    FaultSpec("members", "learn", Target.FOLLOWER, _OPERATION_S),
    FaultSpec("members", "move-leader", Target.LEADER, _OPERATION_S),
    FaultSpec("corruption", "corrupt", Target.LEADER, _OPERATION_S),
    FaultSpec("corruption", "corrupt", Target.FOLLOWER, _OPERATION_S),
    FaultSpec("compaction", "compact", Target.ALL, _OPERATION_S),
    FaultSpec("compaction", "defragment", Target.LEADER, _OPERATION_S),
    FaultSpec("compaction", "defragment", Target.FOLLOWER, _OPERATION_S),
    FaultSpec("quota", "fill", Target.ALL, _OPERATION_S),
    FaultSpec("certificates", "renew", Target.ALL, _OPERATION_S),
    FaultSpec("backup", "restore", Target.ALL, _OPERATION_S),
)
"""Administrative operations, which run concurrently with the faults. A slow machine completes fewer of them in a
minute."""

DESCRIPTIONS: Final = {
    "partition": "a member is isolated from all others, or the leader from one follower",
    "one-way": "data from a member is dropped (mute) or delayed (lag), or data to it is dropped (deafen)",
    "latency": "20-200 ms more on every link or on the leader's, with jitter",
    "reset": "repeated TCP resets on the leader's links",
    "bandwidth": "the leader's links throttled to 2-50 KB/s",
    "kill": "kill -9 of the leader, a follower, or all members; then a restart",
    "pause": "SIGSTOP of the leader or a follower; then SIGCONT",
    "members": "members are replaced, lose their disk, or join as learners; leadership is transferred",
    "corruption": "flipped bits, zeroed sectors, misdirected or lost writes on one member; by default not for etcd",
    "compaction": "old revisions are compacted, members defragmented",
    "quota": "the store is filled until it rejects writes, then space is freed",
    "certificates": "every member gets a new certificate",
    "backup": "a backup is taken, restored to a separate member, and compared; at the end, all are restored twice",
}
"""Group -> a line for the help text."""

BETWEEN_OPERATIONS_S: Final = (5.0, 9.0)

FIRST_S: Final = 1.5
"""Time without faults at the start."""
BETWEEN_S: Final = (2.6, 3.9)
"""From the start of a fault to the start of the next. Some overlap."""
LAST_S: Final = 1.0
"""No step starts later than this before the end."""


class Step(NamedTuple):
    number: int
    at_s: float
    lasts_s: float
    fault: str
    target: Target
    pick: float
    """In [0, 1): selects one of several members."""
    strength: float
    """In [0, 1), for faults with a strength."""


def generate(
    seed: int | str, seconds: float, groups: Collection[str], between_s: tuple[float, float] = BETWEEN_S
) -> list[Step]:
    """The faults of a run in order of time. All end before `seconds`."""
    return _generate(
        random.Random(f"{seed}/plan"), seconds, [spec for spec in FAULTS if spec.group in groups], between_s
    )


def generate_operations(seed: int | str, seconds: float, groups: Collection[str]) -> tuple[list[Step], list[Step]]:
    """The operations that cost a member its data, and all others. Each list runs in order; `at_s` is the earliest
    time."""
    specs = [spec for spec in OPERATIONS if spec.group in groups]
    members = [spec for spec in specs if spec.group in ("members", "corruption")]
    others = [spec for spec in specs if spec not in members]
    return (
        _generate(random.Random(f"{seed}/members"), seconds, members, BETWEEN_OPERATIONS_S),
        _generate(random.Random(f"{seed}/operations"), seconds, others, BETWEEN_OPERATIONS_S),
    )


def _generate(
    rng: random.Random, seconds: float, specs: Sequence[FaultSpec], between_s: tuple[float, float]
) -> list[Step]:
    steps: list[Step] = []
    remaining: list[FaultSpec] = []
    at_s = FIRST_S
    while specs and at_s < seconds - LAST_S:
        if not remaining:
            remaining = _shuffled(specs, rng)
        spec = remaining.pop()
        lasts_s = min(rng.uniform(*spec.lasts_s), seconds - at_s)
        step = Step(len(steps), at_s, lasts_s, spec.fault, spec.target, rng.random(), rng.random())
        steps.append(step)
        at_s += rng.uniform(*between_s)
    return steps


def _shuffled(specs: Sequence[FaultSpec], rng: random.Random) -> list[FaultSpec]:
    shuffled = list(specs)
    rng.shuffle(shuffled)
    return shuffled
