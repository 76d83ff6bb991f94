"""Presents a run: the full table, the README's summary, and the files that publish them."""

from __future__ import annotations

import math
import os
from functools import partial
from pathlib import Path
from typing import Final

from bench.harness.errors import BenchError
from bench.harness.publishing import PAGE, between_markers, check_committed
from bench.harness.subjects import BUILT_IN, ETCD
from bench.harness.table import Series, comparison, markdown
from bench.reference.chart import chart
from bench.reference.metrics import BREAK_EVEN, advantage, against_the_better_etcd, caveats, series_of
from bench.reference.results import Results, load
from bench.reference.rows import Plan, Row

RESULTS: Final = Path("bench/results")
PUBLISHED: Final = RESULTS / "reference.json"
README: Final = Path("README.md")
CHART: Final = Path("docs/images/benchmark.svg")
SUMMARY_ROWS: Final = ("put", "get", "put-one", "update", "failover")
"""Fixed, so that a run's results do not choose them. Each subject's worst rate and worst time are added."""
_SPEED_UNITS: Final = {"rate": ("/s",), "time": (" ms", " s")}
"""The metrics that a client notices, unlike bytes and CPU."""


def full_report(results: Results, *, is_brief: bool = False) -> str:
    """`is_brief`: show only the better etcd, only the range of the estimated break-even cores, and no p99 where it
    only follows the rate.
    """
    plan, names = results.plan, results.names
    all_series = [
        series._replace(workload=f"`{row.name}`: {row.title}")
        for row in plan.chosen_rows
        for series in series_of(results, row)
    ]
    subjects = (
        f"{each.name}: {each.version}{f', `{each.remark}`' if each.remark else ''}" for each in results.subjects
    )
    generators = ", ".join(f"{name} {version}" for name, version in results.generators.items())
    notes = [
        (
            f"Commit {results.commit}, {results.date}; the run took {results.seconds / 60:.0f} min. {_cluster(plan)},"
            f" {plan.objects:,} objects; {plan.rounds} slices of {plan.seconds:g} s for each row and subject."
        ),
        f"{'; '.join(subjects)}; load: {generators}.",
        f"{results.machine}.",
        *results.additions,
        *caveats(results),
    ]
    if is_brief:
        estimates = [series for series in all_series if series.metric == BREAK_EVEN]
        with_rate = {series.workload for series in all_series if series.metric == "rate"}
        hidden = estimates + [
            series for series in all_series if series.metric == "p99" and series.workload in with_rate
        ]
        all_series = [against_the_better_etcd(series) for series in all_series if series not in hidden]
        all_series = [series._replace(metric=series.metric.removesuffix(" per operation")) for series in all_series]
        names = [ETCD, *results.ours]
        cores = {name: [each for series in estimates if (each := series.median(name))] for name in results.ours}
        ranges = ", ".join(f"{name} {min(each):.1f} to {max(each):.1f}" for name, each in cores.items() if each)
        notes.insert(0, f"Break-even cores: {ranges}.")
    return comparison(all_series, names) + "\n\n" + "\n".join(f"- {note}" for note in notes)


def summary(results: Results) -> str:
    """Each store's values for the headlines of SUMMARY_ROWS and for the worst results, then the method."""
    plan, ours = results.plan, results.ours
    by_row = {row.name: _summary_series(results, row) for row in plan.chosen_rows}
    shown = {_label(by_row[name][0]): by_row[name][0] for name in SUMMARY_ROWS if name in by_row}
    remarks = {}
    for kind, units in _SPEED_UNITS.items():
        candidates = [series for of_row in by_row.values() for series in of_row if series.unit in units]
        worst = {name: min(candidates, key=partial(_advantage_over_etcd, name)) for name in ours}
        for series in worst.values():
            whose = " and ".join(f"{name}'s" for name in ours if worst[name] is series)
            shown[_label(series)] = series
            remarks[_label(series)] = f" ({whose} **weakest {kind}**)"
    lines = [["", f"etcd {results.subjects[0].version}", *(f"raftkv, {name}" for name in ours)]]
    lines += [[label + remarks.get(label, ""), *map(series.value, (ETCD, *ours))] for label, series in shown.items()]
    method = (
        f"{_cluster(plan)}, unless a row says otherwise, share {results.machine.cores} cores with the load,"
        " and take turns with etcd's.\nWhere two clusters of etcd ran, the faster one counts."
        " *Weakest* is relative to etcd\n"
        f"([method, noise and all results]({PAGE}), commit {results.commit})."
    )
    return "\n".join([markdown(lines, labels=1), "", method, *filter(None, [results.remark])])


