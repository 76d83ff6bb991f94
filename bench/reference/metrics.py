"""Turns the raw readings of a run into the metrics that are reported."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Final, NamedTuple

from bench.harness.table import Series
from bench.reference.results import Results, Values
from bench.reference.rows import Kind, Row

BREAK_EVEN: Final = "break-even cores"
DISTURBING_CORES: Final = 0.25


class Metric(NamedTuple):
    name: str
    unit: str
    read: Callable[[Values], float]
    higher_is_better: bool = False


def _megabytes(name: str, reading: str) -> Metric:
    return Metric(name, " MB", lambda values: values[reading] / 1e6)


_RATE: Final = Metric("rate", "/s", lambda values: values["operations"] / values["seconds"], higher_is_better=True)
_PAGES: Final = Metric("pages", "/s", lambda values: values["pages"] / values["seconds"], higher_is_better=True)
_P50: Final = Metric("p50", " ms", lambda values: values["p50_ms"])
_P99: Final = Metric("p99", " ms", lambda values: values["p99_ms"])
_CPU: Final = Metric("CPU per operation", " µs", lambda values: values["cpu_s"] / values["operations"] * 1e6)
_METRICS: Final = {
    "update-list": (_RATE, _PAGES, _P99, _CPU),
    "latency": (_P50, _RATE, _P99, _CPU),
    "disk": (_megabytes("data directory", "bytes"),),
    "memory": (
        _megabytes("peak anonymous", "peak_anonymous_bytes"),
        _megabytes("anonymous after", "anonymous_bytes"),
        _megabytes("peak resident", "peak_resident_bytes"),
    ),
    "failover": (Metric("time without writes", " s", lambda values: values["outage_s"]),),
}


def metrics_of(row: Row) -> tuple[Metric, ...]:
    """The first is the row's headline."""
    return _METRICS.get(row.name, (_RATE, _P99, _CPU))


def series_of(results: Results, row: Row) -> list[Series]:
    """The first is the row's headline. A subject that failed in any round has no values."""
    readings = _readings(results, row)
    all_series = [
        Series(
            row.title,
            metric.name,
            metric.unit,
            {subject: list(map(metric.read, rounds)) for subject, rounds in readings.items()},
            metric.higher_is_better,
        )
        for metric in metrics_of(row)
    ]
    etcd = next((subject.name for subject in results.subjects if subject.is_etcd), None)
    if row.kind in (Kind.GO_CLIENT, Kind.TOOL):
        ours = {subject: rounds for subject, rounds in readings.items() if subject != etcd}
        if etcd is None:
            loops = {subject: [_loop_s(values) * 1e6 for values in rounds] for subject, rounds in ours.items()}
            all_series.append(Series(row.title, "busiest event loop", " µs", loops))
        elif ours and readings.get(etcd):
            cores = {subject: list(_break_even(readings[etcd], rounds)) for subject, rounds in ours.items()}
            all_series.append(Series(row.title, BREAK_EVEN, "", cores, higher_is_better=True))
    return all_series


def advantage(series: Series, subject: str, baseline: str) -> float | None:
    """How many times better than the baseline the subject is. Below 1 it is worse."""
    return series.ratio(subject, baseline) if series.higher_is_better else series.ratio(baseline, subject)


def caveats(results: Results) -> list[str]:
    """Everything that casts doubt on the results."""
    found = results.machine.warnings
    if not results.complete:
        found.append("The run did not finish.")
    disturbed = [each for each in results.measurements if each.values.get("other_cores", 0) > DISTURBING_CORES]
    if disturbed:
        rows = ", ".join(dict.fromkeys(each.row for each in disturbed))
        found.append(
            f"Other processes or the hypervisor took more than {DISTURBING_CORES:g} cores in {len(disturbed)}"
            f" measurements ({rows})."
        )
    for each in results.measurements:
        where = f"{each.row}, {each.subject}, round {each.round}"
        if each.error:
            found.append(f"Failed: {where}: {each.error.splitlines()[0]}")
        elif each.values.get("elections"):
            found.append(f"An election took place during {where}.")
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
