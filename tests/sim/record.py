"""Records the runs made with the current sources, so that a long search can be interrupted and resumed."""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator
from hashlib import sha256
from io import StringIO
from itertools import zip_longest
from pathlib import Path
from platform import python_version
from tokenize import COMMENT, DEDENT, INDENT, NEWLINE, NL, STRING, generate_tokens
from typing import Final, NamedTuple, Self

from tests.sim.runner import RunAll
from tests.sim.scenario import Scenario
from tests.sim.simulation import Outcome

ROOT: Final = Path(__file__).parents[2]
DIRECTORY: Final = ROOT / "build" / "sim"
_SOURCES: Final = ("raftkv", "chaos", "tests/sim", "tests/support")
_LOCK: Final = ROOT / "deploy/requirements-dev.lock"
_NEVER_RUN: Final = ("raftkv/cli/", "raftkv/tools/backup/", "raftkv/testing/")
"""Packages that no run imports."""
_REPORTING: Final = tuple(f"tests/sim/{name}.py" for name in ("__main__", "page", "record", "runner", "shrinker"))
"""Modules that only schedule and report runs."""
_BEGINS: Final = (NEWLINE, INDENT, DEDENT)
"""Tokens before the first one of a statement."""


class Run(NamedTuple):
    bug: str
    seed: int
    failure: str
    simulated_s: float
    calls: int


class Record:
    """A file with one line per run. An incomplete line is ignored."""

    def __init__(self, path: Path) -> None:
        path.parent.mkdir(parents=True, exist_ok=True)
        self._file = path.open("a+", encoding="utf-8")
        self._file.seek(0)
        self._runs = {run[:2]: run for run in map(_read, self._file) if run is not None}
        self._file.write("\n")  # the last line may be cut off

    @classmethod
    def for_current_sources(cls) -> Self:
        return cls(DIRECTORY / f"{_digest()}.jsonl")

    def add(self, outcome: Outcome) -> None:
        scenario = outcome.scenario
        run = Run(scenario.bug, scenario.seed, outcome.failure, round(outcome.simulated_s, 1), outcome.calls)
        self._runs[run[:2]] = run
        self._file.write(f"{json.dumps(run)}\n")
        self._file.flush()

    def _is_settled(self, scenario: Scenario) -> bool:
        """A failure without a planted bug is not: it must fail the next search too, unless a kill has caused it."""
        run = self._runs.get((scenario.bug, scenario.seed))
        return run is not None and (bool(run.bug) or not run.failure)

    def runs(self, bug: str = "") -> list[Run]:
        """In the order of their seeds."""
        return sorted(run for run in self._runs.values() if run.bug == bug)

    def resumed(self, run_all: RunAll) -> RunAll:
        """Wrap `run_all` so that it skips recorded runs and records new ones."""

        def run_others(scenarios: Iterable[Scenario]) -> Iterator[Outcome]:
            for outcome in run_all(each for each in scenarios if not self._is_settled(each)):
                self.add(outcome)
                yield outcome

        return run_others


def _read(line: str) -> Run | None:
    try:
        return Run(*json.loads(line))
    except (ValueError, TypeError):
        return None


def _digest() -> str:
    """Hashes what decides the result of a seed: the code, without comments and docstrings, and its dependencies."""
    digest = sha256(_LOCK.read_bytes() + python_version().encode())
    for path in sorted(each for name in _SOURCES for each in (ROOT / name).rglob("*.py")):
        name = path.relative_to(ROOT).as_posix()
        if not path.name.startswith("test_") and not name.startswith(_NEVER_RUN + _REPORTING):
            digest.update(f"{name}\0{''.join(code_of(path.read_text(encoding='utf-8')))}\0".encode())
    return digest.hexdigest()[:16]


def code_of(source: str) -> Iterator[str]:
    """The tokens of `source`, without comments and docstrings."""
    tokens = [each for each in generate_tokens(StringIO(source).readline) if each.type not in (COMMENT, NL)]
    before = NEWLINE
    for token, following in zip_longest(tokens, tokens[1:]):
        is_text = token.type == STRING and before in _BEGINS and following is not None and following.type == NEWLINE
        if not is_text:
            yield token.string
        before = token.type
