"""Writes the result of a whole run of etcd's tests between the markers in a page of the manual."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Final

from chaos.report.record import split
from tests.e2e.upstream.reasons import Outcome, Reasons

BEGIN: Final = (
    '<!-- recorded, upstream: begin; `make upstream UPSTREAM="--write PAGE"` replaces what is between these marks -->'
)


def check(path: Path) -> None:
    """Verifies before the long run that the page has the markers. Raises CannotRunError."""
    split(path, BEGIN)


def write(path: Path, results: Mapping[str, Outcome], known: Reasons, conditions: str) -> None:
    """Raises CannotRunError."""
    counts = Counter(results.values())
    totals = f"{counts['passed']} passed, {counts['failed']} failed and {counts['skipped']} were skipped"
    lines = [
        f"**Of {len(results)} test functions, {totals}.** {conditions}",
        "",
        "| functions | outcome | why |",
        "|--:|---|---|",
        *(f"| {count} | {outcome} | {why} |" for count, outcome, why in _rows(results, known) if count),
    ]
    before, after = split(path, BEGIN)
    path.write_text("\n".join((before, *lines, after)), encoding="utf-8")


def _rows(results: Mapping[str, Outcome], known: Reasons) -> Iterator[tuple[int, Outcome, str]]:
    """A reason counts only those of its functions that had its outcome in this run."""
    for name in known.unexplained(results):
        yield 1, results[name], f"**No reason is known** for `{name}`."
    for reason in known.groups:
        yield sum(results.get(name) == reason.outcome for name in reason.functions), reason.outcome, reason.why
