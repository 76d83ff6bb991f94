"""Writes results between the markers of a page of the manual."""

from __future__ import annotations

import argparse
import io
import shlex
from collections.abc import Callable
from contextlib import redirect_stdout
from pathlib import Path
from typing import Final

from bench.harness.errors import BenchError
from bench.harness.machine import describe_machine
from bench.harness.servers import REPOSITORY
from bench.revision import commit_of

PAGE: Final = Path("docs/reference/benchmarks.md")
Scenario = Callable[[argparse.Namespace], int]
"""Measures, prints its results, and returns the exit code."""


def between_markers(path: Path, name: str, text: str) -> str:
    """Returns the page with `text` between the markers of that name. Raises BenchError, OSError."""
    begin, end = f"<!-- {name}:begin -->", f"<!-- {name}:end -->"
    head, _, rest = path.read_text().partition(begin)
    _, found, tail = rest.partition(end)
    if not found:
        raise BenchError(f"{path} lacks the markers {begin} and {end}")
    return f"{head}{begin}\n{text}\n{end}{tail}"


def check_committed(commit: str) -> None:
    """Raises BenchError unless the result of `commit_of` identifies the sources."""
    if not commit or commit.endswith(".dirty"):
        raise BenchError("cannot publish a run of uncommitted sources")


def set_scenario(parser: argparse.ArgumentParser, name: str, scenario: Scenario) -> None:
    """Makes the parser's command run a scenario, and gives it the flag --publish."""

    def run(arguments: argparse.Namespace) -> int:
        return _publish(name, scenario, arguments) if arguments.publish else scenario(arguments)

    parser.add_argument("--publish", action="store_true", help=f"also write the results into {PAGE}")
    parser.set_defaults(run=run)


def _publish(name: str, scenario: Scenario, arguments: argparse.Namespace) -> int:
    page = REPOSITORY / PAGE
    commit = commit_of(REPOSITORY)
    check_committed(commit)
    between_markers(page, name, "")  # fails before the long run, not after it
    machine = describe_machine(arguments.data_root)
    results = io.StringIO()
    try:
        with redirect_stdout(results):
            code = scenario(arguments)
    finally:
        print(results.getvalue(), end="")
    origin = f'One run of `make bench BENCH="{shlex.join(arguments.words)}"`, commit {commit}.'
    text = "\n".join([results.getvalue(), origin, f"{machine}.", *machine.warnings])
    page.write_text(between_markers(page, name, text))
    return code
