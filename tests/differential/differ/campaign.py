"""Runs many scripts in parallel, with one worker process for each pair of servers.

A pair is replaced after a difference, because its two stores may have diverged.
"""

from __future__ import annotations

import multiprocessing
import os
import queue
import signal
import traceback
from collections import Counter
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from typing import Any, Final

import uvloop

from tests.differential.differ.ops import Script, describe
from tests.differential.differ.pair import Pair, PairOptions
from tests.differential.differ.shrink import MAX_S, shrink
from tests.differential.differ.strategies.script import Family, chosen, script_of

SCRIPTS_PER_PAIR: Final = 400
"""A pair is replaced after this many scripts, to test empty stores again and to bound memory."""
_HISTORY: Final = 12
_POLL_EXPIRES_S: Final = 0.5


@dataclass(frozen=True, slots=True)
class Options:
    pair: PairOptions = field(default_factory=PairOptions)
    families: tuple[str, ...] | None = None
    jobs: int = 2


@dataclass(frozen=True, slots=True)
class ScriptResult:
    """The result of one script. `signature` is empty unless an unexplained difference was found."""

    seed: int
    ops: int
    known: dict[str, int]
    signature: str = ""
    lines: tuple[str, ...] = ()
    history: tuple[int, ...] = ()
    """The most recent seeds that the pair ran before this one."""
    recent: tuple[str, ...] = ()
    """The calls just before the difference."""
    broken: str = ""
    """The traceback, if the tester itself failed."""


@dataclass(slots=True)
class Tally:
    """The totals of a campaign."""

    scripts: int = 0
    ops: int = 0
    known: Counter[str] = field(default_factory=Counter)
    first: dict[str, ScriptResult] = field(default_factory=dict)
    """Signature -> the first script that showed it."""
    times: Counter[str] = field(default_factory=Counter)
    broken: list[ScriptResult] = field(default_factory=list)

    def add(self, result: ScriptResult) -> None:
        self.scripts += 1
        self.ops += result.ops
        self.known.update(result.known)
        if result.signature:
            self.first.setdefault(result.signature, result)
            self.times[result.signature] += 1
        if result.broken:
            self.broken.append(result)

    @property
    def passed(self) -> bool:
        return not self.first and not self.broken


def run_many(options: Options, seeds: Iterable[int]) -> Iterator[ScriptResult]:
    """Yield results in order of completion. Closing the iterator stops all servers."""
    context = multiprocessing.get_context("spawn")
    tasks: Any = context.Queue()
    results: Any = context.Queue()
    expected = 0
    for seed in seeds:
        tasks.put(seed)
        expected += 1
    for _ in range(options.jobs):
        tasks.put(None)
    workers = [context.Process(target=_work, args=(options, tasks, results)) for _ in range(options.jobs)]
    for worker in workers:
        worker.start()
    try:
        while expected:
            try:
                result = results.get(timeout=_POLL_EXPIRES_S)
            except queue.Empty:
                if not any(worker.is_alive() for worker in workers):
                    yield ScriptResult(0, 0, {}, broken="all workers exited before the last script")
                    return
            else:
                expected -= 1
                yield result
    finally:
        for worker in workers:
            if expected and worker.is_alive():
                worker.terminate()
        for worker in workers:
            worker.join()


def _work(options: Options, tasks: Any, results: Any) -> None:
    """A worker process: runs scripts until none is left."""
    interrupt_on_sigterm()
    try:
        uvloop.run(_run_tasks(options, tasks, results))
    except KeyboardInterrupt:
        results.cancel_join_thread()


def interrupt_on_sigterm() -> None:
    """Make SIGTERM stop the servers too, as Ctrl-C does."""

    def interrupt(_number: int, _frame: object) -> None:
        raise KeyboardInterrupt

    signal.signal(signal.SIGTERM, interrupt)


