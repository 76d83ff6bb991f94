"""`make sim`: searches for seeds with which a simulated cluster violates an invariant."""

from __future__ import annotations

import argparse
import os
import signal
import sys
from functools import partial
from pathlib import Path
from time import monotonic
from typing import Final

from chaos.errors import CannotRunError
from tests.sim import bugs, page, regressions
from tests.sim.record import Record
from tests.sim.runner import RunAll, find_bugs, is_detection, run_all
from tests.sim.scenario import Scenario
from tests.sim.shrinker import run_with_timeline, shrink

SEEDS: Final = 200
BUG_SEEDS: Final = 1000
"""Each planted bug must be found within this many seeds."""


def main() -> int:
    parser = _parser()
    arguments = parser.parse_args()
    if arguments.write and (arguments.bug or arguments.seed is not None or arguments.regression):
        parser.error("--write can only be combined with --seeds or --bugs")
    try:
        if arguments.seed is not None:
            return _one(bugs.draw_with(arguments.bug, arguments.seed), arguments)
        if arguments.regression:
            return _one(regressions.load(arguments.regression), arguments)
        for each in (signal.SIGINT, signal.SIGTERM):  # also in a background job: results are saved before exiting
            signal.signal(each, signal.default_int_handler)
        if arguments.write:
            page.check(arguments.write)
        return _search_planted(arguments) if arguments.bugs else _many(arguments)
    except CannotRunError as failure:
        print(f"sim: {failure}", file=sys.stderr)
        return 2
    except KeyboardInterrupt:
        return 130


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="make sim SIM=...", description=__doc__)
    parser.add_argument("--seeds", type=_seeds, metavar="A..B", help=f"run these seeds (default: 1..{SEEDS})")
    parser.add_argument("--seed", type=int, metavar="N", help="rerun one seed and print its timeline")
    parser.add_argument(
        "--regression", choices=regressions.names(), metavar="NAME", help="rerun a scenario from tests/sim/regressions"
    )
    parser.add_argument("--no-shrink", action="store_true", help="with --seed: do not shrink a failing scenario")
    parser.add_argument("--save", metavar="NAME", help="with --seed: save the shrunk scenario as a regression test")
    parser.add_argument(
        "--bugs", action="store_true", help="plant each known bug, and show the first seed that finds it"
    )
    parser.add_argument("--bug", default="", choices=["", *bugs.load()], metavar="NAME", help="plant this bug")
    parser.add_argument("--jobs", type=int, default=os.cpu_count() or 1, metavar="N", help="processes (default: cores)")
    parser.add_argument(
        "--write",
        type=Path,
        metavar="PAGE",
        help="write the result into this page (docs/internals/reliability.md). The same command resumes an "
        "interrupted search, also on another machine, as long as the sources are unchanged",
    )
    return parser


def _seeds(text: str) -> range:
    first, _, last = text.partition("..")
    try:
        seeds = range(int(first), int(last or first) + 1)
    except ValueError:
        raise argparse.ArgumentTypeError(f"{text!r} is not a range of seeds, such as 1..200") from None
    if not seeds:
        raise argparse.ArgumentTypeError(f"{text} is empty: write the lower number first")
    return seeds


def _one(scenario: Scenario, arguments: argparse.Namespace) -> int:
    outcome, timeline = run_with_timeline(scenario)
    if outcome.failure and not arguments.no_shrink and not arguments.regression:
        shortest = shrink(outcome, lambda text: print(text, file=sys.stderr))
        outcome, timeline = run_with_timeline(shortest.scenario)
    print(timeline)
    if outcome.trace:
        print(outcome.trace)
    print(f"seed {scenario.seed}, trace {outcome.trace_hash}")
    if arguments.save:
        print(f"saved as {regressions.save(arguments.save, outcome.scenario)}")
    return 1 if outcome.failure else 0


def _many(arguments: argparse.Namespace) -> int:
    seeds = list(arguments.seeds or range(1, SEEDS + 1))
    record, run_some = _recorded(arguments)
    if record is not None:
        seeds = sorted({*seeds, *(run.seed for run in record.runs() if run.failure)})
    started_s, simulated_s, calls, failed = monotonic(), 0.0, 0, []
    live = sys.stderr.isatty()
    try:
        for number, outcome in enumerate(run_some(bugs.draw_with(arguments.bug, seed) for seed in seeds), 1):
            simulated_s += outcome.simulated_s
            calls += outcome.calls
            if outcome.failure:
                failed.append(outcome.scenario.seed)
                print(f"seed {outcome.scenario.seed}: {outcome.failure}", flush=True)
            if live or number % 100 == 0 or number == len(seeds):
                rate = number / (monotonic() - started_s)
                text = f"{number:,} seeds, {rate:.1f}/s, {simulated_s / 3600:.1f} simulated hours, {calls:,} calls"
                print(f"{text}, {len(failed)} failed", end="\r" if live else "\n", file=sys.stderr, flush=True)
    finally:
        if live:
            print(file=sys.stderr)
        if record is not None:
            page.write_seeds(arguments.write, record, _command())
    if failed:
        print(f'reproduce with: make sim SIM="--seed {failed[0]}{f" --bug {arguments.bug}" if arguments.bug else ""}"')
    return 1 if failed else 0


def _search_planted(arguments: argparse.Namespace) -> int:
    """Print the first seed that finds each planted bug."""
    known = bugs.load()
    record, run_some = _recorded(arguments)
    missing = [arguments.bug] if arguments.bug else list(known)
    seeds = arguments.seeds or range(1, BUG_SEEDS + 1)
    if record is not None:
        missing = [name for name in missing if not any(is_detection(name, run.failure) for run in record.runs(name))]
    print(f"{'found by seed':>13}  planted bug", flush=True)
    try:
        for outcome in find_bugs(missing, seeds, run_some):
            name = outcome.scenario.bug
            missing.remove(name)
            print(f"{outcome.scenario.seed:>13}  {name}: {known[name].description}", flush=True)
    finally:
        if record is not None:
            page.write_bugs(arguments.write, record, known.values(), _command())
    for name in missing:
        print(f"{'none':>13}  {name}: {known[name].description}", flush=True)
    return 1 if missing else 0


def _recorded(arguments: argparse.Namespace) -> tuple[Record | None, RunAll]:
    run_some = partial(run_all, jobs=arguments.jobs)
    if arguments.write is None:
        return None, run_some
    record = Record.for_current_sources()
    return record, record.resumed(run_some)


def _command() -> str:
    return f'make sim SIM="{" ".join(sys.argv[1:])}"'


if __name__ == "__main__":
    sys.exit(main())
