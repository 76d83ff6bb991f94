"""How the history records each result of the client."""

from __future__ import annotations

import asyncio
import json
from pathlib import Path

from chaos.history import NEVER, Counts, History, Kind, Op, Outcome, Result, by_key, write_jsonl
from raftkv.client import (
    DeleteResult,
    EtcdError,
    Header,
    KeyValue,
    OutcomeUnknown,
    PutResult,
    RangeResult,
    Refused,
    TxnResult,
    Unavailable,
)

HEADER = Header(1, 1, 7, 2)
KV = KeyValue(b"k", b"old", 3, 5, 2, 0)
READ = RangeResult.of([KV], HEADER, 1, False)


def record(result: Result | EtcdError, kind: Kind) -> Op:
    times = iter([1.0, 2.5])
    history = History("test", lambda: next(times))

    async def call() -> Result:
        if isinstance(result, EtcdError):
            raise result
        return result

    return asyncio.run(history.observe(call(), "c1", "m1", kind, "k", "v" if kind is Kind.WRITE else None))


def test_response_is_recorded_with_its_interval() -> None:
    op = record(PutResult(HEADER, None), Kind.WRITE)
    assert (op.outcome, op.called_s, op.returned_s, op.revision, op.took) == (Outcome.OK, 1.0, 2.5, 7, True)


def test_effect_and_observed_value_are_recorded() -> None:
    seen = {
        "read": record(READ, Kind.READ),
        "read of nothing": record(RangeResult.of([], HEADER, 0, False), Kind.READ),
        "delete": record(DeleteResult(HEADER, 1, (KV,)), Kind.DELETE),
        "delete of nothing": record(DeleteResult(HEADER, 0, ()), Kind.DELETE),
        "cas": record(TxnResult(HEADER, True, (PutResult(HEADER, None),)), Kind.CAS),
        "cas that found something else": record(TxnResult(HEADER, False, (READ,)), Kind.CAS),
    }
    assert {what: (op.took, op.seen, op.seen_revision) for what, op in seen.items()} == {
        "read": (False, "old", 5),
        "read of nothing": (False, None, 0),
        "delete": (True, "old", 5),
        "delete of nothing": (False, None, 0),
        "cas": (True, None, 0),
        "cas that found something else": (False, "old", 5),
    }


def test_write_with_unknown_outcome_never_returns() -> None:
    op = record(OutcomeUnknown("gone"), Kind.WRITE)
    assert (op.outcome, op.returned_s) == (Outcome.UNKNOWN, NEVER)
    assert op.error.startswith("gone")


def test_rejected_call_is_recorded_as_failed() -> None:
    for error in (Refused("no"), Unavailable("no")):
        op = record(error, Kind.WRITE)
        assert (op.outcome, op.returned_s, op.error) == (Outcome.FAILED, 2.5, "no")


def test_counts_and_files(tmp_path: Path) -> None:
    history = History("test", lambda: 1.0)
    for result in (PutResult(HEADER, None), Refused("no"), OutcomeUnknown("gone")):
        history.ops.append(record(result, Kind.WRITE))
    assert history.counts() == Counts(ok=1, failed=1, unknown=1)
    write_jsonl(tmp_path / "ops.jsonl", history.ops)
    lines = [json.loads(line) for line in (tmp_path / "ops.jsonl").read_text().splitlines()]
    assert [line["outcome"] for line in lines] == ["ok", "failed", "unknown"]
    assert [line["returned_s"] for line in lines] == [2.5, 2.5, None]
    assert list(by_key(history.ops)) == ["k"]
