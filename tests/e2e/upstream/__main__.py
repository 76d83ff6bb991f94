"""Runs etcd's own end-to-end tests on raftkv. Fails if a function does not pass and reasons.toml does not say why."""

from __future__ import annotations

import argparse
import json
import os
import re
import shlex
import signal
import sys
import threading
import time
from collections import Counter
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor, as_completed
from pathlib import Path
from typing import Final

from bench.etcd import VERSION
from bench.gomodule import BuildError
from bench.revision import version_of_checkout
from chaos.errors import CannotRunError
from tests.e2e.upstream import page, reasons, sandbox, suite
from tests.e2e.upstream.reasons import Outcome, Reasons
from tests.e2e.upstream.suite import Function, Suite

_OUTPUT: Final = Path(__file__).parents[3] / "build" / "upstream"


def _arguments(words: Sequence[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="make upstream UPSTREAM=", description=__doc__)
    add = parser.add_argument
    add("patterns", nargs="*", type=re.compile, metavar="REGEX", help="run only these, such as e2e.TestCtlV3Elect")
    add("--jobs", type=_positive, default=4, help="functions at a time (default: %(default)s)")
    add("--resume", action="store_true", help="run only functions that have no result yet, or an unexpected one")
    add("--timeout", type=_positive, default=240, help="seconds for each case of a function (default: %(default)s)")
    add("--patience", type=_positive, default=6, help="multiplies the tests' own deadlines (default: %(default)s)")
    add("--programs", type=Path, help="a directory with another etcd, etcdctl and etcdutl, to compare with")
    add("--output", type=Path, default=_OUTPUT, help="for results.json and logs (default: build/upstream)")
    add("--write", type=Path, metavar="PAGE", help="write the result between the markers in this Markdown file")
    options = parser.parse_args(words)
    # A resumed run may have results of other sources, and gives each unexpected failure a second chance.
    if options.write and (options.patterns or options.resume or options.programs):
        parser.error("--write records only one whole run on raftkv; omit REGEX, --resume and --programs")
    return options


def _positive(text: str) -> int:
    if not text.isdigit() or int(text) == 0:
        raise argparse.ArgumentTypeError(f"{text!r} is not a positive integer")
    return int(text)


def _links_to_raftkv(directory: Path) -> Path:
    directory.mkdir(exist_ok=True)
    for name in ("etcd", "etcdctl", "etcdutl"):
        (directory / name).unlink(missing_ok=True)
        (directory / name).symlink_to(Path(sys.executable).with_name("raftkv"))
    return directory


def _run(
    functions: Sequence[Function], tests: Suite, known: Reasons, options: argparse.Namespace
) -> dict[str, Outcome]:
    """The outcomes of `functions`. Each is saved as soon as it is known."""
    saved = options.output / "results.json"
    results: dict[str, Outcome] = json.loads(saved.read_text()) if saved.exists() else {}
    for name, _program in functions:
        if not options.resume or results.get(name) != known.expected(name):
            results.pop(name, None)
    programs = (options.programs or _links_to_raftkv(options.output / "bin")).absolute()
    stop = threading.Event()

    def run_one(function: Function) -> tuple[str, Outcome, float]:
        reason = known.of(function.name)
        if reason and not reason.run:
            return function.name, reason.outcome, 0
        started, log = time.monotonic(), options.output / f"{function.name}.log"
        limit_s = options.timeout / (6 if known.expected(function.name) == "failed" else 1)  # many of those hang
        outcome = sandbox.run(function, tests, programs, log, limit_s, stop)
        if outcome == "passed":
            log.unlink()
        return function.name, outcome, time.monotonic() - started

    pool = ThreadPoolExecutor(options.jobs)
    try:
        running = [pool.submit(run_one, function) for function in functions if function.name not in results]
        for done, future in enumerate(as_completed(running), 1):
            name, outcome, seconds = future.result()
            results[name] = outcome
            saved.with_suffix(".part").write_text(json.dumps(results, indent=1, sort_keys=True))
            saved.with_suffix(".part").replace(saved)
            remark = "" if outcome == known.expected(name) else ", unexpected"
            print(f"{done:3}/{len(running)} {outcome:7} {name} ({seconds:.0f} s{remark})", flush=True)
    finally:
        stop.set()
        pool.shutdown(cancel_futures=True)
    return {name: results[name] for name, _program in functions}


def _report(results: Mapping[str, Outcome], known: Reasons, output: Path) -> int:
    counts = Counter(results.values())
    print(f"\n{counts['passed']} passed, {counts['failed']} failed, {counts['skipped']} skipped.")
    for name in known.outdated(results):
        print(f"{name} passes: remove it from {reasons.FILE.name}")
    unexplained = known.unexplained(results)
    for name in unexplained:
        print(f"{name} {results[name]}, and {reasons.FILE.name} does not say why: see {output / name}.log")
    return 1 if unexplained else 0


def _conditions(options: argparse.Namespace, words: Sequence[str]) -> str:
    return (
        f"The tests of etcd `{VERSION}` on raftkv `{version_of_checkout()}`, on {os.cpu_count()} cores, with their"
        f' deadlines multiplied by {options.patience}.\nCommand: `make upstream UPSTREAM="{shlex.join(words)}"`'
    )


def _test(options: argparse.Namespace, conditions: str) -> int | str:
    """Raises CannotRunError, KeyboardInterrupt."""
    if options.write:
        page.check(options.write)
    if lacking := sandbox.missing():
        return f"Cannot run etcd's tests: {lacking}."
    try:
        tests = suite.build(options.patience)
    except BuildError as failure:
        return f"Cannot build etcd's tests: {failure}."
    known = reasons.load()
    if len(tests.functions) != known.functions:
        return f"etcd has {len(tests.functions)} test functions, but {reasons.FILE.name} says {known.functions}."
    patterns = options.patterns or [re.compile("")]
    chosen = [function for function in tests.functions if any(each.search(function.name) for each in patterns)]
    if not chosen:
        return "No test function matches. Their names are like common.TestKVPut and e2e.TestCtlV3Elect."
    options.output.mkdir(parents=True, exist_ok=True)
    results = _run(chosen, tests, known, options)
    code = _report(results, known, options.output)
    if options.write:
        page.write(options.write, results, known, conditions)
    return code


def main(words: Sequence[str]) -> int | str:
    options = _arguments(words)
    try:
        return _test(options, _conditions(options, words))
    except CannotRunError as error:
        return str(error)
    except KeyboardInterrupt:
        return "Interrupted. " + ("Nothing was recorded." if options.write else "UPSTREAM=--resume continues.")


if __name__ == "__main__":
    # A background job inherits an ignored SIGINT. The programs that the tests interrupt must not.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    raise SystemExit(main(sys.argv[1:]))
