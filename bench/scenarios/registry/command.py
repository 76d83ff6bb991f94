"""The command `registry`: runs the calls of a Kubernetes cluster on one member of each subject, and compares them."""

from __future__ import annotations

import argparse
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence

import uvloop

from bench.harness import subjects
from bench.harness.arguments import Commands, positive, positive_int
from bench.harness.disk import scratch
from bench.harness.progress import Steps, progress
from bench.harness.servers import NO_QUOTA, Server, running
from bench.harness.table import Series, comparison, number
from bench.scenarios.registry.driver import PARTS, Attempt, Part, best_of, measure
from bench.scenarios.registry.scale import CALL_BOUND_MS, Scale
from bench.scenarios.registry.traffic import Traffic
from raftkv.system.launcher.ports import HOST


def add_commands(commands: Commands) -> None:
    parser = commands.add_parser(
        "registry",
        help="the calls of the API servers of a Kubernetes cluster, on one member",
        description="Fills a store with the objects of a Kubernetes cluster, and makes the calls of its API servers.",
    )
    add = parser.add_argument
    add("--nodes", type=positive_int, default=500, metavar="N", help="default %(default)s")
    add("--pods", type=positive_int, default=15_000, metavar="N", help="default %(default)s")
    add("--part", action="append", choices=[part.name for part in PARTS], help="may be repeated; default: all")
    add("--rounds", type=positive_int, default=1, metavar="N", help="default %(default)s")
    add("--seconds", type=positive, default=10.0, metavar="S", help="per attempt; default %(default)g")
    subjects.add_options(parser)
    parser.set_defaults(run=_run)


def _run(arguments: argparse.Namespace) -> int:
    programs, size = subjects.chosen(arguments), Scale(arguments.nodes, arguments.pods)
    parts = [part for part in PARTS if not arguments.part or part.name in arguments.part]
    best: dict[Part, dict[str, list[Attempt]]] = {part: defaultdict(list) for part in parts}
    with progress(arguments.rounds * len(programs) * sum(len(part.loads) for part in parts)) as steps:
        for index in range(arguments.rounds):
            for program in subjects.rotated(programs, index):
                with (
                    scratch(arguments.data_root) as directory,
                    running(program, directory / "cluster", 1, NO_QUOTA) as cluster,
                ):
                    try:
                        attempts = uvloop.run(_round(cluster.servers[0], size, parts, arguments.seconds, steps))
                    finally:
                        cluster.check_running()
                for part, attempt in zip(parts, attempts, strict=True):
                    best[part][program.name].append(attempt)
    all_series = [series for part in parts for series in series_of(part, best[part])]
    print(comparison(all_series, [program.name for program in programs]))
    print(
        f"\n- {size}. In time: no errors, p99 of calls at most {CALL_BOUND_MS:g} ms, and every list at most"
        f" {size.list_bound_ms:,.0f} ms."
    )
    return 1 if any(each.calls.errors for part in parts for own in best[part].values() for each in own) else 0


async def _round(server: Server, size: Scale, parts: Sequence[Part], seconds: float, steps: Steps) -> list[Attempt]:
    """The best attempt of each part."""
    name, traffic, best = server.program.name, Traffic(size), []
    try:
        await traffic.connect(HOST, server.port)
        await traffic.fill(lambda count: None if count % 1000 else steps.working(f"{name}: {count:,} objects created"))
        for part in parts:
            steps.working(f"{name}: {part.title}")
            tried = []
            for replacing, listing in part.loads:
                attempt = await measure(traffic, server.pid, seconds, replacing, listing)
                tried.append(attempt)
                verdict = "in time" if attempt.is_in_time(size) else f"not in time {attempt.calls.errors or ''}"
                steps.done(f"{name}: {part.title}: {number(part.rate(attempt))}/s, {verdict}")
            best.append(best_of(part, tried, size))
    finally:
        traffic.close()
    return best


def series_of(part: Part, best: Mapping[str, Sequence[Attempt]]) -> list[Series]:
    """`best`: subject -> the best attempt of each round."""

    def series(metric: str, unit: str, read: Callable[[Attempt], float]) -> Series:
        return Series(part.title, metric, unit, {subject: list(map(read, own)) for subject, own in best.items()})

    return [
        series(part.metric, "/s", part.rate),
        series("p99 of calls", " ms", lambda attempt: attempt.calls.p99_ms),
        series("longest list", " ms", lambda attempt: attempt.list_max_ms),
        series("server CPU", " cores", lambda attempt: attempt.calls.server_cores),
        series("its main thread", " cores", lambda attempt: attempt.calls.loop_cores),
        series("generator CPU", " cores", lambda attempt: attempt.calls.generator_cores),
    ]
