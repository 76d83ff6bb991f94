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

    def ratio(self, subject: str, baseline: str) -> float | None:
        own, base = self.median(subject), self.median(baseline)
        return own / base if own is not None and base else None

    def cell(self, subject: str, baseline: str, *, spread: bool = True) -> str:
        """The median, half the range of the rounds, and the ratio to the baseline."""
        median, ratio = self.median(subject), self.ratio(subject, baseline)
        if median is None:
            return "failed" if subject in self.values else ""
        values = self.values[subject]
        text = number(median) + self.unit
        if spread and len(values) > 1 and median:
            text += f" ±{(max(values) - min(values)) / 2 / median:.0%}"
        return text if subject == baseline or ratio is None else f"{text} ({ratio:.2f}x)"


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
