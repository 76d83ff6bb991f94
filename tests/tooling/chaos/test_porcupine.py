"""Compares our verdicts with those of Porcupine, an independent checker in Go, on generated valid and invalid
histories."""

from __future__ import annotations

import math
import random
from collections import Counter
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

import pytest

from chaos.checkers import register, transactions
from chaos.checkers.transactions import Cell, Txn
from chaos.checkers.verdict import Result
from chaos.history import NEVER, Kind, Op, Outcome
from tests.tooling.chaos.porcupine_support import build, calls, porcupine_verdicts, txn_calls
from tests.tooling.chaos.support import cas, delete, missed, read, unknown, write


@pytest.fixture(scope="module")
def porcupine(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return build(tmp_path_factory.mktemp("porcupine"))


def random_history(rng: random.Random) -> list[Op]:
    """Calls on a real register, each taking effect at one point within its interval. Some responses are lost, and some
    are changed."""
    value, at, revision, ops = None, 0, 1, []
    known = {0}
    """Revisions that a client knows, and may expect."""
    time_s = 0.0
    for number in range(rng.randint(3, 12)):
        time_s += rng.random()
        called_s, returned_s = time_s - 2 * rng.random(), time_s + 2 * rng.random()
        new = f"v{number}"
        kind = rng.choice(list(Kind))
        if kind is Kind.READ:
            op = read(called_s, returned_s, value, at, revision)
        elif kind is Kind.DELETE:
            revision += value is not None
            op = delete(called_s, returned_s, value, at, revision)
            value, at = None, 0
        else:
            expected = at if at in known and rng.random() < 0.7 else rng.choice(sorted(known))
            if kind is Kind.WRITE or expected == at:
                revision += 1
                op = write(called_s, returned_s, new, revision)
                if kind is Kind.CAS:
                    op = cas(called_s, returned_s, new, expected, revision)
                value, at = new, revision
            else:
                op = missed(cas(called_s, returned_s, new, expected, 0), value, at, revision)
        if rng.random() < 0.2 and kind is not Kind.READ:
            op = unknown(op)
        else:
            known |= {op.seen_revision, op.revision if op.took and kind is not Kind.DELETE else 0}
        ops.append(op)
    if rng.random() < 0.5:
        mutated = list(ops)
        _mutate(rng, mutated)
        if all(op.expected_revision in _known(mutated) for op in mutated):
            return mutated
    return ops


def _known(ops: Sequence[Op]) -> set[int]:
    """Revisions that some response has shown. Real clients expect no others."""
    responses = [op for op in ops if op.outcome is Outcome.OK]
    return {0, *(op.seen_revision for op in responses), *(op.revision for op in responses if op.took)}


def _mutate(rng: random.Random, ops: list[Op]) -> None:
    """Gives one call the response of another, or shifts one call in time. The history may still be valid."""
    responses = [place for place, op in enumerate(ops) if op.outcome is Outcome.OK and not op.took]
    others = [op for op in ops if op.outcome is Outcome.OK and op.seen is not None]
    place = rng.randrange(len(ops))
    if responses and others and rng.random() < 0.7:
        place, other = rng.choice(responses), rng.choice(others)
        ops[place] = replace(ops[place], seen=other.seen, seen_revision=other.seen_revision)
    else:
        later_s = 4 * rng.random()
        ops[place] = replace(
            ops[place], called_s=ops[place].called_s + later_s, returned_s=ops[place].returned_s + later_s
        )


def random_txns(rng: random.Random) -> list[Txn]:
    state: dict[str, Cell] = {}
    known = {0}
    revision, time_s, txns = 1, 0.0, []
    for number in range(rng.randint(3, 9)):
        time_s += rng.random()
        keys = rng.sample(("g/a", "g/b", "g/c"), 2)
        writes = tuple((key, f"{number}{key}") for key in keys) if rng.random() < 0.7 else ()
        at = state[keys[0]].revision if keys[0] in state else 0
        expected = (
            ((keys[0], at if at in known and rng.random() < 0.7 else rng.choice(sorted(known))),) if writes else ()
        )
        took = all((state[key].revision if key in state else 0) == at for key, at in expected)
        if took and writes:
            revision += 1
            state |= {key: Cell(key, value, revision) for key, value in writes}
        seen = tuple(sorted(state.values()))
        called_s, returned_s = time_s - 2 * rng.random(), time_s + 2 * rng.random()
        txn = Txn(number, "c", "m1", "g/", called_s, expected, writes, returned_s, Outcome.OK, took, seen, revision)
        if writes and rng.random() < 0.15:
            txn = replace(txn, returned_s=NEVER, outcome=Outcome.UNKNOWN, took=False, seen=(), revision=0)
        known |= {cell.revision for cell in txn.seen}
        txns.append(txn)
    if rng.random() < 0.5:
        place, other = rng.randrange(len(txns)), rng.choice(txns)
        if txns[place].outcome is Outcome.OK and other.seen:
            mixed = {cell.key: cell for cell in txns[place].seen} | {other.seen[0].key: other.seen[0]}
            txns[place] = replace(txns[place], seen=tuple(sorted(mixed.values())))
    return txns


@pytest.mark.slow
def test_porcupine_agrees_on_random_histories(porcupine: Path) -> None:
    rng = random.Random(16)
    histories = [random_history(rng) for _ in range(1000)]
    ours = [register.check("test", history, math.inf).result for history in histories]
    theirs = porcupine_verdicts(porcupine, [calls(history) for history in histories])
    assert min(Counter(ours)[result] for result in (Result.PASSED, Result.FAILED)) > 100
    assert _differences(ours, theirs) == []


@pytest.mark.slow
def test_porcupine_agrees_on_random_transactions(porcupine: Path) -> None:
    rng = random.Random(16)
    histories = [random_txns(rng) for _ in range(1000)]
    ours = [transactions.check("test", history, math.inf).result for history in histories]
    theirs = porcupine_verdicts(porcupine, [txn_calls(history) for history in histories])
    assert min(Counter(ours)[result] for result in (Result.PASSED, Result.FAILED)) > 100
    assert _differences(ours, theirs) == []


def _differences(ours: Sequence[Result], theirs: Sequence[Result]) -> list[str]:
    return [f"{place}: {a}, {b}" for place, (a, b) in enumerate(zip(ours, theirs, strict=True)) if a is not b]