def _summary_series(results: Results, row: Row) -> list[Series]:
    """The row's series under a title that names its site."""
    title = row.title
    if row.site.is_single and "one member" not in title:
        title += ", one member"
    if row.site.has_slow_disk:
        title += ", slow disk"
    return [against_the_better_etcd(series)._replace(workload=title) for series in series_of(results, row)]


def _advantage_over_etcd(subject: str, series: Series) -> float:
    return advantage(series, subject, ETCD) or math.inf


def _label(series: Series) -> str:
    return f"{series.workload}: {series.metric}"


def generated_files(results: Results, repository: Path) -> dict[Path, str]:
    """The text that each published file must have. Raises BenchError, OSError."""
    image = os.path.relpath(CHART, PAGE.parent)
    page = f"![How many times better than etcd each row is]({image})\n\n{full_report(results, is_brief=True)}"
    return {
        repository / PAGE: between_markers(repository / PAGE, "bench", page),
        repository / README: between_markers(repository / README, "bench", summary(results)),
        repository / CHART: chart(results),
    }


def publish(results: Results, repository: Path) -> list[Path]:
    """Makes this the reference run, or adds its rows to that. Returns the files that it wrote. Raises BenchError,
    OSError."""
    recorded = check_publishable(results, repository)
    if not results.complete or any(each.error for each in results.measurements):
        raise BenchError("cannot publish a run that is unfinished or has failed measurements")
    if recorded is not None:
        results = _extended(recorded, results)
    files = generated_files(results, repository)
    results.save(repository / PUBLISHED)
    for path, text in files.items():
        path.write_text(text)
    return [repository / PUBLISHED, *files]


def check_publishable(results: Results, repository: Path) -> Results | None:
    """Raises BenchError unless this is the reference benchmark, or a longer run of it, on committed sources.

    A run of fewer rows may only add those that the reference run lacks, and that run is then returned. It never
    replaces a row, or the best of several runs could be chosen for each.
    """
    plan = results.plan
    default = Plan(rows=plan.rows)
    lengths = {name: getattr(default, name) for name in ("rounds", "seconds", "kills", "restarts")}
    if any(getattr(plan, name) < least for name, least in lengths.items()) or plan._replace(**lengths) != default:
        raise BenchError("cannot publish a run with shorter rounds or another cluster than the default")
    if tuple(results.names) != BUILT_IN:
        raise BenchError(f"cannot publish a run of other subjects than {','.join(BUILT_IN)}")
    check_committed(results.commit)
    recorded = load(repository / PUBLISHED) if (repository / PUBLISHED).exists() else None
    if plan.rows == Plan().rows or results == recorded:
        return None
    if recorded is None or set(plan.rows) & set(recorded.plan.rows) or recorded.plan._replace(rows=plan.rows) != plan:
        raise BenchError(
            "cannot publish a run of fewer rows, unless the reference run lacks them and has the same plan"
        )
    return recorded


def _extended(recorded: Results, added: Results) -> Results:
    rows = tuple(name for name in Plan().rows if name in recorded.plan.rows + added.plan.rows)
    origin = f"commit {added.commit}, {added.date}, etcd {added.subjects[0].version}; {added.machine}"
    note = " ".join([f"From a later run: {', '.join(added.plan.rows)} ({origin}).", *added.machine.warnings])
    return recorded._replace(
        plan=recorded.plan._replace(rows=rows),
        measurements=recorded.measurements + added.measurements,
        additions=(*recorded.additions, note),
    )


def _cluster(plan: Plan) -> str:
    members = {1: "One member", 3: "Three members"}.get(plan.members, f"{plan.members} members")
    return f"{members} {'with' if plan.tls else 'without'} TLS"
