"""The command `registry`: runs the calls of a Kubernetes cluster on one member of each subject, and compares them."""

from __future__ import annotations

import argparse
import os
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final

import uvloop

from bench.harness import publishing, subjects
from bench.harness.arguments import Commands, positive, positive_int
from bench.harness.disk import scratch
from bench.harness.errors import BenchError
from bench.harness.progress import progress
from bench.harness.servers import NO_QUOTA, Program, running
from bench.harness.table import Series, markdown
from bench.load.meter import LoadResult
from bench.scenarios.registry import scale
from bench.scenarios.registry.driver import Result, measure
from bench.scenarios.registry.scale import Scale
from raftkv.system.launcher.ports import HOST

Outcome = Result | str
"""The result of one round, or the reason why there is none."""
Outcomes = Mapping[str, Sequence[Outcome]]
"""Subject -> its rounds at one size."""


def _per_call_us(cores: float, window: LoadResult) -> float | None:
    return cores * window.seconds / window.operations * 1e6 if window.operations else None


_LOOP_BUSY, _LOOP_PER_CALL = _LOOP_METRICS = ("event loop busy", "event loop per call")
_CALLS, _WATCHES, _PAGED, _STREAMED = _BOUNDED_METRICS = (
    "p99 of calls",
    "p99 of watch events",
    "list in pages",
    "list as a stream",
)
_METRICS: Final[tuple[tuple[str, str, Callable[[Result], float | None]], ...]] = (
    ("calls", "/s", lambda result: result.window.operations / result.window.seconds),
    (_CALLS, " ms", lambda result: result.call_p99_ms),
    (_WATCHES, " ms", lambda result: result.watch_p99_ms),
    (_PAGED, " s", lambda result: result.paged_list_s),
    (_STREAMED, " s", lambda result: result.streamed_list_s),
    ("compaction", " s", lambda result: result.compaction_s),
    (_LOOP_BUSY, " %", lambda result: result.window.loop_cores * 100),
    ("member CPU", " cores", lambda result: result.window.server_cores),
    ("generator CPU", " cores", lambda result: result.window.generator_cores),
    ("other CPU", " cores", lambda result: result.other_cores),
    ("CPU per call", " µs", lambda result: _per_call_us(result.window.server_cores, result.window)),
    (_LOOP_PER_CALL, " µs", lambda result: _per_call_us(result.window.loop_cores, result.window)),
    ("fill", " s", lambda result: result.fill_s),
)


def add_commands(commands: Commands) -> None:
    parser = commands.add_parser(
        "registry",
        help="the calls of the API servers of a Kubernetes cluster, on one member",
        description="Fills a store with the objects of a Kubernetes cluster, and makes the calls of its API servers.",
    )
    add = parser.add_argument
    add(
        "--nodes",
        type=node_counts,
        default=str(scale.MAX_NODES),
        metavar="N[,N...]",
        help="each subject runs these sizes, largest first, until it is in time; default %(default)s",
    )
    add("--pods", type=positive_int, metavar="N", help=f"default: {scale.PODS_PER_NODE} for each node")
    add(
        "--bindings", type=positive_int, metavar="N", help=f"a minute; default: {scale.BINDINGS_PER_NODE} for each node"
    )
    add("--rounds", type=positive_int, default=1, metavar="N", help="default %(default)s")
    add("--seconds", type=positive, default=60.0, metavar="S", help="of warm-up, then measured; default %(default)g")
    subjects.add_options(parser)
    publishing.set_scenario(parser, "registry", _run)


def node_counts(text: str) -> list[int]:
    return sorted(set(map(positive_int, text.split(","))), reverse=True)


def _run(arguments: argparse.Namespace) -> int:
    programs = remaining = subjects.chosen(arguments)
    by_size: dict[Scale, Outcomes] = {}
    for nodes in arguments.nodes:
        pods, bindings = nodes * scale.PODS_PER_NODE, nodes * scale.BINDINGS_PER_NODE
        size = Scale(nodes, arguments.pods or pods, arguments.bindings or bindings)
        by_size[size] = outcomes = _run_size(remaining, size, arguments)
        remaining = [each for each in remaining if not _is_in_time(outcomes[each.name], size)]
        if not remaining:
            break
    print(report(by_size, programs))
    # Errors at a size that was too large are a finding. At a subject's last size they are a failure.
    last = {name: rounds for outcomes in by_size.values() for name, rounds in outcomes.items()}
    return 1 if any(_error(outcome) for rounds in last.values() for outcome in rounds) else 0


