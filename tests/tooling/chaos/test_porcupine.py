"""Our verdicts on histories beside those of porcupine, a checker in Go that was written without us.

Both get the same histories: made up by the thousand, and from the workloads on a store in memory; right and wrong ones.
"""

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
from chaos.workloads.transaction import Transaction
from tests.tooling.chaos.porcupine_support import build, calls, judged, txn_calls
from tests.tooling.chaos.support import cas, delete, missed, read, unknown, write
from tests.tooling.chaos.workload_support import make_fast, worked


@pytest.fixture(scope="module")
def porcupine(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return build(tmp_path_factory.mktemp("porcupine"))


# --- made up ----------------------------------------------------------------------------------------------------------


def made_up(rng: random.Random) -> list[Op]:
    """Calls on a real register, each at one moment within its interval. Some answers are lost, and some are changed."""
    value, at, revision, ops = None, 0, 1, []
    told = {0}
    """Revisions that a client knows, and may expect."""
    moment = 0.0
    for number in range(rng.randint(3, 12)):
        moment += rng.random()
        called_s, returned_s = moment - 2 * rng.random(), moment + 2 * rng.random()
        new = f"v{number}"
        kind = rng.choice(list(Kind))
        if kind is Kind.READ:
            op = read(called_s, returned_s, value, at, revision)
        elif kind is Kind.DELETE:
            revision += value is not None
            op = delete(called_s, returned_s, value, at, revision)
            value, at = None, 0
        else:
            expected = at if at in told and rng.random() < 0.7 else rng.choice(sorted(told))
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
            told |= {op.seen_revision, op.revision if op.took and kind is not Kind.DELETE else 0}
        ops.append(op)
    if rng.random() < 0.5:
        spoiled = list(ops)
        _spoil(rng, spoiled)
        if all(op.expected_revision in _told(spoiled) for op in spoiled):
            return spoiled
    return ops


def _told(ops: Sequence[Op]) -> set[int]:
    """Revisions that some answer has shown. Real clients expect no others."""
    responses = [op for op in ops if op.outcome is Outcome.OK]
    return {0, *(op.seen_revision for op in responses), *(op.revision for op in responses if op.took)}


def _spoil(rng: random.Random, ops: list[Op]) -> None:
    """One answer becomes that of another call, or one call is moved in time. That may still be right."""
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


def made_up_txns(rng: random.Random) -> list[Txn]:
    state: dict[str, Cell] = {}
    told = {0}
    revision, moment, txns = 1, 0.0, []
    for number in range(rng.randint(3, 9)):
        moment += rng.random()
        keys = rng.sample(("g/a", "g/b", "g/c"), 2)
        writes = tuple((key, f"{number}{key}") for key in keys) if rng.random() < 0.7 else ()
        at = state[keys[0]].revision if keys[0] in state else 0
        expected = ((keys[0], at if at in told and rng.random() < 0.7 else rng.choice(sorted(told))),) if writes else ()
        took = all((state[key].revision if key in state else 0) == at for key, at in expected)
        if took and writes:
            revision += 1
            state |= {key: Cell(key, value, revision) for key, value in writes}
        seen = tuple(sorted(state.values()))
        called_s, returned_s = moment - 2 * rng.random(), moment + 2 * rng.random()
        txn = Txn(number, "c", "m1", "g/", called_s, expected, writes, returned_s, Outcome.OK, took, seen, revision)
        if writes and rng.random() < 0.15:
            txn = replace(txn, returned_s=NEVER, outcome=Outcome.UNKNOWN, took=False, seen=(), revision=0)
        told |= {cell.revision for cell in txn.seen}
        txns.append(txn)
    if rng.random() < 0.5:
        place, other = rng.randrange(len(txns)), rng.choice(txns)
        if txns[place].outcome is Outcome.OK and other.seen:
            mixed = {cell.key: cell for cell in txns[place].seen} | {other.seen[0].key: other.seen[0]}
            txns[place] = replace(txns[place], seen=tuple(sorted(mixed.values())))
    return txns


@pytest.mark.slow
def test_both_say_the_same_of_made_up_histories(porcupine: Path) -> None:
    rng = random.Random(16)
    histories = [made_up(rng) for _ in range(1000)]
    ours = [register.check("test", history, math.inf).result for history in histories]
    theirs = judged(porcupine, [calls(history) for history in histories])
    assert min(Counter(ours)[result] for result in (Result.PASSED, Result.FAILED)) > 100
    assert _differences(ours, theirs) == []


@pytest.mark.slow
def test_both_say_the_same_of_made_up_transactions(porcupine: Path) -> None:
    rng = random.Random(16)
    histories = [made_up_txns(rng) for _ in range(1000)]
    ours = [transactions.check("test", history, math.inf).result for history in histories]
    theirs = judged(porcupine, [txn_calls(history) for history in histories])
    assert min(Counter(ours)[result] for result in (Result.PASSED, Result.FAILED)) > 100
    assert _differences(ours, theirs) == []


def _differences(ours: Sequence[Result], theirs: Sequence[Result]) -> list[str]:
    return [f"{place}: {a}, {b}" for place, (a, b) in enumerate(zip(ours, theirs, strict=True)) if a is not b]


# --- from the workloads -----------------------------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.parametrize(("defects", "result"), [((), Result.PASSED), (("stale",), Result.FAILED)])
def test_both_say_the_same_of_what_clients_saw(
    porcupine: Path, defects: tuple[str, ...], result: Result, monkeypatch: pytest.MonkeyPatch
) -> None:
    make_fast(monkeypatch)
    for name in ("register", "append"):
        ops = worked(name, *defects).ops()
        assert register.check("test", ops, math.inf).result is result
        assert judged(porcupine, [calls(ops)]) == [result]


@pytest.mark.slow
@pytest.mark.parametrize(("defects", "result"), [((), Result.PASSED), (("torn",), Result.FAILED)])
def test_both_say_the_same_of_transactions_that_clients_saw(
    porcupine: Path, defects: tuple[str, ...], result: Result, monkeypatch: pytest.MonkeyPatch
) -> None:
    make_fast(monkeypatch)
    workload = worked("transaction", *defects)
    assert isinstance(workload, Transaction)
    assert transactions.check("test", workload.txns, math.inf).result is result
    assert judged(porcupine, [txn_calls(workload.txns)]) == [result]
