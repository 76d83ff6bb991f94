"""The plan of a run: which faults and operations come when. It is made from the seed before the cluster starts.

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


class Card(NamedTuple):
    """One kind of fault on one kind of target. `group` is its name in --faults."""

    group: str
    fault: str
    target: Target
    lasts_s: tuple[float, float]


_AN_ELECTION: Final = (2.8, 4.8)
"""Longer than an election, so that the old leader may still believe that it leads."""
_A_LONG_BREATH: Final = (2.8, 4.2)
"""As above, but much shorter than the TTL of leases: see `chaos.workloads.lease`."""
_A_WHILE: Final = (1.5, 4.0)
_DOWN: Final = (0.2, 2.5)

DECK: Final = (
    Card("partition", "cut", Target.LEADER, _AN_ELECTION),
    Card("partition", "cut", Target.FOLLOWER, _AN_ELECTION),
    Card("partition", "cut-one-link", Target.LEADER, _AN_ELECTION),
    Card("one-way", "mute", Target.LEADER, _AN_ELECTION),
    Card("one-way", "deafen", Target.LEADER, _AN_ELECTION),
    Card("one-way", "mute", Target.FOLLOWER, _A_WHILE),
    Card("one-way", "deafen", Target.FOLLOWER, _A_WHILE),
    Card("one-way", "lag", Target.LEADER, _A_WHILE),
    Card("latency", "delay", Target.ALL, _A_WHILE),
    Card("latency", "delay", Target.LEADER, _A_WHILE),
    Card("reset", "reset", Target.LEADER, _A_WHILE),
    Card("bandwidth", "throttle", Target.LEADER, _A_WHILE),
    Card("kill", "kill", Target.LEADER, _DOWN),
    Card("kill", "kill", Target.FOLLOWER, _DOWN),
    Card("kill", "kill", Target.ALL, _DOWN),
    Card("pause", "pause", Target.LEADER, _A_LONG_BREATH),
    Card("pause", "pause", Target.FOLLOWER, _A_WHILE),
)
"""Every card is used once before any is used again. The seed decides the order. 60 s are enough for all."""

_AN_OPERATION: Final = (2.0, 4.0)

OPERATIONS: Final = (
    Card("members", "replace", Target.LEADER, _AN_OPERATION),
    Card("members", "replace", Target.FOLLOWER, _AN_OPERATION),
    Card("members", "lose", Target.FOLLOWER, _AN_OPERATION),
    Card("members", "learn", Target.FOLLOWER, _AN_OPERATION),
    Card("members", "hand-over", Target.LEADER, _AN_OPERATION),
    Card("compaction", "compact", Target.ALL, _AN_OPERATION),
    Card("compaction", "defragment", Target.LEADER, _AN_OPERATION),
    Card("compaction", "defragment", Target.FOLLOWER, _AN_OPERATION),
    Card("quota", "fill", Target.ALL, _AN_OPERATION),
    Card("certificates", "renew", Target.ALL, _AN_OPERATION),
    Card("backup", "restore", Target.ALL, _AN_OPERATION),
)
"""What administrators do meanwhile. A slow machine gets through fewer of them in a minute."""

ABOUT: Final = {
    "partition": "a member cut off from all others, or the leader from one follower, both ways",
    "one-way": "data from a member is cut (mute) or late (lag), or data to it is cut (deafen)",
    "latency": "20-200 ms more on every link or on the leader's, with jitter",
    "reset": "TCP resets on the leader's links, again and again",
    "bandwidth": "the leader's links throttled to 2-50 KB/s",
    "kill": "kill -9 of the leader, a follower, or all at once; started again",
    "pause": "SIGSTOP of the leader or a follower; SIGCONT",
    "members": "members are replaced, lose their disk, come as learners; the leader hands over",
    "compaction": "old revisions are compacted, members defragmented",
    "quota": "the store is filled until it refuses writes, then room is made",
    "certificates": "every member gets a new certificate",
    "backup": "a backup is taken, restored to a member of its own, and compared",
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
    """0 to below 1: selects one of several members."""
    strength: float
    """0 to below 1, for faults with a strength."""


def draw(seed: int | str, seconds: float, groups: Collection[str]) -> list[Step]:
    """The faults of a run in order of time. All end before `seconds`."""
    return _draw(random.Random(f"{seed}/plan"), seconds, [card for card in DECK if card.group in groups], BETWEEN_S)


def draw_operations(seed: int | str, seconds: float, groups: Collection[str]) -> tuple[list[Step], list[Step]]:
    """Changes of members, and everything else. Each list is done in its order; `at_s` is the earliest time."""
    deck = [card for card in OPERATIONS if card.group in groups]
    members = [card for card in deck if card.group == "members"]
    others = [card for card in deck if card.group != "members"]
    return (
        _draw(random.Random(f"{seed}/members"), seconds, members, BETWEEN_OPERATIONS_S),
        _draw(random.Random(f"{seed}/operations"), seconds, others, BETWEEN_OPERATIONS_S),
    )


def _draw(rng: random.Random, seconds: float, deck: Sequence[Card], between_s: tuple[float, float]) -> list[Step]:
    steps: list[Step] = []
    hand: list[Card] = []
    at_s = FIRST_S
    while deck and at_s < seconds - LAST_S:
        if not hand:
            hand = _shuffled(deck, rng)
        card = hand.pop()
        lasts_s = min(rng.uniform(*card.lasts_s), seconds - at_s)
        step = Step(len(steps), at_s, lasts_s, card.fault, card.target, rng.random(), rng.random())
        steps.append(step)
        at_s += rng.uniform(*between_s)
    return steps


def _shuffled(deck: Sequence[Card], rng: random.Random) -> list[Card]:
    cards = list(deck)
    rng.shuffle(cards)
    return cards
