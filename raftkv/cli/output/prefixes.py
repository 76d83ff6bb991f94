"""Lays out a tree of prefixes for a terminal."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Any, Final

from raftkv.display.escape import visible_name

if TYPE_CHECKING:
    from raftkv.prefix_tree import Counted

OTHER_KEYS: Final = "(other keys)"


def outline(totals: list[Counted], order: Callable[[Counted], Any]) -> list[tuple[str, list[int]]]:
    """Labels and counters: each prefix is indented below its parent, and siblings are sorted by `order`. The top level
    adds up to the total. `totals`: from `PrefixTree.totals`."""
    children: dict[bytes, list[Counted]] = {prefix: [] for prefix, _ in totals}
    (root, total), *below = totals
    path = [root]
    for prefix, counts in below:
        while not prefix.startswith(path[-1]):
            path.pop()
        children[path[-1]].append((prefix, counts))
        path.append(prefix)

    def lines(parent: bytes, indent: str) -> Iterator[tuple[str, list[int]]]:
        for prefix, counts in sorted(children[parent], key=order):
            if [counts] == [each for _, each in children[prefix]]:  # its only child says the same, more precisely
                yield from lines(prefix, indent)
            else:
                yield indent + visible_name(prefix), counts
                yield from lines(prefix, f"{indent}  ")

    rest = [count - sum(counts[at] for _, counts in children[root]) for at, count in enumerate(total)]
    return [*lines(root, ""), *([(OTHER_KEYS, rest)] if any(rest) else [])]
