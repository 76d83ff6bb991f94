"""Writes the result of a run into a page of the docs, between two markers."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Final

from chaos.checkers.verdict import Result
from chaos.errors import CannotRunError
from chaos.report.page import duration
from chaos.report.results import Report

_END: Final = "<!-- recorded: end -->"


def _begin(members: int) -> str:
    return (
        f"<!-- recorded, {members} members: begin; `python -m chaos --write` replaces what is between these marks -->"
    )


def check(path: Path, members: int) -> None:
    """Verifies before a long run that the page has the markers. Raises CannotRunError."""
    split(path, _begin(members))


def write(path: Path, report: Report, command: str) -> None:
    before, after = split(path, _begin(report.members))
    path.write_text(f"{before}\n{text(report, command)}{after}", encoding="utf-8")


def split(path: Path, begin: str) -> tuple[str, str]:
    """The page up to the `begin` marker, and from the end marker on. Raises CannotRunError if one is missing."""
    try:
        before, found, rest = path.read_text(encoding="utf-8").partition(begin)
    except OSError as error:
        raise CannotRunError(f"--write: {error}") from error
    _, end, after = rest.partition(_END)
    if not found or not end:
        raise CannotRunError(f"--write {path}: the page needs these two lines:\n{begin}\n{_END}")
    return before + begin, end + after


def text(report: Report, command: str) -> str:
    calls = sum(sum(counts) for counts in report.counts.values())
    state = "interrupted" if report.interrupted else "complete"
    summary = (
        f"**{report.members} members, {duration(report.took_s)}, {state}.** Version"
        f" `{report.version}`, {report.security}, on {os.cpu_count()} cores."
        f" {report.injected:,} faults and operations, {calls:,} calls,"
        f" {report.rounds} rounds of faults, recovery and checking."
    )
    rest = [each for each in report.verdicts if each.result is not Result.PASSED]
    lines = [
        f"{summary} {len(report.verdicts) - len(rest)} of {len(report.verdicts)} rules passed.",
        *(f"- **{each.result}**: {each.workload}: {each.law} ({each.checked})" for each in rest),
        f"Command: `{command}`",
        "",
    ]
    return "\n".join(lines)