async def _run_tasks(options: Options, tasks: Any, results: Any) -> None:
    script_runner = ScriptRunner(options)
    try:
        parent = os.getppid()
        while (seed := tasks.get()) is not None and os.getppid() == parent:
            try:
                results.put(await script_runner.run_seed(seed))
            except Exception:  # one script must not abort the campaign
                await script_runner.drop_pair()
                results.put(ScriptResult(seed, 0, {}, broken=traceback.format_exc()))
    finally:
        await script_runner.drop_pair()


class ScriptRunner:
    """Runs scripts on a pair of servers, and replaces the pair when necessary."""

    def __init__(self, options: Options) -> None:
        self._options = options
        self._pair: Pair | None = None
        self._families: tuple[Family, ...] = ()

    async def _ready(self) -> Pair:
        if self._pair is None:
            self._pair = await Pair.start(self._options.pair)
            self._families = chosen(self._options.families, self._pair.absent)
        return self._pair

    async def drop_pair(self) -> None:
        if self._pair is not None:
            pair, self._pair = self._pair, None
            await pair.end()

    async def script(self, seed: int) -> Script:
        await self._ready()
        return script_of(seed, self._families)

    async def run_seed(self, seed: int) -> ScriptResult:
        return await self.run_script(await self.script(seed))

    async def run_script(self, script: Script) -> ScriptResult:
        pair = await self._ready()
        history = tuple(pair.seeds[-_HISTORY:])
        outcome = await pair.run(script)
        if not outcome.pair_is_usable or len(pair.seeds) >= SCRIPTS_PER_PAIR:
            await self.drop_pair()
        if outcome.finding is None:
            return ScriptResult(script.seed, outcome.executed, outcome.known)
        finding = outcome.finding
        lines = tuple(finding.lines())
        return ScriptResult(
            script.seed, outcome.executed, outcome.known, finding.signature, lines, history, tuple(finding.recent)
        )


@dataclass(frozen=True, slots=True)
class Minimal:
    """A shrunk script and the difference that it shows."""

    ops: tuple[str, ...]
    lines: tuple[str, ...]
    note: str = ""


async def minimise(options: Options, failed: ScriptResult, max_s: float = MAX_S) -> Minimal:
    """Rerun the script on fresh servers and shrink it for at most `max_s`."""
    script_runner = ScriptRunner(options)
    try:
        script = await script_runner.script(failed.seed)
        return await shrink_script(script_runner, script, failed.signature, max_s) or await _with_history(
            script_runner, failed
        )
    finally:
        await script_runner.drop_pair()


async def shrink_script(
    script_runner: ScriptRunner, script: Script, signature: str, max_s: float = MAX_S
) -> Minimal | None:
    """The shrunk script, or None if the script does not fail with this signature."""
    latest: list[ScriptResult] = []

    async def fails(candidate: Script) -> bool:
        result = await script_runner.run_script(candidate)
        if result.signature == signature:
            latest.append(result)
        return result.signature == signature

    if not await fails(script):
        return None
    smallest = await shrink(script, fails, max_s=max_s)
    await script_runner.drop_pair()
    certain = await fails(smallest)
    note = "" if certain else "the shrunk script fails only after other scripts have run"
    return Minimal(tuple(describe(op) for op in smallest.ops), latest[-1].lines, note)


async def _with_history(script_runner: ScriptRunner, failed: ScriptResult) -> Minimal:
    """The failure did not reproduce on fresh servers, so replay the preceding scripts first."""
    await script_runner.drop_pair()
    for seed in failed.history:
        await script_runner.run_seed(seed)
    if (await script_runner.run_seed(failed.seed)).signature == failed.signature:
        seeds = ",".join(str(seed) for seed in (*failed.history, failed.seed))
        return Minimal((), failed.lines, f"fails only after other scripts: --seed {seeds}")
    return Minimal((), failed.lines, "not reproduced: it depends on timing or on a longer history")
