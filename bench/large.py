"""Benchmark of a large store: fill it, list it in pages, compact it, save it, restart it, load it, and restore it.

Measures one program after the other, and deletes the data in between. So the disk must hold only one store, and the
programs do not share the page cache.
"""

from __future__ import annotations

import asyncio
import shutil
from collections.abc import Callable, Iterable, Mapping, Sequence
from time import perf_counter
from typing import Final, NamedTuple, TypeVar

from bench.cases import LARGE_STORE_CASES, NO_SLOWER, OBJECT_BYTES, RATE, SMALLER, Plan, Target
from bench.filling import MIXED_BYTES, Mixture, put_objects
from bench.load import LoadError
from bench.peaks import Peaks, Watch
from bench.restart import STOP_LIMIT_S, kill_under_load, start_and_read
from bench.rows import PROGRAMS, Measurement, Outcome, Row, rows_of, values_row
from bench.servers import HOST, NO_QUOTA, Cluster, Flags
from bench.stage import Report, measure
from bench.status import wait_leader
from bench.upkeep import BackupTool, Tool, backup_tool, compact, count_objects, list_pages

T = TypeVar("T")

UPDATED: Final = 10
"""One in this many objects is written twice, so that the compaction has something to delete."""
FILL, UPDATE, LIST, COMPACT, SAVE, RESTART, RECOVER, RESTORE, START = STEPS = (
    "fill",
    "update a tenth",
    "list in pages",
    "compact",
    "snapshot save",
    "restart",
    "restart after kill -9",
    "snapshot restore",
    "start restored",
)
_DISK_FACTOR: Final = 3
"""A store of etcd needs about 1.3 times the size of its objects, and a backup needs the same again."""
_LOAD_BYTES_PER_S: Final = 1_000_000_000
"""What the loads add to the store, all cases together, for each second of a round."""
_DISK_MORE_BYTES: Final = 1_000_000_000
"""Space for logs, which do not grow with the store."""


class Step(NamedTuple):
    seconds: float
    peaks: Peaks


class Findings(NamedTuple):
    """The results of one program."""

    steps: dict[str, Step]
    backup_bytes: int
    measurements: list[Measurement]


