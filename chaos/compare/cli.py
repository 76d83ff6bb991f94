"""The command line of `python -m chaos --compare`."""

from __future__ import annotations

import argparse
import asyncio
import json
import os
import shutil
import signal
import sys
import tempfile
from collections.abc import Sequence
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import Final

from bench.etcd import VERSION, etcd_program
from bench.harness.errors import ServerError
from chaos.cli import EXIT_CANNOT_RUN, EXIT_FAILED, EXIT_INTERRUPTED, EXIT_PASSED, listing, parse_names
from chaos.compare.faults import FAULTS
from chaos.compare.results import Row, table
from chaos.compare.run import run
from chaos.errors import CannotRunError
from chaos.harness.admin import GaveUpError
from chaos.harness.programs import Program, program_of
from chaos.report import record

BEGIN: Final = "<!-- recorded, availability: begin; `python -m chaos --compare --write` replaces this table -->"
SIZES: Final = ("3", "5")
_EXIT_CODES: Final = """\
exit codes: 0 no row is worse than etcd's; 1 one is, or a cluster did not recover; 2 usage error; 3 cannot run here;
130 interrupted
"""


def build_parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="python -m chaos --compare",
        description="Plays the same faults on raftkv and on etcd, side by side. For each it reports the time without\n"
        "writes, elections, failed calls, and lost leases and watches.",
        epilog=listing("faults", {name: each.description for name, each in FAULTS.items()}) + "\n" + _EXIT_CODES,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    add = parser.add_argument
    add("--compare", action="store_true", help=argparse.SUPPRESS)
    add("--faults", type=partial(parse_names, known=FAULTS), default=tuple(FAULTS), metavar="A,B", help="default all")
    add("--members", type=partial(parse_names, known=SIZES), default=SIZES, metavar="N,M", help="3, 5; default both")
    add("--etcd", type=Path, metavar="PATH", help=f"default: {VERSION}, which is built once with Go")
    add("--write", type=Path, metavar="PAGE", help="write the table between the markers in this Markdown file")
    add("-o", "--output", choices=("text", "json"), default="text", help="default %(default)s; progress is on stderr")
    return parser


def main(argv: Sequence[str] | None = None) -> int:
    parser = build_parser()
    arguments = parser.parse_args(argv)
    if arguments.write is not None and (arguments.faults, arguments.members) != (tuple(FAULTS), SIZES):
        parser.error("--write records only whole comparisons; omit --faults and --members")
    try:
        return _compare(arguments)
    except (CannotRunError, ServerError) as error:
        _log(f"chaos: {error}")
        return EXIT_CANNOT_RUN
    except (KeyboardInterrupt, asyncio.CancelledError):
        _log("chaos: interrupted")
        return EXIT_INTERRUPTED


def _compare(arguments: argparse.Namespace) -> int:
    if arguments.write is not None:
        record.split(arguments.write, BEGIN)
    programs = [program_of("raftkv"), program_of("etcd", Path(etcd_program(arguments.etcd).command[0]).resolve())]
    versions = " and ".join(f"{program.subject} `{program.version}`" for program in programs)
    started = datetime.now(UTC).strftime("%Y-%m-%d %H:%M UTC")
    directory = Path(tempfile.mkdtemp(prefix="raftkv-compare-"))
    _log(f"chaos: {versions}, logs in {directory}")
    rows: list[Row] = []
    failure = ""
    try:
        asyncio.run(_interruptible(programs, arguments, directory, rows))
    except GaveUpError as error:
        failure = str(error)
        _log(f"chaos: {failure}")
    finally:
        for data in directory.glob("*/*/"):
            shutil.rmtree(data, ignore_errors=True)
    passed = not failure and not any(row.worse for row in rows)
    if passed:
        shutil.rmtree(directory)
    conditions = f"{versions}, on {os.cpu_count()} cores"
    if arguments.output == "json":
        about = {program.subject: program.version for program in programs} | {"started": started, "failure": failure}
        print(json.dumps(about | {"passed": passed, "rows": [row.as_json() for row in rows]}))
    else:
        print(text(rows, conditions))
    if arguments.write is not None and not failure:
        before, after = record.split(arguments.write, BEGIN)
        arguments.write.write_text(f"{before}\n{text(rows, conditions)}\n{after}", encoding="utf-8")
    return EXIT_PASSED if passed else EXIT_FAILED


def text(rows: Sequence[Row], conditions: str) -> str:
    worse = sum(bool(row.worse) for row in rows)
    return f"**{worse} of {len(rows)} rows are worse than etcd's.** {conditions}.\n\n{table(rows)}"


async def _interruptible(
    programs: Sequence[Program], arguments: argparse.Namespace, directory: Path, rows: list[Row]
) -> None:
    """Handles SIGTERM like Ctrl-C."""

    def publish(row: Row) -> None:
        rows.append(row)
        _log(" | ".join(row.cells()))

    task = asyncio.current_task()
    assert task is not None
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, task.cancel)
    for size in arguments.members:
        await run(programs, int(size), arguments.faults, directory / f"{size}-members", _log, publish)


def _log(line: str) -> None:
    print(line, file=sys.stderr, flush=True)
