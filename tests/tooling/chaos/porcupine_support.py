"""Builds the Porcupine checker, and translates our histories for it."""

from __future__ import annotations

import json
import shutil
import subprocess
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Any

import pytest

from chaos.checkers.transactions import Txn
from chaos.checkers.verdict import Result
from chaos.history import NEVER, Kind, Op, Outcome

HERE = Path(__file__).parent
VERDICTS = {"Ok": Result.PASSED, "Illegal": Result.FAILED, "Unknown": Result.UNDECIDED}

Call = dict[str, Any]


def build(directory: Path) -> Path:
    """The program. Skips the test if it cannot be built here."""
    if shutil.which("go") is None:
        pytest.skip("Go is missing; it builds porcupine")
    program = directory / "checker"
    built = subprocess.run(("go", "build", "-o", program, "."), cwd=HERE / "porcupine", capture_output=True, text=True)
    if built.returncode and "dial tcp" in built.stderr:
        pytest.skip(f"porcupine cannot be downloaded: {built.stderr.strip()[-200:]}")
    assert built.returncode == 0, built.stderr
    return program


def porcupine_verdicts(program: Path, histories: Sequence[list[Call]]) -> list[Result]:
    done = subprocess.run((program,), input=json.dumps(histories), capture_output=True, text=True, check=True)
    return [VERDICTS[word] for word in done.stdout.split()]


# --- our records as porcupine's calls ---------------------------------------------------------------------------------


def _times(called_s: float, returned_s: float) -> Call:
    return {"called": round(called_s * 1e9), "returned": -1 if returned_s == NEVER else round(returned_s * 1e9)}


def _cells(key: str, value: str | None, revision: int) -> list[Call]:
    return [] if value is None else [{"key": key, "value": value, "revision": revision}]


def call_of(op: Op) -> Call | None:
    """None: it had no effect, and observed nothing."""
    if op.outcome is Outcome.FAILED or (op.outcome is Outcome.UNKNOWN and op.kind is Kind.READ):
        return None
    succeeded = op.outcome is Outcome.OK
    call = _times(op.called_s, op.returned_s if succeeded else NEVER)
    # A delete of nothing fits every state without the key; one that says so and shows a value fits none.
    decides = op.kind is Kind.CAS or (op.kind is Kind.DELETE and op.seen is not None)
    call |= {"group": op.key, "took": op.took or not decides, "revision": op.revision}
    if op.kind is Kind.CAS:
        call["expected"] = {op.key: op.expected_revision}
    if op.kind in (Kind.WRITE, Kind.CAS):
        call["writes"] = [{"key": op.key, "value": op.value}]
    if op.kind is Kind.DELETE:
        call["deletes"] = [op.key]
    if succeeded and (op.kind in (Kind.READ, Kind.DELETE) or not op.took):
        call["before"] = _cells(op.key, op.seen, op.seen_revision)
    return call


def call_of_txn(txn: Txn) -> Call | None:
    if txn.outcome is Outcome.FAILED or (txn.outcome is Outcome.UNKNOWN and not txn.writes):
        return None
    call = _times(txn.called_s, txn.returned_s) | {"group": txn.group, "took": txn.took, "revision": txn.revision}
    call["expected"] = dict(txn.expected)
    call["writes"] = [{"key": key, "value": value} for key, value in txn.writes]
    if txn.outcome is Outcome.OK:
        call["after"] = [cell._asdict() for cell in txn.seen]
    return call


def calls(records: Iterable[Op]) -> list[Call]:
    return [call for record in records if (call := call_of(record)) is not None]


def txn_calls(records: Iterable[Txn]) -> list[Call]:
    return [call for record in records if (call := call_of_txn(record)) is not None]
