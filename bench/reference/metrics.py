"""Turns the raw readings of a run into the metrics that are reported."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Final, NamedTuple

from bench.harness.subjects import CONTROL, ETCD
from bench.harness.table import Series
from bench.reference.results import Measurement, Results, Values
from bench.reference.rows import Kind, Row

BREAK_EVEN: Final = "break-even cores"
DISTURBING_CORES: Final = 0.25
MIN_CONTROL_RATIO: Final = 0.9
MAX_CONTROL_RATIO: Final = 1.1
_SLICED: Final = (Kind.FILL, Kind.CLIENTS, Kind.FIXED_RATE, Kind.TOOL)


class Metric(NamedTuple):
    name: str
    unit: str
    read: Callable[[Values], float]
    higher_is_better: bool = False
    is_cumulative: bool = False
    """The last round's value covers all rounds."""


def _megabytes(name: str, reading: str) -> Metric:
    return Metric(name, " MB", lambda values: values[reading] / 1e6)


_RATE: Final = Metric("rate", "/s", lambda values: values["operations"] / values["seconds"], higher_is_better=True)
_PAGES: Final = Metric("pages", "/s", lambda values: values["pages"] / values["seconds"], higher_is_better=True)
_P50: Final = Metric("p50", " ms", lambda values: values["p50_ms"])
_P99: Final = Metric("p99", " ms", lambda values: values["p99_ms"])
_CPU: Final = Metric("CPU per operation", " µs", lambda values: values["cpu_s"] / values["operations"] * 1e6)
_OVERALL_P99: Final = Metric("p99 of all slices", " ms", lambda values: values["p99_so_far_ms"], is_cumulative=True)
_WRITTEN: Final = Metric(
    "disk writes per operation", " kB", lambda values: values["written_bytes"] / values["operations"] / 1e3
)
_METRICS: Final = {
    "update-list": (_RATE, _PAGES, _P99, _CPU),
    "disk": (_megabytes("data directory", "bytes"),),
    "memory": (
        _megabytes("peak anonymous", "peak_anonymous_bytes"),
        _megabytes("anonymous after", "anonymous_bytes"),
        _megabytes("peak resident", "peak_resident_bytes"),
    ),
    "failover": (Metric("time without writes", " s", lambda values: values["outage_s"]),),
    "restart": (
        Metric("worst small get", " ms", lambda values: values["worst_ms"]),
        Metric("time until it serves", " s", lambda values: values["start_s"]),
        Metric("time of the list", " s", lambda values: values["list_s"]),
    ),
}


def metrics_of(row: Row) -> tuple[Metric, ...]:
    """The first is the row's headline."""
    if row.site.is_sustained:
        return _P99 if row.kind is Kind.FIXED_RATE else _RATE, _WRITTEN, _CPU
    if row.kind is Kind.FIXED_RATE:
        return _P50, _P99, _OVERALL_P99, _CPU
    return _METRICS.get(row.name, (_RATE, _P99, _CPU))


def series_of(results: Results, row: Row) -> list[Series]:
    """The first is the row's headline. A subject that failed in any round has no values."""
    readings = _readings(results, row)
    all_series = [
        Series(
            row.title,
            metric.name,
            metric.unit,
            {
                name: list(map(metric.read, rounds[-1:] if metric.is_cumulative else rounds))
                for name, rounds in readings.items()
            },
            metric.higher_is_better,
        )
        for metric in metrics_of(row)
    ]
    etcd = next((subject.name for subject in results.subjects if subject.is_etcd), None)
    if row.kind in (Kind.FILL, Kind.CLIENTS, Kind.TOOL):
        ours = {subject: rounds for subject, rounds in readings.items() if subject in results.ours}
        if etcd is None:
            loops = {subject: [_loop_s(values) * 1e6 for values in rounds] for subject, rounds in ours.items()}
            all_series.append(Series(row.title, "busiest event loop", " µs", loops))
        elif ours and readings.get(etcd):
            cores = {subject: list(_break_even(readings[etcd], rounds)) for subject, rounds in ours.items()}
            all_series.append(Series(row.title, BREAK_EVEN, "", cores, higher_is_better=True))
    return all_series


def against_the_better_etcd(series: Series) -> Series:
    """The baseline of all that is published: ETCD has the control's values if they are better."""
    is_control_better = (advantage(series, CONTROL, ETCD) or 0) > 1
    return series._replace(values={**series.values, ETCD: series.values[CONTROL]}) if is_control_better else series


def advantage(series: Series, subject: str, baseline: str) -> float | None:
    """How many times better than the baseline the subject is. Below 1 it is worse."""
    ratio = series.ratio(subject, baseline)
    return 1 / ratio if ratio and not series.higher_is_better else ratio


def control_ratios(results: Results) -> dict[str, float]:
    """etcd against itself: the headline's ratio for each row that is measured in slices. Empty without a control."""
    rows = (row for row in results.plan.chosen_rows if row.kind in _SLICED)
    return {row.name: ratio for row in rows if (ratio := series_of(results, row)[0].ratio(CONTROL, ETCD))}


def disturbed(results: Results) -> list[Measurement]:
    """The measurements during which other processes or the hypervisor took CPU."""
    return [each for each in results.measurements if each.values.get("other_cores", 0) > DISTURBING_CORES]


def caveats(results: Results) -> list[str]:
    """Everything that casts doubt on the results."""
    found = results.machine.warnings
    if results.remark:
        found.append(results.remark)
    controls = control_ratios(results).items()
    if off := [
        f"{row} ({ratio:.2f}x)" for row, ratio in controls if not MIN_CONTROL_RATIO <= ratio <= MAX_CONTROL_RATIO
    ]:
        found.append(f"etcd against itself is outside {MIN_CONTROL_RATIO} to {MAX_CONTROL_RATIO} in {', '.join(off)}.")
    if not results.complete:
        found.append("The run did not finish.")
    if noisy := disturbed(results):
        rows = ", ".join(dict.fromkeys(each.row for each in noisy))
        found.append(
            f"Other processes or the hypervisor took more than {DISTURBING_CORES:g} cores in {len(noisy)}"
            f" of {len(results.measurements)} measurements ({rows})."
        )
    for each in results.measurements:
        if each.error:
            found.append(f"Failed: {each.row}, {each.subject}, round {each.round}: {each.error.splitlines()[0]}")
        elif each.values.get("elections"):
            found.append(f"An election took place during {each.row}, {each.subject}.")
    return found


def _readings(results: Results, row: Row) -> dict[str, list[Values]]:
    """Without subjects that an unfinished run has not reached."""
    readings = {}
    for subject in results.names:
        if own := [each for each in results.measurements if (each.row, each.subject) == (row.name, subject)]:
            readings[subject] = [] if any(each.error for each in own) else [each.values for each in own]
    return readings


def _loop_s(values: Values) -> float:
    return values["busiest_loop_cpu_s"] / values["operations"]


def _break_even(etcd_rounds: list[Values], our_rounds: list[Values]) -> Iterator[float]:
    """The cores that etcd's busiest member needs for the rate at which our busiest event loop is saturated."""
    for etcd, ours in zip(etcd_rounds, our_rounds, strict=False):
        if loop_s := _loop_s(ours):  # a tiny run may take less than one clock tick
            yield etcd["busiest_cpu_s"] / etcd["operations"] / loop_s
