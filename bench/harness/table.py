"""Compares subjects in a table that reads well both on a terminal and as Markdown."""

from __future__ import annotations

import math
import statistics
from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple


class Series(NamedTuple):
    """One metric of one workload: a line of the table."""

    workload: str
    metric: str
    unit: str
    """Appended to each number as it is."""
    values: Mapping[str, Sequence[float]]
    """Subject -> one value for each round. Missing: the metric does not apply. Empty: a measurement failed."""
    higher_is_better: bool = False

    def median(self, subject: str) -> float | None:
        values = self.values.get(subject)
        return statistics.median(values) if values else None

    def ratios(self, subject: str, baseline: str) -> list[float]:
        """One for each round: only values that were measured close together are compared."""
        pairs = zip(self.values.get(subject, ()), self.values.get(baseline, ()), strict=False)
        return [own / base for own, base in pairs if base]

    def ratio(self, subject: str, baseline: str) -> float | None:
        """Of the two medians, so that it agrees with the values that are shown."""
        own, base = self.median(subject), self.median(baseline)
        return own / base if own is not None and base else None

    def value(self, subject: str) -> str:
        """The subject's median with its unit."""
        median = self.median(subject)
        if median is None:
            return "failed" if subject in self.values else ""
        return number(median) + self.unit

    def cell(self, subject: str, baseline: str) -> str:
        """The subject's median, its ratio to the baseline's, and the range of the rounds' ratios."""
        ratio, ratios = self.ratio(subject, baseline), self.ratios(subject, baseline)
        if subject == baseline or ratio is None:
            return self.value(subject)
        spread = f", {min(ratios):.2f}-{max(ratios):.2f}" if len(ratios) > 1 else ""
        return f"{self.value(subject)} ({ratio:.2f}x{spread})"


def number(value: float) -> str:
    """Three significant digits."""
    if value == 0:
        return "0"
    decimals = 2 - math.floor(math.log10(abs(value)))
    return f"{round(value, decimals):,.{max(decimals, 0)}f}"


def comparison(all_series: Iterable[Series], subjects: Sequence[str]) -> str:
    """Ratios are to the first subject."""
    lines, previous = [["workload", "metric", *subjects]], ""
    for series in all_series:
        cells = (series.cell(subject, subjects[0]) for subject in subjects)
        lines.append([series.workload if series.workload != previous else "", series.metric, *cells])
        previous = series.workload
    return markdown(lines, labels=2)


def markdown(lines: Sequence[Sequence[str]], labels: int) -> str:
    """The first line is the header. The first `labels` columns are aligned left, the others right."""
    widths = [max(3, *map(len, column)) for column in zip(*lines, strict=True)]
    rule = ["-" * width if column < labels else "-" * (width - 1) + ":" for column, width in enumerate(widths)]

    def padded(cells: Sequence[str]) -> str:
        aligned = ((cell.ljust if column < labels else cell.rjust)(widths[column]) for column, cell in enumerate(cells))
        return f"| {' | '.join(aligned)} |"

    return "\n".join(map(padded, (lines[0], rule, *lines[1:])))
