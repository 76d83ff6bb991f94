"""The report of a run: tables on a terminal, aligned columns in a pipe, or JSON."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from dataclasses import asdict
from typing import Any, Final, NamedTuple

from rich.console import Console
from rich.markup import escape
from rich.table import Table as RichTable

from chaos.checkers.leaks import MIB
from chaos.checkers.verdict import Result
from chaos.report.results import Report, Used

_COLOURS: Final = {Result.PASSED: "green", Result.FAILED: "bold red", Result.UNDECIDED: "bold yellow"}


LAST_FAULTS: Final = 60


class Table(NamedTuple):
    """Cells as text. The columns in `numbers` are aligned to the right."""

    title: str
    head: tuple[str, ...]
    rows: Sequence[tuple[str, ...]]
    numbers: frozenset[int]


def timeline_table(report: Report) -> Table:
    """Only the last faults of a long run. The HTML report has more."""
    rows = [
        (
            f"{each.at_s:.1f}",
            f"{each.until_s - each.at_s:.1f}" if each.until_s else "-",
            each.fault,
            each.target,
            ", ".join(each.on),
            each.detail,
        )
        for each in report.timeline[-LAST_FAULTS:]
    ]
    return Table(
        "injected", ("start (s)", "duration (s)", "fault", "target", "members", "details"), rows, frozenset({0, 1})
    )


def counts_table(report: Report) -> Table:
    rows = [(name, *(f"{count:,}" for count in counts)) for name, counts in report.counts.items()]
    return Table("calls", ("workload", "ok", "failed", "unknown"), rows, frozenset({1, 2, 3}))


def verdict_table(report: Report) -> Table:
    rows = [(each.result.value, each.workload, each.law, each.checked) for each in report.verdicts]
    return Table("verdicts", ("", "workload", "rule", "checked"), rows, frozenset())


def soak_tables(report: Report) -> list[Table]:
    """Empty for other runs."""
    features = [(what, f"{count:,}") for what, count in report.features.items()]
    head = ("process", "resource", "start", "middle", "end", "rise of the floor")
    found = (
        Table("features", ("what", "count"), features, frozenset({1})),
        Table("resources", head, [_used_row(each) for each in report.used], frozenset({2, 3, 4, 5})),
    )
    return [table for table in found if table.rows]


def _used_row(used: Used) -> tuple[str, ...]:
    values = (used.start, used.middle, used.end, used.growth)
    cells = ("-" if value is None else f"{value / MIB:.1f} MiB" if used.is_bytes else str(value) for value in values)
    return (used.process, used.resource, *cells)


def tables(report: Report) -> list[Table]:
    return [timeline_table(report), counts_table(report), *soak_tables(report), verdict_table(report)]


def headline(report: Report) -> str:
    return (
        f"{report.subject} {report.version}, {report.members} members, {report.seconds:g} s of faults,"
        f" seed {report.seed}"
    )


def conclusion(report: Report) -> str:
    bad = [each for each in report.verdicts if each.result is not Result.PASSED]
    if not bad:
        return f"passed: {len(report.verdicts)} rules held"
    return f"FAILED: {len(bad)} of {len(report.verdicts)} rules were violated, or could not be checked"


def evidence_lines(report: Report) -> list[str]:
    lines = []
    for each in report.verdicts:
        if each.evidence:
            lines += ["", f"{each.result.value}: {each.workload}: {each.law}"]
            lines += (f"  {line}" for text in each.evidence for line in text.splitlines())
    return lines


def closing_lines(report: Report, command: str, paths: Mapping[str, str]) -> list[str]:
    """`paths` maps a description to the location of an output file."""
    return [conclusion(report), f"reproduce: {command}", *(f"{what}: {where}" for what, where in paths.items())]


# --- output formats ---------------------------------------------------------------------------------------------------


def plain(report: Report, command: str, paths: Mapping[str, str]) -> str:
    """Plain text, without colours."""
    parts = [headline(report)]
    for table in tables(report):
        parts += ["", table.title, *(_aligned(table))]
    parts += [*evidence_lines(report), "", *closing_lines(report, command, paths)]
    return "\n".join(parts)


def _aligned(table: Table) -> list[str]:
    grid = [table.head, *table.rows]
    widths = [max(len(row[column]) for row in grid) for column in range(len(table.head))]
    return [
        "  ".join(
            cell.rjust(width) if column in table.numbers else cell.ljust(width)
            for column, (cell, width) in enumerate(zip(row, widths, strict=True))
        ).rstrip()
        for row in grid
    ]


def print_pretty(console: Console, report: Report, command: str, paths: Mapping[str, str]) -> None:
    console.print(escape(headline(report)), style="bold", highlight=False)
    for table in tables(report):
        shown = RichTable(title=table.title, title_justify="left")
        for column, name in enumerate(table.head):
            shown.add_column(name, justify="right" if column in table.numbers else "left")
        for row in table.rows:
            shown.add_row(*(_coloured(cell) for cell in row))
        console.print(shown)
    for line in evidence_lines(report):
        console.print(escape(line), soft_wrap=True, highlight=False)
    colour = "green" if report.passed else "bold red"
    console.print()
    for number, line in enumerate(closing_lines(report, command, paths)):
        console.print(escape(line), style=colour if number == 0 else "", soft_wrap=True, highlight=False)


def _coloured(cell: str) -> str:
    for result, colour in _COLOURS.items():
        if cell == result.value:
            return f"[{colour}]{cell}[/]"
    return escape(cell)


def as_json(report: Report, command: str, directory: str) -> str:
    found: dict[str, Any] = asdict(report)
    del found["buckets"]  # thousands of lines, which only the page shows
    found["passed"] = report.passed
    found["command"] = command
    found["directory"] = directory or None
    found["counts"] = {name: counts._asdict() for name, counts in report.counts.items()}
    found["used"] = [each._asdict() for each in report.used]
    found["verdicts"] = [each._asdict() for each in report.verdicts]
    return json.dumps(found, indent=2)
