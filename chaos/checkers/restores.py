"""Checks that a restored cluster gives out no revision twice, and that no watcher misses the restore."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from chaos.checkers.verdict import Verdict, verdict


class Write(NamedTuple):
    restores: int
    """How many had been made when it was acknowledged."""
    revision: int


class Copy(NamedTuple):
    """A watcher's copy of the keys."""

    keys: Mapping[bytes, bytes]
    compactions: int
    """How often its watch has ended as compacted."""


def check(
    restores: int, writes: Sequence[Write], stored: Mapping[bytes, bytes], copies: Mapping[str, Copy]
) -> list[Verdict]:
    reused = []
    for number in range(1, restores + 1):
        before = max(each.revision for each in writes if each.restores < number)
        after = min(each.revision for each in writes if each.restores == number)
        if after <= before:
            reused.append(f"a write got revision {after} after restore {number}, and one before it {before}")
    missed = []
    for name, copy in copies.items():
        if copy.compactions != restores:
            missed.append(f"the watch at {name} ended as compacted {copy.compactions} times in {restores} restores")
        if wrong := sorted({key for key, _ in copy.keys.items() ^ stored.items()}):
            missed.append(f"the watcher at {name} has {len(wrong)} wrong keys, such as {wrong[0].decode()}")
    return [
        verdict("restore", "no revision is given out twice", f"{len(writes):,} writes, {restores} restores", reused),
        verdict("restore", "watchers are told to list again", f"{len(copies)} watchers", missed),
    ]
