"""A short differential run: the same scripts on raftkv and on etcd show only known differences.

`make differential` runs many more. A failure prints the seed and the shrunk script.
"""

import asyncio
from pathlib import Path

import pytest

from tests.differential.differ.campaign import Options, ScriptResult, Tally, minimise, run_many
from tests.differential.differ.pair import PairOptions
from tests.differential.differ.strategies.script import FAMILIES
from tests.support.processes import Program

pytestmark = [pytest.mark.differential, pytest.mark.timeout(600)]

_ALL = tuple(family.name for family in FAMILIES)


def _run(options: Options, seeds: range) -> Tally:
    tally = Tally()
    results = run_many(options, seeds)
    for result in results:
        tally.add(result)
        if not tally.passed:
            break
    results.close()
    return tally


def _report(options: Options, result: ScriptResult) -> str:
    if result.broken:
        return f"seed {result.seed}: the tester failed\n{result.broken}"
    minimal = asyncio.run(minimise(options, result, max_s=60))
    lines = [f"seed {result.seed}: {result.signature}", *result.lines, "shrunk:", *minimal.ops, *minimal.lines]
    return "\n".join([*lines, minimal.note, "preceding calls:", *result.recent])


def _check(options: Options, seeds: range) -> None:
    tally = _run(options, seeds)
    assert tally.passed, "\n\n".join(_report(options, each) for each in (*tally.first.values(), *tally.broken))
    assert tally.scripts == len(seeds)
    assert tally.ops >= 40 * len(seeds)


@pytest.mark.parametrize("scripts", [range(15), pytest.param(range(15, 40), marks=pytest.mark.nightly)], ids=str)
def test_one_member(etcd_program: Program, scripts: range) -> None:
    """Compare every call, every stream and the final state of each script, on one member each."""
    options = Options(PairOptions(etcd=Path(etcd_program.command[0])), jobs=1)
    _check(options, scripts)


def test_three_members(etcd_program: Program) -> None:
    """10 scripts that call all of three members. The final state of each member is compared."""
    # A cluster rejects new members for five seconds after it starts (CL-24).
    families = tuple(name for name in _ALL if name != "cluster")
    pair = PairOptions(members=3, etcd=Path(etcd_program.command[0]), wait_until_steady=False)
    options = Options(pair, families, jobs=1)
    _check(options, range(10))
