"""Writes simulation results between the markers in a documentation page."""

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
from tests.sim.runner import is_detection

SEEDS: Final = '<!-- recorded, seeds: begin; `make sim SIM="--write PAGE"` replaces what is between these marks -->'
BUGS: Final = (
    '<!-- recorded, planted bugs: begin; `make sim SIM="--bugs --write PAGE"` replaces what is between these marks -->'
)

_SUMMARY: Final = re.compile(
    r"\*\*([\d,]+) seeds, ([\d,.]+) simulated hours, (none|\d+) failed.*\.\*\* .*"
    r" ([\d,]+) client calls were checked\. Seeds ([\d., ]+), source digest `(\w+)`\."
)
"""See `write_seeds`."""


def check(path: Path) -> None:
    """Check that the page has its markers before a long search starts. Raises CannotRunError."""
    split(path, SEEDS)
    split(path, BUGS)


def write_seeds(path: Path, record: Record, command: str) -> None:
    runs = record.runs()
    hours = sum(run.simulated_s for run in runs) / 3600
    failed = [run.seed for run in runs if run.failure]
    result = f"{len(failed)} failed: {', '.join(map(str, failed[:20]))}" if failed else "none failed"
    summary = f"**{len(runs):,} seeds, {hours:,.1f} simulated hours, {result}.** {_when()}"
    calls = f"{sum(run.calls for run in runs):,} client calls were checked."
    seeds = f"Seeds {', '.join(_ranges([run.seed for run in runs]))}, source digest `{record.sources}`."
    _write(path, SEEDS, [f"{summary} {calls} {seeds}"], command)


def _number(text: str) -> float:
    return float(text.replace(",", ""))


def _ranges(seeds: list[int]) -> Iterator[str]:
    """`seeds` must be sorted."""
    first = 0
    for at, seed in enumerate(seeds, 1):
        if at == len(seeds) or seeds[at] != seed + 1:
            yield f"{seeds[first]}..{seed}"
            first = at


def resume_seeds(path: Path, record: Record) -> None:
    """Resume a search from another machine, or from before `make clean`. The page has only totals, so they are divided
    evenly among the seeds."""
    found = _SUMMARY.search(path.read_text(encoding="utf-8"))
    if found is None or found[3] != "none" or found[6] != record.sources or record.runs():
        return
    ends = [tuple(map(int, each.split(".."))) for each in found[5].split(", ")]
    seeds = [seed for first, last in ends for seed in range(first, last + 1)]
    hours, calls = _number(found[2]), int(_number(found[4]))
    for at, seed in enumerate(seeds):
        of_calls = calls // len(seeds) + (at < calls % len(seeds))
        record.note(Run("", seed, "", hours * 3600 / len(seeds), of_calls))


def write_bugs(path: Path, record: Record, bugs: Iterable[Bug], command: str) -> None:
    names = [bug.name for bug in bugs]
    missed = [f"`{name}`" for name in names if not any(is_detection(name, run.failure) for run in record.runs(name))]
    summary = f"**{len(names) - len(missed)} of {len(names)} planted bugs were found.** {_when()}"
    _write(path, BUGS, [f"{summary} Not found: {', '.join(missed)}." if missed else summary], command)


def _when() -> str:
    return f"{datetime.now(UTC):%Y-%m-%d %H:%M} UTC, version `{version_of_checkout()}`."


def _write(path: Path, begin: str, lines: list[str], command: str) -> None:
    before, after = split(path, begin)
    text = "\n".join([*lines, "", "```console", f"$ {command}", "```", ""])
    path.write_text(f"{before}\n{text}{after}", encoding="utf-8")
