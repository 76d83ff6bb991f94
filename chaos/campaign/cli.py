"""The command line of the corruption campaign."""

from __future__ import annotations

import argparse
import asyncio
import json
import math
import random
import shutil
import signal
import sys
import tempfile
import time
from collections.abc import Sequence
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

from chaos.campaign import results
from chaos.campaign.cases import CASES, LARGE_COST
from chaos.campaign.results import Result
from chaos.campaign.run import Options, run
from chaos.cli import EXIT_CANNOT_RUN, EXIT_FAILED, EXIT_INTERRUPTED, EXIT_PASSED
from chaos.errors import CannotRunError
from chaos.harness.hosts import check_linux
from chaos.harness.programs import program_of, subjects
from chaos.report import record

_EXAMPLES: Final = """\
examples:
  python -m chaos.campaign                                   all cases for raftkv, a random seed
  python -m chaos.campaign --subject etcd --etcd ./etcd      the same for etcd 3.6 or later
  python -m chaos.campaign --subject unchecked_records       a raftkv that ignores its checksums: must fail
  python -m chaos.campaign --control --trials 8              no corruption: must pass, or the checks are wrong
  python -m chaos.campaign --seed 7 --case single --first 12 --trials 1   the kind and moment of that trial again

exit codes: 0 every trial was harmless or recovered; 1 one was not; 2 usage error; 3 cannot run; 130 interrupted
"""


def build_parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="python -m chaos.campaign",
        description="Corrupts the files of real members, many times. After each corruption it reads everything from"
        " them, runs a recovery command if none serves, and counts lost keys, wrong responses and repairs.",
        epilog=_EXAMPLES,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    add = parser.add_argument
    add("--subject", default="raftkv", choices=list(subjects()), metavar="NAME", help="default %(default)s")
    add("--etcd", type=Path, metavar="PATH", help="binary for --subject etcd: 3.6 or later")
    add("--case", action="append", choices=list(CASES), help="may be repeated; default: all")
    add("--trials", type=_positive, default=20, metavar="N", help=f"per case, or N/{LARGE_COST} if large; default 20")
    add("--first", type=_positive, default=1, metavar="N", help="number of the first trial; default %(default)s")
    add("--seed", type=_positive, metavar="N", help="determines the corruptions; default: choose one and print it")
    add("--jobs", type=_positive, default=4, metavar="N", help="clusters that run at once; default %(default)s")
    add("--control", action="store_true", help="do everything except the corruption")
    add("--write", type=Path, metavar="PAGE", help="write the subject's counts into the table in this Markdown file")
    add("-o", "--output", choices=("text", "json"), default="text", help="default %(default)s; progress is on stderr")
    return parser


def _positive(text: str) -> int:
    if not text.isdecimal() or int(text) == 0:
        raise argparse.ArgumentTypeError(f"{text} is not a positive integer")
    return int(text)


def main(argv: Sequence[str] | None = None) -> int:
    parser = build_parser()
    arguments = parser.parse_args(argv)
    if arguments.write is not None and (
        arguments.control or arguments.case or arguments.subject not in results.SUBJECTS
    ):
        parser.error("--write records only campaigns of raftkv or etcd, without --control or --case")
    try:
        check_linux()
        return _campaign(arguments)
    except CannotRunError as error:
        print(f"chaos: {error}", file=sys.stderr)
        return EXIT_CANNOT_RUN


def _campaign(arguments: argparse.Namespace) -> int:
    if arguments.write is not None:
        record.split(arguments.write, results.BEGIN)
    program = program_of(arguments.subject, arguments.etcd)
    if program.subject == "etcd" and program.version.startswith(("3.4.", "3.5.")):
        raise CannotRunError(f"etcd {program.version} lacks some corruption checks; give 3.6 or later with --etcd PATH")
    seed = arguments.seed or random.SystemRandom().randrange(1, 1 << 31)
    directory = Path(tempfile.mkdtemp(prefix=f"raftkv-campaign-{seed}-"))
    print(f"chaos: {program.subject} {program.version}, seed {seed}, logs in {directory}", file=sys.stderr)
    trials = [
        (case, arguments.first + index)
        for case in CASES.values()
        if case.name in (arguments.case or CASES)
        for index in range(math.ceil(arguments.trials / (LARGE_COST if case.is_large else 1)))
    ]
    started, started_s = datetime.now(UTC).strftime("%Y-%m-%d %H:%M UTC"), time.monotonic()
    done: list[Result] = []
    try:
        asyncio.run(_interruptible(Options(program, seed, trials, arguments.jobs, directory, arguments.control), done))
    except (KeyboardInterrupt, asyncio.CancelledError):
        print(f"chaos: interrupted after {len(done)} trials", file=sys.stderr)
    done.sort(key=lambda result: (result.case, result.number))
    took_s = round(time.monotonic() - started_s)
    totals = results.totals(done)
    if arguments.output == "json":
        about = {"subject": program.subject, "version": program.version, "seed": seed, "started": started}
        print(json.dumps(about | {"took_s": took_s, "totals": totals, "trials": [each.as_json() for each in done]}))
    else:
        print(results.table(done))
    passed = all(each.passed for each in done)
    if passed:
        shutil.rmtree(directory)
    if len(done) < len(trials):
        return EXIT_INTERRUPTED
    if arguments.write is not None:
        results.write_counts(arguments.write, program.subject, totals, f"`{program.version}`, seed {seed}")
    return EXIT_PASSED if passed else EXIT_FAILED


async def _interruptible(options: Options, done: list[Result]) -> None:
    """Handles SIGTERM like Ctrl-C."""

    def report(result: Result) -> None:
        done.append(result)
        print(result, file=sys.stderr, flush=True)

    task = asyncio.current_task()
    assert task is not None
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, task.cancel)
    await run(options, report)
