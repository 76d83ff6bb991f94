"""Network faults by name: which links `isolate`, `split`, `cut` and `delay` affect.

A `Network` applies them: `proxies` for a local cluster, `toxiproxy` under Compose. Faults add up until they are healed,
and never affect clients.
"""

from __future__ import annotations

import string
from collections.abc import Mapping, Sequence, Set
from itertools import combinations
from typing import NamedTuple, Protocol

from raftkv.errors import UsageError

Pair = tuple[str, str]
"""The link between two members, in both directions. The names are sorted."""


class Faults(NamedTuple):
    cut: Set[Pair]
    delays_ms: Mapping[Pair, int]

    def lines(self) -> list[str]:
        """One line for each kind of fault."""
        groups = {"cut": sorted(self.cut)}
        for pair, delay_ms in sorted(self.delays_ms.items()):
            if delay_ms and pair not in self.cut:
                groups.setdefault(f"delayed by {delay_ms} ms each way", []).append(pair)
        return [f"{what}: {', '.join(map('-'.join, pairs))}" for what, pairs in groups.items() if pairs]


class Network(Protocol):
    """The links of a cluster. Changes have taken effect when they return. All methods raise StartError."""

    names: Sequence[str]

    def leader(self) -> str: ...

    def faults(self) -> Faults: ...

    def cut(self, pairs: Set[Pair]) -> None: ...

    def delay(self, pairs: Set[Pair], delay_ms: int) -> None: ...

    def heal(self) -> None: ...


def pair_of(one: str, other: str) -> Pair:
    return min(one, other), max(one, other)


def between(network: Network, sides: Sequence[Sequence[str]]) -> set[Pair]:
    """The links between these sides. The remaining members form one more. Raises UsageError."""
    names = _resolve(network, [word for side in sides for word in side])
    side_of = dict(zip(names, (number for number, side in enumerate(sides) for _ in side), strict=True))
    pairs = {(one, other) for one, other in links_of(network, ()) if side_of.get(one) != side_of.get(other)}
    if not pairs:
        raise UsageError("all members are on the same side", "Leave some out: they form the other side")
    return pairs


def links_of(network: Network, members: Sequence[str]) -> set[Pair]:
    """All links, those of one member, or the one between two members. Raises UsageError."""
    ends = set(_resolve(network, members))
    return {pair for pair in combinations(sorted(network.names), 2) if ends <= set(pair)}


def _resolve(network: Network, words: Sequence[str]) -> list[str]:
    """Each word is a name, a number, or `leader`."""
    known = {word: name for name in network.names for word in (name, name.lstrip(string.ascii_letters))}
    names: list[str] = []
    for word in words:
        name = network.leader() if word == "leader" else known.get(word)
        if name is None:
            raise UsageError(f"there is no member {word!r}", f"Choose one of {', '.join(network.names)}, or leader")
        if name in names:
            is_leader = "leader" in (word, words[names.index(name)])
            raise UsageError(f"{name}{', the leader,' if is_leader else ''} is named twice", "Name different members")
        names.append(name)
    return names
