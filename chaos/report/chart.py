"""The timeline as SVG: leaders, faults, the rate of calls, and their latency.

All rows share one time axis. A long run has several seconds in each column.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping
from html import escape
from typing import Final

from chaos.faults import plan
from chaos.report.results import Bucket, Injected, Report

_WIDTH: Final = 1100
_LEFT: Final = 92
_RIGHT: Final = 12
_ROW: Final = 18
_GRAPH: Final = 90
_GAP: Final = 26
_COLUMNS: Final = 240
_GROUPS: Final[Mapping[str, str]] = {spec.fault: spec.group for spec in (*plan.FAULTS, *plan.OPERATIONS)}
_OPERATION_GROUPS: Final = frozenset(spec.group for spec in plan.OPERATIONS)


def timeline(report: Report) -> str:
    ends = [report.took_s, *(each.until_s for each in report.timeline), *(second + 1.0 for second in report.buckets)]
    axis = _Axis(max(1.0, *ends), report.bucket_s)
    parts: list[str] = []
    y = _leaders(parts, axis, report)
    y = _faults(parts, axis, report.timeline, y + _GAP)
    columns = axis.columns(report.buckets)
    y = _calls(parts, axis, columns, y + _GAP)
    y = _latency(parts, axis, columns, y + _GAP)
    _ticks(parts, axis, y)
    label = "Timeline of leaders, faults, calls and latency"
    return f'<svg viewBox="0 0 {_WIDTH} {y + 22:.0f}" role="img" aria-label="{label}">{"".join(parts)}</svg>'


class _Axis:
    def __init__(self, seconds: float, bucket_s: int) -> None:
        self.seconds: Final = seconds
        self.step_s: Final = math.ceil(seconds / _COLUMNS / bucket_s) * bucket_s
        """Seconds in one column of the graphs."""

    def x(self, at_s: float) -> float:
        return _LEFT + (_WIDTH - _LEFT - _RIGHT) * min(at_s, self.seconds) / self.seconds

    def columns(self, buckets: Mapping[int, Bucket]) -> list[tuple[float, float, Bucket]]:
        """(from x, to x, the calls in that column)."""
        found: dict[int, Bucket] = {}
        for second, bucket in buckets.items():
            found.setdefault(second // self.step_s, Bucket()).add(bucket)
        return [
            (self.x(column * self.step_s), self.x((column + 1) * self.step_s), found[column])
            for column in sorted(found)
        ]


def _bar(x: float, to: float, y: float, height: float, colour: str, title: str, opacity: float = 1.0) -> str:
    width = max(to - x, 1.2)
    tip = f"<title>{escape(title)}</title>" if title else ""
    return (
        f'<rect x="{x:.1f}" y="{y:.1f}" width="{width:.1f}" height="{height:.1f}" rx="1.5" fill="{colour}"'
        f' opacity="{opacity:g}">{tip}</rect>'
    )


def _text(x: float, y: float, text: str, anchor: str = "end") -> str:
    return f'<text x="{x:.1f}" y="{y:.1f}" text-anchor="{anchor}">{escape(text)}</text>'


def _leaders(parts: list[str], axis: _Axis, report: Report) -> float:
    """A row for each member, with a bar while it led."""
    names = sorted({name for _, name in report.leaders if name})
    y = 14.0
    parts.append(_text(0, y - 3, "leader", "start"))
    ends = [at_s for at_s, _ in report.leaders[1:]] + [report.took_s or axis.seconds]
    for name in names:
        parts.append(_text(_LEFT - 8, y + _ROW - 5, name))
        for (at_s, leader), until_s in zip(report.leaders, ends, strict=True):
            if leader == name:
                title = f"{name} led from {at_s:.1f} to {until_s:.1f} s"
                parts.append(_bar(axis.x(at_s), axis.x(until_s), y + 2, _ROW - 5, "var(--good)", title))
        y += _ROW
    return y


def _faults(parts: list[str], axis: _Axis, timeline: Iterable[Injected], y: float) -> float:
    """A row for each group of faults."""
    parts.append(_text(0, y - 3, "faults and operations", "start"))
    rows: dict[str, list[Injected]] = {}
    for each in timeline:
        rows.setdefault(_GROUPS.get(each.fault, each.fault), []).append(each)
    for group in (name for name in plan.DESCRIPTIONS if name in rows):
        parts.append(_text(_LEFT - 8, y + _ROW - 5, group))
        colour = "var(--work)" if group in _OPERATION_GROUPS else "var(--fault)"
        for each in rows[group]:
            until_s = each.until_s or axis.seconds
            title = f"{each.fault} {', '.join(each.on)}, {each.at_s:.1f} to {until_s:.1f} s. {each.detail}"
            parts.append(_bar(axis.x(each.at_s), axis.x(until_s), y + 2, _ROW - 5, colour, title, 0.8))
        y += _ROW
    return y


def _calls(parts: list[str], axis: _Axis, columns: list[tuple[float, float, Bucket]], y: float) -> float:
    """Successful calls, with failed and timed-out ones stacked on top."""
    peak = max((bucket.ok + bucket.failed for _, _, bucket in columns), default=0) or 1
    parts.append(_text(0, y - 3, "calls per second: successful, and failed or timed out", "start"))
    parts += [_text(_LEFT - 8, y + 10, f"{peak / axis.step_s:,.0f}"), _text(_LEFT - 8, y + _GRAPH, "0")]
    for x, to, bucket in columns:
        good, bad = (_GRAPH * count / peak for count in (bucket.ok, bucket.failed))
        rate = f"{bucket.ok / axis.step_s:,.0f} successful, {bucket.failed / axis.step_s:,.0f} failed"
        parts.append(_bar(x, to - 0.4, y + _GRAPH - good, good, "var(--calls)", rate))
        if bad:
            parts.append(_bar(x, to - 0.4, y + _GRAPH - good - bad, bad, "var(--bad)", rate))
    return y + _GRAPH


def _latency(parts: list[str], axis: _Axis, columns: list[tuple[float, float, Bucket]], y: float) -> float:
    """From the median to the 99th percentile, on a logarithmic scale from 0.1 ms to 10 s."""
    parts.append(_text(0, y - 3, "latency of successful calls: median to p99", "start"))

    def height(latency_ms: float) -> float:
        return y + _GRAPH * (1 - (math.log10(min(max(latency_ms, 0.1), 10_000)) + 1) / 5)

    for latency_ms, name in (
        (0.1, "0.1 ms"),
        (1, "1 ms"),
        (10, "10 ms"),
        (100, "100 ms"),
        (1000, "1 s"),
        (10_000, "10 s"),
    ):
        parts.append(_text(_LEFT - 8, height(latency_ms) + 4, name))
        parts.append(
            f'<line x1="{_LEFT}" x2="{_WIDTH - _RIGHT}" y1="{height(latency_ms):.1f}" y2="{height(latency_ms):.1f}"'
            ' stroke="var(--line)" stroke-width="0.7"/>'
        )
    for x, to, bucket in columns:
        median, p99 = bucket.latency_ms(0.5), bucket.latency_ms(0.99)
        if median is not None and p99 is not None:
            title = f"median {median:.1f} ms, p99 {p99:.1f} ms"
            top = height(p99)
            parts.append(_bar(x, to - 0.4, top, max(height(median) - top, 2.0), "var(--calls)", title, 0.8))
    return y + _GRAPH


def _ticks(parts: list[str], axis: _Axis, y: float) -> None:
    wanted = axis.seconds / 8
    steps = (1, 2, 5, 10, 20, 30, 60, 120, 300, 600, 900, 1800, 3600, 7200, 10_800)
    step = next((each for each in steps if each >= wanted), steps[-1])
    for at_s in range(0, int(axis.seconds) + 1, step):
        x = axis.x(at_s)
        name = f"{at_s} s" if step < 60 else f"{at_s // 60} min" if step < 3600 else f"{at_s // 3600} h"
        parts.append(f'<line x1="{x:.1f}" x2="{x:.1f}" y1="14" y2="{y:.1f}" stroke="var(--line)" stroke-width="0.5"/>')
        parts.append(_text(x, y + 16, name, "start" if at_s == 0 else "median"))