def _run_size(programs: Sequence[Program], size: Scale, arguments: argparse.Namespace) -> Outcomes:
    outcomes: dict[str, list[Outcome]] = {program.name: [] for program in programs}
    with progress(arguments.rounds * len(programs)) as steps:
        for index in range(arguments.rounds):
            for program in subjects.rotated(programs, index):
                steps.working(f"{program.name}: {size}")
                outcome = _run_round(program, size, arguments.seconds, arguments.data_root)
                outcomes[program.name].append(outcome)
                steps.done(f"{program.name}: {size}: in time: {_verdict([outcome], size)}")
    return outcomes


def _run_round(program: Program, size: Scale, seconds: float, root: Path) -> Outcome:
    os.sync()  # the writes of the previous subject
    with scratch(root) as directory:
        try:
            with running(program, directory / "cluster", 1, NO_QUOTA) as cluster:
                server = cluster.servers[0]
                try:
                    return uvloop.run(measure(HOST, server.port, server.pid, size, seconds))
                finally:
                    cluster.check_running()
        except (BenchError, OSError) as failure:
            return str(failure)


def _is_in_time(rounds: Sequence[Outcome], size: Scale) -> bool:
    return all(isinstance(outcome, Result) and not outcome.misses(size) for outcome in rounds)


def _largest_size(by_size: Mapping[Scale, Outcomes], name: str) -> str:
    nodes = [size.nodes for size, outcomes in by_size.items() if name in outcomes and _is_in_time(outcomes[name], size)]
    return f"{name} {max(nodes):,}" if nodes else f"{name} none of these sizes"


def report(by_size: Mapping[Scale, Outcomes], programs: Sequence[Program]) -> str:
    """A Markdown table, and notes on the sizes, the errors and the subjects.

    A size that only one of several subjects ran has nothing to compare, so it gets a note instead of rows.
    """
    lines, notes = [["nodes", "metric", *(program.name for program in programs)]], []
    for size, outcomes in by_size.items():
        note = f"{size}. A list may take {size.list_bound_ms / 1000:g} s."
        if len(outcomes) == 1 < len(programs):
            note += f" {_sole_result(next(each for each in programs if each.name in outcomes), outcomes, size)}"
        else:
            verdicts = (_verdict(outcomes[each.name], size) if each.name in outcomes else "" for each in programs)
            lines += [[f"{size.nodes:,}", "in time", *verdicts], *_metric_lines(outcomes, programs)]
        notes.append(note)
        for name, rounds in outcomes.items():
            notes += [f"{name} at {size.nodes:,} nodes: {error}" for error in map(_error, rounds) if error]
    notes.append(
        f"The p99 may be {scale.CALL_BOUND_MS:g} ms for calls, and {scale.WATCH_BOUND_MS:,g} ms for watch events."
    )
    notes.append(f"The most nodes in time: {'; '.join(_largest_size(by_size, each.name) for each in programs)}.")
    notes.append("; ".join(f"{program.name}: {program.version}" for program in programs) + ".")
    return markdown(lines, labels=2) + "\n" + "".join(f"\n- {note}" for note in notes)


def _sole_result(program: Program, outcomes: Outcomes, size: Scale) -> str:
    cells = (f"{metric} {cell}" for _, metric, cell in _metric_lines(outcomes, [program]) if metric in _BOUNDED_METRICS)
    return f"{program.name} in time: {_verdict(outcomes[program.name], size)}; {', '.join(cells)}."


def _metric_lines(outcomes: Outcomes, programs: Sequence[Program]) -> Iterator[list[str]]:
    for metric, unit, read in _METRICS:
        values = {}
        for program in programs:
            # etcd has no event loop: its main thread is one of many.
            if program.name in outcomes and not (program.is_etcd and metric in _LOOP_METRICS):
                readings = (read(outcome) for outcome in outcomes[program.name] if isinstance(outcome, Result))
                values[program.name] = [reading for reading in readings if reading is not None]
        series = Series("", metric, unit, values)
        yield ["", metric, *(series.cell(program.name, programs[0].name) for program in programs)]


def _verdict(rounds: Sequence[Outcome], size: Scale) -> str:
    reasons = [reason for each in rounds for reason in (each.misses(size) if isinstance(each, Result) else ["errors"])]
    return f"no ({', '.join(dict.fromkeys(reasons))})" if reasons else "yes"


def _error(outcome: Outcome) -> str:
    return outcome.error if isinstance(outcome, Result) else outcome