def stock_of(plan: Plan) -> Mixture:
    return Mixture(max(plan.large_bytes * len(MIXED_BYTES) // sum(MIXED_BYTES), UPDATED))


def disk_bytes(plan: Plan) -> int:
    """Largest disk usage of a run."""
    load_s = plan.rounds * (plan.warmup_s + plan.seconds)
    return plan.large_bytes * _DISK_FACTOR + int(load_s * _LOAD_BYTES_PER_S) + _DISK_MORE_BYTES


class LargeStore(NamedTuple):
    """A stage: see bench.stage."""

    flags: Flags = NO_QUOTA

    @property
    def titles(self) -> Sequence[str]:
        return ["large store"]

    def method(self, plan: Plan) -> str:
        return (
            f"Large store: {stock_of(plan)}, like pods, {plan.large_bytes / 1e9:g} GB together; each step once."
            " Figures of disk (the program's and its backup's) and memory are the most during a step. Memory is the"
            f" server's; of {RESTORE} it is the tool's. The loads are those of the suite objects, on this store:"
            f" medians of {plan.rounds} round{'s' if plan.rounds > 1 else ''} of {plan.seconds:g} s, one program"
            " after the other."
        )

    def chosen(self, words: Sequence[str]) -> LargeStore | None:
        return self if any(word in self.titles[0] for word in words) else None

    def measurement_count(self, plan: Plan) -> int:
        return 2 * (len(STEPS) + plan.rounds * len(LARGE_STORE_CASES))

    def run(self, plan: Plan, clusters: Sequence[Cluster], report: Report) -> Outcome:
        tools = {cluster.name: backup_tool(cluster.servers[0].program) for cluster in clusters}
        findings = {}
        for cluster in clusters:
            wait_leader(cluster)
            findings[cluster.name] = _Trial(cluster, plan, tools[cluster.name], report).run()
        measurements = [each for found in findings.values() for each in found.measurements]
        load_rows = [row for case in LARGE_STORE_CASES for row in rows_of(case, measurements)]
        return Outcome([*step_rows(findings), *load_rows], measurements)


class _Trial:
    """Runs all steps with one program, and deletes its files."""

    def __init__(self, cluster: Cluster, plan: Plan, tool: BackupTool, report: Report) -> None:
        [server] = cluster.servers
        self._cluster: Final = cluster
        self._server: Final = server
        self._plan: Final = plan
        self._stock: Final = stock_of(plan)
        self._tool: Final = tool
        self._report: Final = report
        self._directory: Final = server.data_dir.parent
        self._backup: Final = self._directory / "backup.db"
        self._log: Final = self._directory / "tool.log"
        self._steps: Final[dict[str, Step]] = {}
        self._detail = ""

    def run(self) -> Findings:
        """Raises LoadError, and ServerError if the server has ended by itself."""
        server, stock = self._server, self._stock
        self._do(FILL, self._putting(stock.pairs()))
        self._do(UPDATE, self._putting(stock.pairs(version=1, every=UPDATED)))
        listing = self._do(LIST, lambda: list_pages(server, self._tell_number))
        self._check_whole(listing.number)
        self._do(COMPACT, lambda: compact(server, listing.revision))
        saving = Tool((*self._tool.save, str(self._backup), f"--endpoints={HOST}:{server.port}"), self._log)
        self._do(SAVE, saving.run)
        backup_bytes = self._backup.stat().st_size
        self._stop()
        self._do(RESTART, lambda: start_and_read(server))
        kill_under_load(server, self._plan, OBJECT_BYTES)
        self._do(RECOVER, lambda: start_and_read(server))
        measurements = self._measure_loads()
        self._stop()
        shutil.rmtree(server.data_dir)
        restoring = Tool((*self._tool.restore, str(self._backup), *server.founding_flags), self._log)
        self._do(RESTORE, restoring.run, lambda: restoring.pid)
        self._do(START, lambda: start_and_read(server))
        self._check_whole(count_objects(server))
        server.kill()
        shutil.rmtree(server.data_dir)
        self._backup.unlink()
        return Findings(self._steps, backup_bytes, measurements)

    def _measure_loads(self) -> list[Measurement]:
        measurements = []
        for number in range(self._plan.rounds):
            for case in LARGE_STORE_CASES:
                measured = measure(self._cluster, self._plan, case, number)
                measurements.append(measured)
                rate = RATE.form.format(measured.result.per_s)
                self._report(f"{self._cluster.name}: {number + 1}/{self._plan.rounds} {case.title} {rate}")
        return measurements

    def _do(self, title: str, work: Callable[[], T], pid: Callable[[], int | None] | None = None) -> T:
        """`pid`: the process whose memory is measured, if it is not the server."""
        name, began_s = self._server.program.name, perf_counter()
        self._detail = ""

        def tell(disk_bytes: int) -> None:
            took = f"{perf_counter() - began_s:,.0f} s, {disk_bytes / 1e9:,.1f} GB on disk"
            self._report.working(f"{name}: {title}, {self._detail}{took}")

        with Watch(self._directory, pid or self._server_pid, tell) as watch:
            began_s = perf_counter()
            try:
                done = work()
            except LoadError as error:
                self._server.check_running()
                raise LoadError(f"{name}: {title}: {error}") from None
            seconds = perf_counter() - began_s
        self._steps[title] = Step(seconds, watch.peaks)
        self._report(f"{name}: {title} {seconds:,.1f} s, {watch.peaks.disk_bytes / 1e9:,.2f} GB on disk")
        return done

    def _server_pid(self) -> int | None:
        return self._server.pid if self._server.running else None

    def _putting(self, pairs: Iterable[tuple[bytes, bytes]]) -> Callable[[], None]:
        return lambda: asyncio.run(put_objects(HOST, self._server.port, pairs, self._tell_number))

    def _tell_number(self, number: int) -> None:
        self._detail = f"{number:,} objects, "

    def _stop(self) -> None:
        self._server.check_running()
        self._server.stop(STOP_LIMIT_S)

    def _check_whole(self, number: int) -> None:
        if number != self._stock.number:
            raise LoadError(f"{self._server.program.name} has {number:,} of {self._stock.number:,} objects")


_TIME, _ANONYMOUS = "time", "memory, anonymous"
_TARGETS: Final[Mapping[tuple[str, str], Target]] = {
    **{(title, _TIME): NO_SLOWER for title in (RESTART, RECOVER)},
    **{(title, _ANONYMOUS): SMALLER for title in STEPS if title != RESTORE},
}
_FIGURES: Final[tuple[tuple[str, str, Callable[[Step], float]], ...]] = (
    (_TIME, "{:,.2f} s", lambda step: step.seconds),
    ("disk", "{:,.0f} MB", lambda step: step.peaks.disk_bytes / 1e6),
    (_ANONYMOUS, "{:,.0f} MB", lambda step: step.peaks.anon_bytes / 1e6),
    ("memory, resident", "{:,.0f} MB", lambda step: step.peaks.rss_bytes / 1e6),
)


def step_rows(findings: Mapping[str, Findings]) -> list[Row]:
    def row(title: str, metric: str, form: str, read: Callable[[Findings], float]) -> Row:
        values = {program: [read(findings[program])] for program in PROGRAMS}
        return values_row(title, (metric, form), values, _TARGETS.get((title, metric)))

    rows = [
        row(title, metric, form, lambda found, title=title, read=read: read(found.steps[title]))  # type: ignore[misc]
        for title in STEPS
        for metric, form, read in _FIGURES
    ]
    rows.append(row("backup", "length of the file", "{:,.0f} MB", lambda found: found.backup_bytes / 1e6))
    return rows
