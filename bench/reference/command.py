"""The commands `reference`, which measures, and `report`, which prints or publishes a recorded run."""

from __future__ import annotations

import argparse
import datetime
import resource
import sys
import time
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path

from bench import etcd
from bench.harness import slow, subjects
from bench.harness.arguments import Commands, positive, positive_int
from bench.harness.errors import BenchError
from bench.harness.machine import describe_machine
from bench.harness.progress import progress
from bench.harness.servers import REPOSITORY, Program
from bench.reference import alternation, report
from bench.reference.metrics import series_of
from bench.reference.results import Results, Subject, load
from bench.reference.rows import ROWS, Kind, Plan, Row
from bench.reference.trial import Binaries
from bench.revision import commit_of

_PUBLISH = (
    f"make this the reference run, or add rows that it lacks: write {report.PUBLISHED}, the tables in the docs, and"
    " the chart"
)


def add_commands(commands: Commands) -> None:
    default = Plan()
    parser = commands.add_parser(
        "reference",
        help="the reference benchmark (the default command)",
        description="The reference benchmark: about half an hour with the defaults. Needs Go; slow disks need root.",
        epilog="rows:\n"
        + "\n".join(f"  {row.name:14}{row.title}{' (slow disk)' * row.site.has_slow_disk}" for row in ROWS)
        + "\n\nother commands, each with its own --help: report, large, overload, registry",
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    add = parser.add_argument
    add("--rows", type=_rows, metavar="NAMES", help="separated by commas; default: all")
    for flag, about in (
        ("rounds", "slices for each row and subject"),
        ("objects", "of 10 KB"),
        ("keys", "of 100 bytes, in the rows with many keys"),
        ("kills", "of the leader, in the row failover"),
        ("restarts", "in the row restart"),
        ("restart-objects", "of 10 KB, in the row restart"),
    ):
        value = getattr(default, flag.replace("-", "_"))
        add(f"--{flag}", type=positive_int, default=value, metavar="N", help=f"{about}; default %(default)s")
    add("--seconds", type=positive, default=default.seconds, metavar="S", help="of a slice; default %(default)g")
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


def _obstacle(row: Row, members: int) -> str:
    """Why the row cannot be measured, or nothing."""
    if members == 1 and (row.kind is Kind.FAILOVER or row.site.round_trip_ms):
        return "at least three members are needed"
    if row.site.has_slow_disk and (missing := slow.missing_for_disks()):
        return f"a slow disk needs {missing}"
    return ""


def _possible_rows(arguments: argparse.Namespace) -> tuple[tuple[str, ...], str]:
    """The rows to measure, and a remark on those that are left out. Raises BenchError if one of these was requested."""
    wanted = {
        row.name: _obstacle(row, arguments.members) for row in ROWS if row.name in (arguments.rows or Plan().rows)
    }
    reasons = "; ".join(
        f"{', '.join(name for name in wanted if wanted[name] == obstacle)}: {obstacle}"
        for obstacle in dict.fromkeys(filter(None, wanted.values()))
    )
    if reasons and (arguments.rows or arguments.publish):
        raise BenchError(f"cannot measure {reasons}")
    return tuple(name for name, obstacle in wanted.items() if not obstacle), reasons and f"Not measured: {reasons}."


def _plan(arguments: argparse.Namespace, rows: tuple[str, ...]) -> Plan:
    if min(arguments.objects, arguments.restart_objects) < arguments.rounds:
        raise BenchError("each round of the fill needs an object: raise --objects and --restart-objects")
    return Plan(
        rows=rows,
        rounds=arguments.rounds,
        seconds=arguments.seconds,
        objects=arguments.objects,
        keys=arguments.keys,
        kills=arguments.kills,
        restarts=arguments.restarts,
        restart_objects=arguments.restart_objects,
        members=arguments.members,
        tls=not arguments.no_tls,
    )


def _run_reference(arguments: argparse.Namespace) -> int:
    rows, remark = _possible_rows(arguments)
    if remark:
        print(remark, file=sys.stderr)
    plan, commit, now = _plan(arguments, rows), commit_of(REPOSITORY), datetime.datetime.now(datetime.UTC)
    machine = describe_machine(arguments.data_root)  # before the builds raise the load average
    binaries = Binaries(etcd.build_own("load"), etcd.build_benchmark(), etcd.build_own("slow"))
    programs = subjects.chosen(arguments)
    results = Results(
        commit=commit,
        date=f"{now:%Y-%m-%d}",
        machine=machine,
        generators={"Go client": etcd.VERSION, "benchmark": etcd.BENCHMARK_VERSION},
        plan=plan,
        subjects=[Subject(each.name, each.version, each.is_etcd, each.remark) for each in programs],
        measurements=[],
        remark=remark,
    )
    if arguments.publish:
        report.check_publishable(results, REPOSITORY)
    output = arguments.output or REPOSITORY / report.RESULTS / f"{now:%Y%m%d-%H%M%S}-{commit}.json"
    results.save(output)
    print(f"Results go to {output}", file=sys.stderr)
    _, hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard_limit, hard_limit))  # Go programs raise theirs in any case
    return _present(_measure(results, programs, binaries, arguments.data_root, output), arguments.publish)


def _measure(results: Results, programs: Sequence[Program], binaries: Binaries, root: Path, output: Path) -> Results:
    """Saves the results after every row."""
    plan, started_s = results.plan, time.monotonic()
    with (
        progress(len(plan.rows)) as steps,
        closing(alternation.measure(programs, plan, binaries, root, steps.note)) as rows,
    ):
        for row, measurements in rows:
            results.measurements.extend(measurements)
            results._replace(seconds=round(time.monotonic() - started_s)).save(output)
            headline = series_of(results, row)[0]
            cells = (f"{name} {headline.cell(name, results.names[0])}" for name in results.names)
            steps.done(f"{row.name}, {headline.metric}: {'; '.join(cells)}")
    results = results._replace(seconds=round(time.monotonic() - started_s), complete=True)
    results.save(output)
    return results


def _present(results: Results, publish: bool) -> int:
    print(report.full_report(results))
    if publish:
        for path in report.publish(results, REPOSITORY):
            print(f"Wrote {path}", file=sys.stderr)
    return 1 if any(each.error for each in results.measurements) else 0
