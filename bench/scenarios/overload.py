"""Scenario: latency of puts and memory of the server while many clients list everything concurrently.

Puts come at a fixed rate before and during the lists, which all start at the same time.
"""

from __future__ import annotations

import argparse
import asyncio
import multiprocessing
from collections.abc import Callable, Mapping
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path
from typing import Final, NamedTuple

import uvloop

from bench.harness import procfs, publishing, subjects
from bench.harness.arguments import Commands, positive, positive_int
from bench.harness.disk import scratch
from bench.harness.errors import LoadError
from bench.harness.progress import progress
from bench.harness.servers import Program, Server, running
from bench.harness.table import Series, comparison
from bench.load.filling import put_objects
from bench.load.listing import ListingResult, list_at_once
from bench.load.meter import LoadResult, Window
from bench.load.requests import key_of, prefix_end, value_of
from bench.load.steady import steady_puts
from raftkv.pb import rpc_pb2
from raftkv.system.launcher.ports import HOST

PUT_RATIO_LIMIT: Final = 5.0
"""Limit for p99 of puts during the lists, divided by its baseline."""
PREFIX: Final = b"list/"
PUT_KEYS: Final = 100_000
SETTLE_S: Final = 3.0
SAMPLE_S: Final = 0.02


class Overload(NamedTuple):
    """Settings of the scenario."""

    clients: int
    list_mb: int
    value_bytes: int
    puts_per_s: float
    baseline_s: float
    timeout_s: float
    max_memory_mb: int
    """A server that uses more memory is killed, to protect the machine."""


class Finding(NamedTuple):
    baseline: LoadResult
    during: LoadResult | None
    """None if the server was killed because it used too much memory."""
    idle_bytes: int
    """Anonymous memory before the lists."""
    peak_bytes: int
    """Highest anonymous memory during the lists."""
    listing: ListingResult


def add_commands(commands: Commands) -> None:
    parser = commands.add_parser(
        "overload",
        help="latency of puts and memory of the server while many clients list everything",
        description="Puts at a fixed rate, while many clients list all keys concurrently. Exits with 1 if a put to"
        f" raftkv fails, or their p99 grows {PUT_RATIO_LIMIT:g} times.",
    )
    add = parser.add_argument
    add("--clients", type=positive_int, default=100, metavar="N", help="concurrent list clients; default %(default)s")
    add("--list-mb", type=positive_int, default=100, metavar="MB", help="size of each list; default %(default)s")
    add("--value-bytes", type=positive_int, default=1000, metavar="B", help="default %(default)s")
    add("--puts-per-s", type=positive, default=500.0, metavar="N", help="default %(default)s")
    add("--baseline-s", type=positive, default=8.0, metavar="S", help="time of puts without lists; default %(default)s")
    add("--timeout-s", type=positive, default=300.0, metavar="S", help="for all lists; default %(default)s")
    add("--max-memory-mb", type=positive_int, default=12_000, metavar="MB", help="kill above it; default %(default)s")
    subjects.add_options(parser)
    publishing.set_scenario(parser, "overload", _run)


def _run(arguments: argparse.Namespace) -> int:
    programs = subjects.chosen(arguments)
    plan = Overload(*(getattr(arguments, name) for name in Overload._fields))
    findings = {}
    with progress(len(programs)) as steps:
        for program in programs:
            steps.working(program.name)
            findings[program.name] = _measure(plan, program, arguments.data_root)
            steps.done(f"{program.name} {program.version}")
    print(text_of(plan, findings))
    ours = [findings[program.name] for program in programs if not program.is_etcd]
    if any(map(_has_failed, ours)):
        raise LoadError("raftkv failed a put or a list, or exceeded --max-memory-mb")
    return 1 if any(map(_has_slowed, ours)) else 0


def _measure(plan: Overload, program: Program, root: Path) -> Finding:
    with scratch(root) as directory, running(program, directory / "cluster", 1) as cluster:
        try:
            return uvloop.run(_overload(plan, cluster.servers[0]))
        finally:
            cluster.check_running()


async def _overload(plan: Overload, server: Server) -> Finding:
    value, keys = value_of(plan.value_bytes), plan.list_mb * 1_000_000 // plan.value_bytes
    await put_objects(HOST, server.port, ((key_of(PREFIX, number), value) for number in range(keys)), lambda _: None)
    # The lists run in a separate process, so that receiving them does not delay the puts.
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as pool:
        pool.submit(_list, server.port, 1, SETTLE_S, b"none/").result()  # its start is not measured
        async with steady_puts(HOST, server.port, plan.puts_per_s, PUT_KEYS, [value_of(256)]) as meter:
            await asyncio.sleep(SETTLE_S)
            window = Window(meter, [server.pid])
            await asyncio.sleep(plan.baseline_s)
            baseline = window.end()
            idle_bytes = peak_bytes = procfs.memory(server.pid).anon_bytes
            window = Window(meter, [server.pid])
            listing = pool.submit(_list, server.port, plan.clients, plan.timeout_s, PREFIX)
            while not listing.done():
                if server.running:
                    peak_bytes = max(peak_bytes, procfs.memory(server.pid).anon_bytes)
                    if peak_bytes > plan.max_memory_mb * 1_000_000:
                        server.kill()
                await asyncio.sleep(SAMPLE_S)
            return Finding(baseline, window.end() if server.running else None, idle_bytes, peak_bytes, listing.result())


def _list(port: int, clients: int, timeout_s: float, prefix: bytes) -> ListingResult:
    request = rpc_pb2.RangeRequest(key=prefix, range_end=prefix_end(prefix)).SerializeToString()
    return uvloop.run(list_at_once(HOST, port, request, clients, timeout_s))


def _has_failed(finding: Finding) -> bool:
    statuses = set(finding.listing.statuses) - {"OK", "RESOURCE_EXHAUSTED"}
    return finding.during is None or bool(finding.during.errors or statuses)


def _has_slowed(finding: Finding) -> bool:
    return finding.during is not None and finding.during.p99_ms >= PUT_RATIO_LIMIT * finding.baseline.p99_ms


def text_of(plan: Overload, findings: Mapping[str, Finding]) -> str:
    def series(workload: str, metric: str, unit: str, read: Callable[[Finding], float | None]) -> Series:
        values = {name: read(finding) for name, finding in findings.items()}
        return Series(workload, metric, unit, {name: [] if each is None else [each] for name, each in values.items()})

    before, during = f"{plan.puts_per_s:g} puts/s", f"while {plan.clients} clients list {plan.list_mb} MB each"
    all_series = [
        series(before, "p50", " ms", lambda found: found.baseline.p50_ms),
        series(before, "p99", " ms", lambda found: found.baseline.p99_ms),
        series(before, "anonymous memory", " MB", lambda found: found.idle_bytes / 1e6),
        series(during, "p50", " ms", lambda found: found.during.p50_ms if found.during else None),
        series(during, "p99", " ms", lambda found: found.during.p99_ms if found.during else None),
        series(during, "peak anonymous memory", " MB", lambda found: found.peak_bytes / 1e6),
        series(during, "longest list", " s", lambda found: found.listing.longest_s),
    ]
    lines = [comparison(all_series, list(findings)), ""]
    for name, finding in findings.items():
        notes = ["lists: " + ", ".join(f"{count} {status}" for status, count in finding.listing.statuses.items())]
        if finding.during is None:
            notes.append(f"killed above {plan.max_memory_mb:,} MB")
        else:
            notes += [f"puts: {count} x {text}" for text, count in finding.during.errors.items()]
        lines.append(f"- {name}: {'; '.join(notes)}")
    return "\n".join(lines)
