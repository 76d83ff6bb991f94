"""Scenario: the life of a large store. Fill, save, restart and restore it, then delete, compact and defragment.

Measures one subject after the other, and deletes the data in between. So the disk must hold only one store, and the
subjects do not share the page cache. Nothing is listed: etcd counts all remaining keys for each page, which takes an
hour with three million.
"""

from __future__ import annotations

import argparse
import asyncio
import shutil
import sys
from collections.abc import Callable, Iterable, Mapping
from time import perf_counter
from typing import Final, NamedTuple

from bench import pods
from bench.harness import publishing, subjects
from bench.harness.arguments import Commands, positive, positive_int
from bench.harness.disk import check_free, scratch
from bench.harness.errors import LoadError
from bench.harness.peaks import Peaks, Sampler
from bench.harness.progress import Steps, progress
from bench.harness.servers import NO_QUOTA, Server, running
from bench.harness.status import wait_leader
from bench.harness.table import Series, comparison
from bench.load.filling import MIXED_BYTES, Mixture, SmallKeys, put_objects
from bench.load.steady import steady_puts
from bench.scenarios.whole_store import (
    Tool,
    backup_tool,
    compact,
    count_objects,
    defragment,
    delete_namespaces,
    start_and_read,
)
from raftkv.system.launcher.ports import HOST

UPDATED: Final = 10
"""One in this many objects is written twice, so that the compaction has something to delete."""
FILL, UPDATE, COMPACT, SAVE, RESTART, RECOVER, RESTORE, START, DELETE, PURGE, DEFRAGMENT = STEPS = (
    "fill",
    "update a tenth",
    "compact",
    "snapshot save",
    "restart",
    "restart after kill -9",
    "snapshot restore",
    "start restored",
    "delete a twentieth",
    "compact after deleting half",
    "defragment",
)
_TWENTIETH: Final = 10
"""Of the namespaces."""
_PUTS_PER_S: Final = 50
_AFTERMATH_S: Final = 2.0
"""Puts continue for this long after a step, since it may leave the disk busy."""
_SMALL_KEY_BYTES: Final = 500
STOP_LIMIT_S: Final = 600.0
"""Long, because a large store may have much to write. A kill after the timeout would not be a graceful stop."""
_LOAD_BEFORE_KILL_S: Final = 5.0
_DISK_FACTOR: Final = 3
"""A store of etcd needs about 1.3 times the size of its objects, and a backup needs the same again."""
_WAL_BYTES: Final = 1_000_000_000


class Step(NamedTuple):
    seconds: float
    peaks: Peaks
    worst_put_ms: float = 0


def add_commands(commands: Commands) -> None:
    about = f"a large store on one member: {', '.join(STEPS)}"
    parser = commands.add_parser("large", help=about, description=f"Measures {about}.")
    parser.add_argument("--size-gb", type=positive, default=10.0, metavar="GB", help="default %(default)g")
    parser.add_argument("--small-keys", type=positive_int, metavar="N", help="that many of 100 bytes instead")
    subjects.add_options(parser)
    publishing.set_scenario(parser, "large", _run)


