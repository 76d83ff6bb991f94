"""Suggestions for misspelt names."""

from __future__ import annotations

from collections.abc import Iterable


def nearest(name: str, names: Iterable[str], cutoff: float = 0.7) -> str:
    """The known name that is most similar to `name`, or empty. `cutoff`: the minimum similarity, up to 1."""
    import difflib  # imported lazily: only needed after a typo

    plain = name.replace("_", "-").lower().lstrip("-").removeprefix("etcd-")
    matches = difflib.get_close_matches(plain, sorted(names), n=1, cutoff=cutoff)
    return matches[0] if matches else ""
