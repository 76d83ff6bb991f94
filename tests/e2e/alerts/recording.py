"""Records the /metrics of real processes, and replays them to the shipped rules in promtool, stretched over hours.

A step is what has happened since the previous one. Its gauges hold for as long as the step is said to last, and its
counters rise once, or again at a stated interval. So a test states every rate, and the machine's speed decides none.
"""

import json
import re
import subprocess
import time
from collections.abc import Callable, Collection, Iterator
from pathlib import Path
from typing import NamedTuple

import yaml

from tests.e2e.deploy.prometheus_support import JOB, RULES, names_in, rules, tool
from tests.e2e.metrics.scrape_support import Page, scrape
from tests.support.waiting import wait_until

MINUTE, HOUR = 60, 3600
FSYNCS = "etcd_disk_wal_fsync_duration_seconds_bucket"
COMMITS = "etcd_disk_backend_commit_duration_seconds_bucket"
REQUESTS = "grpc_server_handling_seconds_bucket"
LAGS = "raftkv_loop_lag_seconds_bucket"
SLOW_REQUESTS = "raftkv_slow_requests_total"
FAILOVERS = "raftkv_failovers_total"
_TIMED = (FSYNCS, COMMITS, REQUESTS, LAGS, SLOW_REQUESTS, FAILOVERS)
"""A busy machine decides these, so they rise only in a step that names them."""
_ROUND_TRIPS = "raftkv_peer_round_trip_seconds"
_SLOW_BY_DESIGN = {("grpc_method", each) for each in ("Authenticate", "Compact", "Defragment", "Range")}
_START = "process_start_time_seconds"
_USED = {name for rule in rules() for name in names_in(rule["expr"])}

Series = tuple[str, tuple[tuple[str, str], ...]]
"""A name and its labels."""


class Curve(NamedTuple):
    """The value of a series during a step."""

    first: float
    slope: float = 0
    """Added at each repetition."""

    def at(self, repetitions: int) -> float:
        return self.first + self.slope * repetitions


class Target(NamedTuple):
    instance: str
    job: str = JOB


class Step(NamedTuple):
    name: str
    start_s: int
    end_s: int
    every_s: float | None
    curves: dict[Target, dict[Series, Curve]]

    def repetitions(self, time_s: int) -> int:
        return int((time_s - self.start_s) / self.every_s) if self.every_s else 0

    def scrapes(self, scrape_s: int, grid_s: int, turn: int) -> list[int | None]:
        """For each moment of the grid: the repetitions so far, or None if it is not this target's turn."""
        moments = range(self.start_s + -self.start_s % grid_s, self.end_s, grid_s)
        return [None if (each - turn * grid_s) % scrape_s else self.repetitions(each) for each in moments]


class Alert(NamedTuple):
    name: str
    severity: str
    labels: dict[str, str]


class Fired(NamedTuple):
    """The alerts of a span of time."""

    ever: list[Alert]
    always: list[Alert]


