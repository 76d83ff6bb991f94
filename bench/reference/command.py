"""The commands `reference`, which measures, and `report`, which prints or publishes a recorded run."""

from __future__ import annotations

import argparse
import datetime
import resource
import statistics
import sys
import time
from collections.abc import Sequence
from functools import partial
from pathlib import Path

from bench import etcd
from bench.harness import subjects
from bench.harness.arguments import Commands, positive, positive_int
from bench.harness.errors import BenchError
from bench.harness.machine import describe_machine
from bench.harness.progress import progress
from bench.harness.servers import REPOSITORY, Program
from bench.harness.table import number
from bench.reference import report
from bench.reference.metrics import metrics_of
from bench.reference.results import Measurement, Results, Subject, Values, load
from bench.reference.rows import ROWS, Plan, Row
from bench.reference.trial import Generators, run_trial
from bench.revision import commit_of

_PUBLISH = f"make this the reference run: write {report.PUBLISHED}, the tables in the docs, and the chart"


def add_commands(commands: Commands) -> None:
    default = Plan()
    parser = commands.add_parser(
        "reference",
        help="the reference benchmark (the default command)",
        description="The reference benchmark: at most 20 minutes with the defaults. Needs Go.",
        epilog="rows:\n"
        + "\n".join(f"  {row.name:14}{row.title}" for row in ROWS)
        + "\n\nother commands, each with its own --help: report, large, overload, registry",
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    add = parser.add_argument
    add("--rows", type=_rows, metavar="NAMES", help="separated by commas; default: all")
    add("--rounds", type=positive_int, default=default.rounds, metavar="N", help="default %(default)s")
    add("--seconds", type=positive, default=default.seconds, metavar="S", help="per row; default %(default)g")
    add("--objects", type=positive_int, default=default.objects, metavar="N", help="of 10 KB; default %(default)s")
    add("--kills", type=positive_int, default=default.kills, metavar="N", help="per round; default %(default)s")
    add("--members", type=int, choices=(1, 3, 5), default=default.members, help="default %(default)s")
    add("--no-tls", action="store_true", help="plaintext for clients and peers")
    subjects.add_options(parser, subjects.BUILT_IN)
    add("--output", type=Path, metavar="FILE", help=f"default {report.RESULTS}/TIME-COMMIT.json")
    add("--publish", action="store_true", help=_PUBLISH)
    parser.set_defaults(run=_run_reference)

    parser = commands.add_parser("report", help="print the table of a recorded run, or publish it")
    about = f"default {report.PUBLISHED}"
    parser.add_argument("file", type=Path, nargs="?", default=REPOSITORY / report.PUBLISHED, help=about)
    parser.add_argument("--publish", action="store_true", help=_PUBLISH)
    parser.set_defaults(run=lambda arguments: _present(load(arguments.file), arguments.publish))


def _rows(text: str) -> tuple[str, ...]:
    names, known = text.split(","), Plan().rows
    if unknown := [name for name in names if name not in known]:
        raise argparse.ArgumentTypeError(f"unknown row {unknown[0]!r}: choose from {', '.join(known)}")
    return tuple(name for name in known if name in names)


def _plan(arguments: argparse.Namespace) -> Plan:
    possible = tuple(name for name in Plan().rows if name != "failover" or arguments.members > 1)
    if not set(arguments.rows or ()) <= set(possible):
        raise BenchError("failover needs at least three members")
    return Plan(
        rows=arguments.rows or possible,
        rounds=arguments.rounds,
        seconds=arguments.seconds,
        objects=arguments.objects,
        kills=arguments.kills,
        members=arguments.members,
        tls=not arguments.no_tls,
    )


def _run_reference(arguments: argparse.Namespace) -> int:
    plan, commit, now = _plan(arguments), commit_of(REPOSITORY), datetime.datetime.now(datetime.UTC)
    machine = describe_machine(arguments.data_root)  # before the builds raise the load average
    generators = Generators(etcd.build_load(), etcd.build_benchmark())
    programs = subjects.chosen(arguments)
    results = Results(
        commit=commit,
        date=f"{now:%Y-%m-%d}",
        machine=machine,
        generators={"Go client": etcd.VERSION, "benchmark": etcd.BENCHMARK_VERSION},
        plan=plan,
        subjects=[Subject(each.name, each.version, each.is_etcd, each.remark) for each in programs],
        measurements=[],
    )
    if arguments.publish:
        report.check_publishable(plan, results.names, commit)
    output = arguments.output or REPOSITORY / report.RESULTS / f"{now:%Y%m%d-%H%M%S}-{commit}.json"
    results.save(output)
    print(f"Results go to {output}", file=sys.stderr)
    _, hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard_limit, hard_limit))  # Go programs raise theirs in any case
    return _present(_measure(results, programs, generators, arguments.data_root, output), arguments.publish)


def _measure(
    results: Results, programs: Sequence[Program], generators: Generators, root: Path, output: Path
) -> Results:
    """Saves the results after every row."""
    plan, started_s = results.plan, time.monotonic()
    with progress(plan.rounds * len(programs) * len(plan.rows)) as steps:

        def record(round_number: int, subject: str, row: Row, readings: list[Values], error: str) -> None:
            for values in readings or [{}]:
                rounded = {name: round(value, 6) for name, value in values.items()}
                results.measurements.append(Measurement(row.name, subject, round_number, rounded, error))
            results._replace(seconds=round(time.monotonic() - started_s)).save(output)
            steps.done(f"round {round_number}, {subject}, {row.name}: {_outcome(row, readings, error)}")

        for index in range(plan.rounds):
            for program in subjects.rotated(programs, index):
                steps.working(f"round {index + 1}, {program.name}")
                run_trial(program, plan, generators, root, partial(record, index + 1, program.name))
    results = results._replace(seconds=round(time.monotonic() - started_s), complete=True)
    results.save(output)
    return results


def _outcome(row: Row, readings: list[Values], error: str) -> str:
    if error:
        return f"FAILED: {error}"
    metric = metrics_of(row)[0]
    return number(statistics.median(map(metric.read, readings))) + metric.unit


def _present(results: Results, publish: bool) -> int:
    print(report.full_report(results))
    if publish:
        for path in report.publish(results, REPOSITORY):
            print(f"Wrote {path}", file=sys.stderr)
    return 1 if any(each.error for each in results.measurements) else 0
