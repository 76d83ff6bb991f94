"""State hash comparisons and mismatches are counted."""

from __future__ import annotations

from concurrent.futures import Future
from types import SimpleNamespace
from typing import Any

from raftkv.server.integrity.divergence import Divergence


def test_checks_and_differences() -> None:
    hashes = {5: 55, 6: 66}
    applier: Any = SimpleNamespace(index=6, hashes=SimpleNamespace(at=hashes.get))
    inquiries: list[Any] = []
    raft: Any = SimpleNamespace(lifecycle=SimpleNamespace(spawn=inquiries.append, stopped=Future()))
    unused: Any = None
    divergence = Divergence(raft, applier, unused, unused, unused, unused, unused, unused)
    divergence.check(2, 5, 55)
    divergence.check(2, 4, 1)
    assert (divergence.checked, divergence.differed) == (1, 0), "the hash of entry 4 is no longer known"
    divergence.check(3, 6, 67)
    assert (divergence.checked, divergence.differed) == (2, 1)
    [inquiry] = inquiries
    inquiry.close()
