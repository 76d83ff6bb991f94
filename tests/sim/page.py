"""Writes simulation results between the markers in a documentation page."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final

from bench.revision import version_of_checkout
from chaos.report.record import split
from tests.sim.bugs import Bug
from tests.sim.record import Record
from tests.sim.runner import is_detection

SEEDS: Final = '<!-- recorded, seeds: begin; `make sim SIM="--write PAGE"` replaces what is between these marks -->'
BUGS: Final = (
    '<!-- recorded, planted bugs: begin; `make sim SIM="--bugs --write PAGE"` replaces what is between these marks -->'
)


def check(path: Path) -> None:
    """Check that the page has its markers before a long search starts. Raises CannotRunError."""
    split(path, SEEDS)
    split(path, BUGS)


def write_seeds(path: Path, record: Record, command: str) -> None:
    runs = record.runs()
    hours = sum(run.simulated_s for run in runs) / 3600
    failed = [run.seed for run in runs if run.failure]
    result = f"{len(failed)} failed: {', '.join(map(str, failed[:20]))}" if failed else "none failed"
    summary = f"**{len(runs):,} seeds, {hours:,.1f} simulated hours, {result}.** {_version()}"
    calls = f"{sum(run.calls for run in runs):,} client calls were checked."
    seeds = f"Seeds {', '.join(_ranges([run.seed for run in runs]))}."
    _write(path, SEEDS, f"{summary} {calls} {seeds}", command)


def _ranges(seeds: list[int]) -> Iterator[str]:
    """`seeds` must be sorted."""
    first = 0
    for at, seed in enumerate(seeds, 1):
        if at == len(seeds) or seeds[at] != seed + 1:
            yield f"{seeds[first]}..{seed}"
            first = at


def write_bugs(path: Path, record: Record, bugs: Iterable[Bug], command: str) -> None:
    names = [bug.name for bug in bugs]
    missed = [f"`{name}`" for name in names if not any(is_detection(name, run.failure) for run in record.runs(name))]
    summary = f"**{len(names) - len(missed)} of {len(names)} planted bugs were found.** {_version()}"
    _write(path, BUGS, f"{summary} Not found: {', '.join(missed)}." if missed else summary, command)


def _version() -> str:
    return f"Version `{version_of_checkout()}`."


def _write(path: Path, begin: str, summary: str, command: str) -> None:
    before, after = split(path, begin)
    path.write_text(f"{before}\n{summary}\nCommand: `{command}`\n{after}", encoding="utf-8")
