"""The history of client calls, which the checkers verify.

A call has one of three outcomes. `ok`: it succeeded. `failed`: it had no effect. `unknown`: it may have taken effect at
any time since it started, or may still do so; its return time is infinity.
"""

from __future__ import annotations

import json
import math
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import asdict, dataclass
from enum import StrEnum
from pathlib import Path
from typing import Final, NamedTuple, Protocol

from raftkv.client import DeleteResult, EtcdError, KeyValue, OutcomeUnknown, PutResult, RangeResult, TxnResult

NEVER: Final = math.inf


class Outcome(StrEnum):
    OK = "ok"
    FAILED = "failed"
    UNKNOWN = "unknown"


class Kind(StrEnum):
    """The operation on the key."""

    READ = "read"
    WRITE = "write"
    CAS = "cas"
    """Write if the key has the expected revision, else read: one transaction."""
    DELETE = "delete"


@dataclass(slots=True)
class Op:
    """One call of one client on one key. Times are in seconds since the start of the run."""

    number: int
    workload: str
    client: str
    member: str
    kind: Kind
    key: str
    called_s: float
    value: str | None = None
    """The written value. Every call of a run writes a different one."""
    expected: str | None = None
    expected_revision: int = 0
    """CAS: the revision that the client expects. 0: the key does not exist."""
    returned_s: float = NEVER
    outcome: Outcome = Outcome.UNKNOWN
    took: bool = False
    """If ok: whether it wrote. False for a read, and for a CAS that found another revision."""
    seen: str | None = None
    seen_revision: int = 0
    """The value and its mod_revision that a read or a failed CAS found, or that a delete removed. 0: no such key."""
    revision: int = 0
    """The revision in the response header. For a write, that of the write."""
    error: str = ""


Result = PutResult | DeleteResult | RangeResult | TxnResult
"""A transaction must write on success, and read the same key on failure."""


class Counts(NamedTuple):
    ok: int
    failed: int
    unknown: int


class History:
    """All calls of one workload, in the order in which they started."""

    def __init__(self, workload: str, clock: Callable[[], float]) -> None:
        self.workload: Final = workload
        self.ops: list[Op] = []
        self.clock: Final = clock

    async def observe(
        self,
        call: Awaitable[Result],
        client: str,
        member: str,
        kind: Kind,
        key: str,
        value: str | None = None,
        expected: str | None = None,
        expected_revision: int = 0,
    ) -> Op:
        """Makes the call and records its outcome. Never raises EtcdError."""
        op = Op(
            len(self.ops),
            self.workload,
            client,
            member,
            kind,
            key,
            self.clock(),
            value,
            expected,
            expected_revision,
        )
        self.ops.append(op)
        try:
            result = await call
        except EtcdError as error:
            op.error = str(error)
            if not isinstance(error, OutcomeUnknown):
                op.outcome, op.returned_s = Outcome.FAILED, self.clock()
            return op
        op.outcome, op.returned_s, op.revision = Outcome.OK, self.clock(), result.revision
        op.took, found = _effect(result)
        for kv in found[:1]:
            op.seen, op.seen_revision = kv.value.decode("utf-8", "replace"), kv.mod_revision
        return op

    def counts(self) -> Counts:
        return count(self.ops)


def _effect(result: Result) -> tuple[bool, tuple[KeyValue, ...]]:
    """Whether the call wrote, and what it saw."""
    if isinstance(result, RangeResult):
        return False, result
    if isinstance(result, DeleteResult):
        return bool(result), result.previous
    if isinstance(result, TxnResult) and not result.succeeded:
        (read,) = result.results
        assert isinstance(read, RangeResult)
        return False, read
    return True, ()


class _HasOutcome(Protocol):
    outcome: Outcome


def count(calls: Iterable[_HasOutcome]) -> Counts:
    found = Counter(call.outcome for call in calls)
    return Counts(found[Outcome.OK], found[Outcome.FAILED], found[Outcome.UNKNOWN])


def by_key(ops: Iterable[Op]) -> dict[str, list[Op]]:
    """Key -> its calls, in order. Keys are in the order of their first use."""
    keys: dict[str, list[Op]] = {}
    for op in ops:
        keys.setdefault(op.key, []).append(op)
    return keys


def write_jsonl(path: Path, ops: Iterable[Op]) -> None:
    """One call per line. `returned_s` is null if the outcome is unknown."""
    with path.open("w", encoding="utf-8") as file:
        for op in ops:
            fields = asdict(op)
            if op.returned_s == NEVER:
                fields["returned_s"] = None
            file.write(json.dumps(fields) + "\n")