class Recording:
    def __init__(self, directory: Path) -> None:
        tool("promtool")  # skip before anything is started
        self.targets: dict[Target, int] = {}
        """The port of each target. Change it as service discovery would."""
        self.rule_files = [RULES]
        self.has_round_trips = False
        """A busy machine decides these too, unless the network is delayed."""
        self.steps: list[Step] = []
        self._directory = directory
        self._latest: dict[Target, dict[Series, tuple[float, float]]] = {}
        """The real and the replayed value of each series at the end of the last step."""

    @property
    def now_s(self) -> int:
        return self.steps[-1].end_s if self.steps else 0

    def step(
        self,
        name: str,
        lasts_s: int,
        *,
        every_s: float | None = None,
        rising: Collection[str] = (),
        accepts: Callable[[Page], bool] = lambda _: True,
    ) -> None:
        """`every_s`: what has happened since the last step repeats at this interval. `rising`: the gauges that
        keep rising then, and those of _TIMED that count. `accepts`: a target is scraped until its page passes."""
        step = Step(name, self.now_s, self.now_s + lasts_s, every_s, {})
        for target, port in self.targets.items():
            page = wait_until(f"{target} has a page for {name!r}", lambda port=port: _pages(port, accepts))[0]
            step.curves[target] = {("up", ()): Curve(page is not None)}
            if page is not None:
                step.curves[target] |= self._curves(step, target, page, rising)
        self.steps.append(step)

    def _curves(self, step: Step, target: Target, page: Page, rising: Collection[str]) -> dict[Series, Curve]:
        names = _USED if self.has_round_trips else _USED - {_ROUND_TRIPS}
        real = {(name, labels): each for name in names for labels, each in page.samples.get(name, {}).items()}
        counters = {each for each in real if page.types.get(each[0], "histogram") != "gauge"}
        latest = self._latest.get(target, {})
        if any(_has_restarted(each, each in counters, latest[each][0], real[each]) for each in latest.keys() & real):
            latest = {each: values for each, values in latest.items() if each not in counters}
        curves, shift_s = {}, step.start_s - time.time()
        for series, value in real.items():
            (name, labels), (old, replayed) = series, latest.get(series, (0.0, 0.0))
            if series in counters:
                counts = name in rising or name not in _TIMED or not _SLOW_BY_DESIGN.isdisjoint(labels)
                increase = (value - old) * counts
                curves[series] = Curve(replayed + increase, increase)
            elif name != _START and not name.endswith("_timestamp_seconds"):
                curves[series] = Curve(value, (value - old) * (name in rising))
            elif series in latest and value == old:
                curves[series] = Curve(replayed)
            else:  # promtool's clock starts at 0. A repeated event is as recent as the real one
                curves[series] = Curve(round(value + shift_s), (step.every_s or 0) * (value > 0))
        last = step.repetitions(step.end_s - 1)
        self._latest[target] = {series: (real[series], curve.at(last)) for series, curve in curves.items()}
        return curves

    def replay(
        self, spans: Collection[tuple[int, int]], *, scrape_s: int, evaluate_s: int, turns: int = 1
    ) -> list[Fired]:
        """The alerts that fire in each span of time. `turns`: at how many moments of an interval it scrapes."""
        grid_s = scrape_s // turns
        until_s = max(end_s for _, end_s in spans)
        checks = [
            {"expr": f'count_over_time(ALERTS{{alertstate="firing"}}[{end_s - start_s - 1}s]) > -{number}'}
            | {"eval_time": f"{end_s - 1}s"}
            for number, (start_s, end_s) in enumerate(spans)
        ]
        series = list(self._input_series(scrape_s, grid_s, until_s))
        case = {"interval": f"{grid_s}s", "input_series": series, "promql_expr_test": checks}
        path = self._directory / f"replay-{scrape_s}-{evaluate_s}.yaml"
        groups = [group["name"] for each in self.rule_files for group in yaml.safe_load(each.read_text())["groups"]]
        settings = {"rule_files": list(map(str, self.rule_files)), "group_eval_order": groups}
        path.write_text(json.dumps(settings | {"evaluation_interval": f"{evaluate_s}s", "tests": [case]}))
        # No check expects a sample, so promtool prints those that it got.
        done = subprocess.run([tool("promtool"), "test", "rules", path], capture_output=True, text=True, check=False)
        printed = dict(re.findall(r'> -(\d+)", time: \S+\n\s+exp: nil\n\s+got: (.*)', done.stdout + done.stderr))
        assert bool(printed) == bool(done.returncode), done.stdout + done.stderr
        assert len(printed) == (done.stdout + done.stderr).count("expr:"), done.stdout + done.stderr
        return [
            _fired(printed.get(str(number), ""), (end_s - start_s) // evaluate_s)
            for number, (start_s, end_s) in enumerate(spans)
        ]

    def _input_series(self, scrape_s: int, grid_s: int, until_s: int) -> Iterator[dict[str, str]]:
        steps = [each for each in self.steps if each.start_s < until_s]
        for number, target in enumerate(dict.fromkeys(each for step in steps for each in step.curves)):
            scrapes = [(step.curves.get(target, {}), step.scrapes(scrape_s, grid_s, number)) for step in steps]
            for series in {each for curves, _ in scrapes for each in curves}:
                name, labels = series
                if name.startswith("grpc_") and name != REQUESTS and not self._was_ever_set(target, series):
                    continue  # most pairs of method and code
                selector = ",".join(f"{key}={json.dumps(text)}" for key, text in (*target._asdict().items(), *labels))
                yield {"series": f"{name}{{{selector}}}", "values": " ".join(_values(series, scrapes))}

    def _was_ever_set(self, target: Target, series: Series) -> bool:
        return any(step.curves.get(target, {}).get(series, Curve(0)).first for step in self.steps)


def _pages(port: int, accepts: Callable[[Page], bool]) -> list[Page | None]:
    """[None] if nothing listens, and [] if it should be tried again."""
    try:
        page = scrape(port)
    except ConnectionRefusedError:
        return [None]
    except ConnectionError:
        return []
    return [page] if accepts(page) else []


def _has_restarted(series: Series, is_counter: bool, old: float, new: float) -> bool:
    return new < old if is_counter else series[0] == _START and new != old


def _values(series: Series, steps: list[tuple[dict[Series, Curve], list[int | None]]]) -> Iterator[str]:
    """In promtool's notation. Like Prometheus, it marks a series as stale at the first scrape that lacks it."""
    exists = False
    for curves, scrapes in steps:
        curve = curves.get(series)
        if curve is None:
            first = next((at for at, each in enumerate(scrapes) if exists and each is not None), None)
            yield from ("stale" if at == first else "_" for at in range(len(scrapes)))
            exists = exists and first is None
        elif not curve.slope and None not in scrapes and scrapes:
            yield f"{curve.first:f}+0x{len(scrapes) - 1}"
        else:
            yield from ("_" if each is None else f"{curve.at(each):f}" for each in scrapes)
        exists |= curve is not None


def _fired(samples: str, evaluations: int) -> Fired:
    fired = Fired([], [])
    for text, count in re.findall(r"\{(.*?)\} ([\d.E+]+)", samples):
        labels = dict(re.findall(r'(\w+)="([^"]*)"', text))
        alert = Alert(labels.pop("alertname"), labels.pop("severity"), labels)
        fired.ever.append(alert)
        if float(count) >= evaluations:
            fired.always.append(alert)
    return fired