def _run(arguments: argparse.Namespace) -> int:
    size_bytes = (arguments.small_keys or 0) * _SMALL_KEY_BYTES or int(arguments.size_gb * 1e9)
    print(check_free("large", arguments.data_root, size_bytes * _DISK_FACTOR + _WAL_BYTES), file=sys.stderr)
    objects = max(size_bytes * len(MIXED_BYTES) // sum(MIXED_BYTES), UPDATED)
    stock = SmallKeys(arguments.small_keys) if arguments.small_keys else Mixture(objects)
    size = f"{arguments.small_keys:,} small keys" if arguments.small_keys else f"{arguments.size_gb:g} GB"
    programs = subjects.chosen(arguments)
    findings: dict[str, dict[str, Step]] = {}
    try:
        with progress(len(programs) * len(STEPS)) as steps:
            for program in programs:
                with (
                    scratch(arguments.data_root) as directory,
                    running(program, directory / "cluster", 1, NO_QUOTA) as cluster,
                ):
                    findings[program.name] = _Trial(wait_leader(cluster).server, stock, steps).run()
    finally:
        if findings:
            print(comparison(series_of(findings), list(findings)))
            print(f"\n- A store of {size}.")
    return 0


class _Trial:
    """Runs all steps with one subject."""

    def __init__(self, server: Server, stock: Mixture | SmallKeys, steps: Steps) -> None:
        self._server: Final = server
        self._stock: Final = stock
        self._progress: Final = steps
        self._directory: Final = server.data_dir.parent
        self._steps: Final[dict[str, Step]] = {}
        self._activity = ""

    def run(self) -> dict[str, Step]:
        """Raises LoadError, and ServerError if the server has exited."""
        server, stock, tool = self._server, self._stock, backup_tool(self._server.program)
        backup, log = str(self._directory / "backup.db"), self._directory / "tool.log"
        self._do(FILL, self._putting(stock.pairs()))
        self._do(UPDATE, self._putting(stock.pairs(version=1, every=UPDATED)))
        self._check_complete(count_objects(server))
        self._do(COMPACT, lambda: compact(server))
        self._do(SAVE, Tool((*tool.save, backup, f"--endpoints={server.url}"), server.program, log).run)
        self._stop()
        self._do(RESTART, lambda: start_and_read(server))
        asyncio.run(self._kill_under_load())
        self._do(RECOVER, lambda: start_and_read(server))
        self._stop()
        shutil.rmtree(server.data_dir)
        restoring = Tool((*tool.restore, backup, *server.config.restore_flags()), server.program, log)
        self._do(RESTORE, restoring.run, restoring)
        self._do(START, lambda: start_and_read(server))
        self._check_complete(count_objects(server))
        asyncio.run(self._do_beside_puts(DELETE, lambda: delete_namespaces(server, 0, _TWENTIETH)))
        for first in range(_TWENTIETH, 10 * _TWENTIETH, _TWENTIETH):
            delete_namespaces(server, first, first + _TWENTIETH)
        asyncio.run(self._do_beside_puts(PURGE, lambda: compact(server)))
        asyncio.run(self._do_beside_puts(DEFRAGMENT, lambda: defragment(server)))
        return self._steps

    async def _do_beside_puts(self, title: str, work: Callable[[], None]) -> None:
        """A put that fails counts as having waited for the whole step."""
        async with steady_puts(HOST, self._server.port, _PUTS_PER_S, keys=100, values=[b"v"]) as meter:
            await asyncio.to_thread(self._do, title, work)
            await asyncio.sleep(_AFTERMATH_S)
            step = self._steps[title]
            worst_ms = max(meter.histogram.percentile_ms(100), step.seconds * 1000 if meter.errors else 0)
        self._steps[title] = step._replace(worst_put_ms=worst_ms)

    def _do(self, title: str, work: Callable[[], None], tool: Tool | None = None) -> None:
        """`tool`: the process whose memory is measured, if it is not the server."""
        self._activity = f"{self._server.program.name}: {title}"
        self._progress.working(self._activity)
        process = tool or self._server
        with Sampler(lambda: [process.pid] if process.pid else [], self._directory) as sampler:
            started_s = perf_counter()
            try:
                work()
            except LoadError as error:
                self._server.check_running()
                raise LoadError(f"{self._activity}: {error}") from None
            seconds = perf_counter() - started_s
        self._steps[title] = Step(seconds, sampler.peaks)
        peaks = ", ".join(f"{metric} {read(self._steps[title]):,.0f}{unit}" for metric, unit, read in _PEAKS)
        self._progress.done(f"{self._activity} {seconds:,.1f} s, {peaks}")

    async def _kill_under_load(self) -> None:
        """The rate is fixed, so that all subjects have the same amount to recover."""
        async with steady_puts(HOST, self._server.port, per_s=1000, keys=1000, values=pods.stock(10_000)):
            await asyncio.sleep(_LOAD_BEFORE_KILL_S)
            self._server.check_running()
            self._server.kill()

    def _putting(self, pairs: Iterable[tuple[bytes, bytes]]) -> Callable[[], None]:
        per_txn = 100 if isinstance(self._stock, SmallKeys) else 0
        return lambda: asyncio.run(put_objects(HOST, self._server.port, pairs, self._show_count, per_txn))

    def _show_count(self, count: int) -> None:
        self._progress.working(f"{self._activity}, {count:,} objects")

    def _stop(self) -> None:
        self._server.check_running()
        self._server.stop(STOP_LIMIT_S)

    def _check_complete(self, number: int) -> None:
        if number != self._stock.number:
            raise LoadError(f"{self._server.program.name} has {number:,} of {self._stock.number:,} objects")


_TIMES: Final[tuple[tuple[str, str, Callable[[Step], float]], ...]] = (
    ("time", " s", lambda step: step.seconds),
    ("worst put", " ms", lambda step: step.worst_put_ms),
)
_PEAKS: Final[tuple[tuple[str, str, Callable[[Step], float]], ...]] = (
    ("peak disk", " MB", lambda step: step.peaks.disk_bytes / 1e6),
    ("peak anonymous memory", " MB", lambda step: step.peaks.anon_bytes / 1e6),
    ("peak resident memory", " MB", lambda step: step.peaks.rss_bytes / 1e6),
)


def series_of(findings: Mapping[str, Mapping[str, Step]]) -> list[Series]:
    """The times of each step, then the highest peaks of any step."""
    times = [
        Series(title, metric, unit, {subject: [read(steps[title])] for subject, steps in findings.items()})
        for title in STEPS
        for metric, unit, read in _TIMES
        if any(read(steps[title]) for steps in findings.values())
    ]
    peaks = [
        Series(
            "all steps",
            metric,
            unit,
            {subject: [max(map(read, steps.values()))] for subject, steps in findings.items()},
        )
        for metric, unit, read in _PEAKS
    ]
    return times + peaks
