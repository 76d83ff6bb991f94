"""Draws the headline of each row as a bar: how many times better than etcd the others are."""

from __future__ import annotations

import math
from html import escape
from itertools import cycle
from typing import Final

from bench.reference.metrics import advantage, against_the_better_etcd, series_of
from bench.reference.results import Results

_WIDTH: Final = 820
_PLOT_LEFT, _PLOT_RIGHT, _PLOT_TOP = 370, 770, 60
_BAR, _GAP = 13, 10
_COLORS: Final = ("#8ab4e8", "#1f5fa8")


def chart(results: Results) -> str:
    """SVG. The scale is logarithmic, so that half as good is as long a bar as twice as good."""
    baseline, subjects = results.names[0], results.ours
    headlines = [against_the_better_etcd(series_of(results, row)[0]) for row in results.plan.chosen_rows]
    ratios = [[advantage(series, subject, baseline) or 1.0 for subject in subjects] for series in headlines]
    exponents = [math.log2(ratio) for row in ratios for ratio in row]
    low, high = math.floor(min(-1, *exponents)), math.ceil(max(1, *exponents))
    row_height = len(subjects) * _BAR + _GAP
    bottom = _PLOT_TOP + len(headlines) * row_height

    def x_of(ratio: float) -> float:
        return _PLOT_LEFT + (math.log2(ratio) - low) / (high - low) * (_PLOT_RIGHT - _PLOT_LEFT)

    parts = [
        (
            f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {_WIDTH} {bottom + 30}" width="{_WIDTH}"'
            ' font-family="sans-serif" font-size="12" fill="#222">'
        ),
        _rectangle(0, 0, _WIDTH, bottom + 30, "#fff"),
        _text(_WIDTH / 2, 22, f"How many times better than {baseline} (left of 1x: worse)", "middle"),
    ]
    for number, (subject, color) in enumerate(zip(subjects, cycle(_COLORS))):
        left = _PLOT_LEFT + 130 * number
        parts += [_rectangle(left, 34, 11, 11, color), _text(left + 16, 44, f"raftkv, {subject}")]
    for exponent in range(low, high + 1):
        x = x_of(2.0**exponent)
        parts.append(_rectangle(x - 0.5, _PLOT_TOP - 5, 1, bottom - _PLOT_TOP + 5, "#ddd" if exponent else "#222"))
        parts.append(_text(x, bottom + 16, f"{2.0**exponent:g}x", "middle"))
    for number, (series, row) in enumerate(zip(headlines, ratios, strict=True)):
        top = _PLOT_TOP + number * row_height
        label = f"{series.workload}: {series.metric}"
        parts.append(_text(_PLOT_LEFT - 40, top + (row_height - _GAP) / 2 + 4, label, "end"))
        for index, (ratio, color) in enumerate(zip(row, cycle(_COLORS))):
            x, y = x_of(ratio), top + index * _BAR
            parts.append(_rectangle(min(x, x_of(1)), y, abs(x - x_of(1)), _BAR - 1, color))
            offset, anchor = (4, "start") if ratio >= 1 else (-4, "end")
            parts.append(_text(x + offset, y + _BAR - 3, f"{ratio:.2f}", anchor))
    return "\n".join([*parts, "</svg>\n"])


def _rectangle(x: float, y: float, width: float, height: float, color: str) -> str:
    return f'<rect x="{x:.1f}" y="{y:.1f}" width="{width:.1f}" height="{height:.1f}" fill="{color}"/>'


def _text(x: float, y: float, text: str, anchor: str = "start") -> str:
    return f'<text x="{x:.1f}" y="{y:.1f}" text-anchor="{anchor}">{escape(text)}</text>'
