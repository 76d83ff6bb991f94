"""Writes what was run into a page of the docs, between marks that the page has."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

from bench.revision import version_of_checkout
from chaos.report.record import split
from tests.sim.bugs import Bug
from tests.sim.record import Record, Run

SEEDS: Final = '<!-- recorded, seeds: begin; `make sim SIM="--write PAGE"` replaces what is between these marks -->'
BUGS: Final = (
    '<!-- recorded, planted bugs: begin; `make sim SIM="--bugs --write PAGE"` replaces what is between these marks -->'
)

_HUNT: Final = re.compile(
    r"\*\*([\d,]+) seeds, ([\d,.]+) simulated hours, (none|\d+) failed.*\.\*\* .*"
    r" ([\d,]+) calls of clients were checked\. Seeds ([\d., ]+) of the sources `(\w+)`\."
    r"(?: Earlier sources: ([\d,]+) runs, ([\d,.]+) simulated hours\.)?"
)
"""See `write_seeds`."""


def check(path: Path) -> None:
    """Before a long hunt: is there a place for its result? Raises CannotRunError."""
    split(path, SEEDS)
    split(path, BUGS)


def write_seeds(path: Path, record: Record, command: str) -> None:
    runs = record.runs()
    hours = sum(run.simulated_s for run in runs) / 3600
    failed = [run.seed for run in runs if run.failure]
    result = f"{len(failed)} failed: {', '.join(map(str, failed[:20]))}" if failed else "none failed"
    summary = f"**{len(runs):,} seeds, {hours:,.1f} simulated hours, {result}.** {_when()}"
    calls = f"{sum(run.calls for run in runs):,} calls of clients were checked."
    seeds = f"Seeds {', '.join(_ranges([run.seed for run in runs]))} of the sources `{record.sources}`."
    earlier_runs, earlier_hours = _earlier(path, record.sources)
    earlier = ""
    if earlier_runs:
        earlier = f" Earlier sources: {earlier_runs:,} runs, {earlier_hours:,.1f} simulated hours."
        earlier += f" In all: {earlier_runs + len(runs):,} runs, {earlier_hours + hours:,.1f} simulated hours."
    _write(path, SEEDS, [f"{summary} {calls} {seeds}{earlier}"], command)


def _earlier(path: Path, sources: str) -> tuple[int, float]:
    """Runs and simulated hours of all other sources that the page knows."""
    found = _HUNT.search(path.read_text(encoding="utf-8"))
    if found is None:
        return 0, 0.0
    runs, hours = _number(found[7] or "0"), _number(found[8] or "0")
    if found[6] != sources:
        runs, hours = runs + _number(found[1]), hours + _number(found[2])
    return int(runs), hours


def _number(text: str) -> float:
    return float(text.replace(",", ""))


def _ranges(seeds: list[int]) -> Iterator[str]:
    """`seeds` are in order."""
    first = 0
    for at, seed in enumerate(seeds, 1):
        if at == len(seeds) or seeds[at] != seed + 1:
            yield f"{seeds[first]}..{seed}"
            first = at


def continue_seeds(path: Path, record: Record) -> None:
    """Take over a hunt of another machine, or from before `make clean`. The page has only its sums, so each seed gets
    its share of them."""
    found = _HUNT.search(path.read_text(encoding="utf-8"))
    if found is None or found[3] != "none" or found[6] != record.sources or record.runs():
        return
    ends = [tuple(map(int, each.split(".."))) for each in found[5].split(", ")]
    seeds = [seed for first, last in ends for seed in range(first, last + 1)]
    hours, calls = _number(found[2]), int(_number(found[4]))
    for at, seed in enumerate(seeds):
        of_calls = calls // len(seeds) + (at < calls % len(seeds))
        record.note(Run("", seed, "", hours * 3600 / len(seeds), of_calls))


def write_bugs(path: Path, record: Record, bugs: Iterable[Bug], command: str) -> None:
    rows, found = [], 0
    for bug in sorted(bugs, key=lambda each: each.kind):
        runs = record.runs(bug.name)
        hits = [run for run in runs if run.failure]
        found += bool(hits)
        seeds = str(hits[0].seed) if hits else f"none of {len(runs)}"
        rows.append(f"| {bug.about} | {bug.kind} | {seeds} |")
    table = ["| planted bug | class | first seed that fails |", "|---|---|---|", *rows]
    _write(path, BUGS, [f"**{found} of {len(rows)} planted bugs were found.** {_when()}", "", *table], command)


def _when() -> str:
    return f"{datetime.now(UTC):%Y-%m-%d %H:%M} UTC, version `{version_of_checkout()}`."


def _write(path: Path, begin: str, lines: list[str], command: str) -> None:
    before, after = split(path, begin)
    text = "\n".join([*lines, "", "```console", f"$ {command}", "```", ""])
    path.write_text(f"{before}\n{text}{after}", encoding="utf-8")
