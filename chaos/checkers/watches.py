"""Checks watches: every watcher sees all events once, in order and without a gap, and they match the writes.

Compares three sources: the events of each watcher over all its streams, the responses to the writers, and the old
revisions of the store, which are read at the end.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from itertools import zip_longest
from typing import NamedTuple

from chaos.checkers.verdict import Result, Verdict, verdict
from chaos.history import Kind, Op, Outcome


class Event(NamedTuple):
    """A change of one key. `value` None: a delete, whose version and create_revision are 0."""

    revision: int
    key: str
    value: str | None
    version: int
    create_revision: int
    previous_revision: int
    """mod_revision of the previous value; 0 if there was none."""


class Batch(NamedTuple):
    """One response on a watch stream."""

    at_s: float
    member: str
    revision: int
    """The revision in the header."""
    events: tuple[Event, ...]


class Watched(NamedTuple):
    """Everything that one watcher received over all its streams, in order."""

    watcher: str
    batches: Sequence[Batch]

    def events(self) -> list[Event]:
        return [event for batch in self.batches for event in batch.events]


class Past(NamedTuple):
    """An old revision, read at the end. `values`: the keys with this mod_revision."""

    revision: int
    values: Mapping[str, str]
    absent: frozenset[str]
    """The requested keys that did not exist at this revision."""


def check_order(workload: str, watched: Sequence[Watched]) -> Verdict:
    """Checks each watcher alone: order, duplicates, complete revisions, and the chain of versions of every key."""
    violations: list[str] = []
    for each in watched:
        violations += (f"{each.watcher}: {violation}" for violation in (*_disorder(each.batches), *_gaps(each.batches)))
    events = sum(len(each.events()) for each in watched)
    return verdict(
        workload,
        "events arrive in order, once, without gaps",
        f"{len(watched)} watchers, {events:,} events",
        violations,
    )


def _disorder(batches: Sequence[Batch]) -> list[str]:
    violations = []
    last = 0
    """The highest revision that earlier batches have named, in an event or in their header."""
    for batch in batches:
        within = last
        keys: set[tuple[int, str]] = set()
        for event in batch.events:
            if event.revision <= last:
                violations.append(f"{_where(batch)}: {_line(event)} came after revision {last} had been completed")
            if event.revision < within:
                violations.append(f"{_where(batch)}: {_line(event)} came after one of revision {within}")
            if (event.revision, event.key) in keys:
                violations.append(f"{_where(batch)}: {_line(event)} came twice")
            keys.add((event.revision, event.key))
            within = max(within, event.revision)
        if batch.events and batch.revision < within:
            violations.append(f"{_where(batch)}: the header says {batch.revision}, but an event has revision {within}")
        last = max(last, within, batch.revision)
    return violations


def _gaps(batches: Sequence[Batch]) -> list[str]:
    """Every event has the revision of the previous event of its key, so a missing one breaks the chain."""
    violations = []
    latest: dict[str, Event] = {}
    for batch in batches:
        for event in batch.events:
            before = latest.get(event.key)
            expected = before.revision if before is not None and before.value is not None else 0
            if event.previous_revision != expected:
                violations.append(
                    f"{_where(batch)}: {_line(event)} follows revision {event.previous_revision},"
                    f" but the previous event of this key was {_line(before) if before else 'nothing'}"
                )
            elif event.value is not None:
                version = before.version + 1 if before is not None and before.value is not None else 1
                if event.version != version:
                    violations.append(f"{_where(batch)}: {_line(event)} has version {event.version}, not {version}")
            latest[event.key] = event
    return violations


def check_agreement(workload: str, watched: Sequence[Watched], end_revision: int) -> Verdict:
    """Checks that all watchers saw the same events, up to the last one."""
    law = "all watchers saw the same events"
    if not end_revision:
        message = "the last event could not be written, so the end is unknown"
        return Verdict(workload, law, Result.UNDECIDED, "nothing", (message,))
    violations = []
    reference = _up_to(watched[0], end_revision)
    for each in watched:
        events = _up_to(each, end_revision)
        if not events or events[-1].revision != end_revision:
            got = events[-1].revision if events else 0
            violations.append(f"{each.watcher} reached revision {got}, but the last one is {end_revision}")
        elif events != reference:
            mine, other = next((a, b) for a, b in zip_longest(events, reference) if a != b)
            violations.append(
                f"{each.watcher} saw {_line(mine) if mine else 'nothing more'}"
                f" where {watched[0].watcher} saw {_line(other) if other else 'nothing more'}"
            )
    return verdict(workload, law, f"{len(reference):,} events each", violations)


def _up_to(watched: Watched, revision: int) -> list[Event]:
    return [event for event in watched.events() if event.revision <= revision]


def check_truth(workload: str, watched: Sequence[Watched], ops: Iterable[Op], past: Iterable[Past]) -> Verdict:
    """Compares the events with the acknowledged writes and with the old revisions of the store."""
    seen: dict[tuple[int, str], Event] = {}
    for each in watched:
        for event in each.events():
            seen.setdefault((event.revision, event.key), event)
    pasts = {each.revision: each for each in past}
    writes = list(ops)
    violations = [
        *_unseen(writes, seen),
        *_invented(writes, seen),
        *_unrequested_deletes(writes, seen),
        *_history_mismatches(seen, pasts),
    ]
    checked = f"{sum(op.took for op in writes):,} acknowledged writes, {len(pasts):,} revisions read back"
    return verdict(workload, "events match the writes", checked, violations)


def _unseen(writes: Sequence[Op], seen: Mapping[tuple[int, str], Event]) -> list[str]:
    violations = []
    for op in writes:
        if op.outcome is Outcome.OK and op.took:
            value = None if op.kind is Kind.DELETE else op.value
            for key in keys_of(op):
                event = seen.get((op.revision, key))
                if event is None or event.value != value:
                    got = _line(event) if event is not None else "nothing"
                    done = f"{_done(key, value)} at revision {op.revision}"
                    violations.append(f"{op.member} acknowledged at {op.returned_s:.3f} s: {done}; watchers saw {got}")
    return violations


def _invented(writes: Sequence[Op], seen: Mapping[tuple[int, str], Event]) -> list[str]:
    """Every value must come from one write that was not rejected, at one revision."""
    violations = []
    by_value = {op.value: op for op in writes if op.value is not None}
    revisions: dict[str, int] = {}
    for event in seen.values():
        if event.value is None:
            continue
        op = by_value.get(event.value)
        if op is None or op.outcome is Outcome.FAILED or event.key not in keys_of(op):
            why = "no client wrote it" if op is None else f"the call that wrote it was {op.outcome}: {op.error}"
            violations.append(f"{_line(event)}: {why}")
        if revisions.setdefault(event.value, event.revision) != event.revision:
            violations.append(
                f"{_line(event)}: also seen at revision {revisions[event.value]}; one write was applied twice"
            )
    return violations


def _unrequested_deletes(writes: Sequence[Op], seen: Mapping[tuple[int, str], Event]) -> list[str]:
    """Every delete must come from one call that was not rejected."""
    deletes = [op for op in writes if op.kind is Kind.DELETE]
    acknowledged = {(op.revision, op.key) for op in deletes if op.took}
    unknown = Counter(op.key for op in deletes if op.outcome is Outcome.UNKNOWN)
    others = Counter(event.key for at, event in seen.items() if event.value is None and at not in acknowledged)
    return [f"{key} was deleted {count} times by no client" for key, count in (others - unknown).items()]


def _history_mismatches(seen: Mapping[tuple[int, str], Event], pasts: Mapping[int, Past]) -> list[str]:
    violations = []
    at: dict[int, dict[str, Event]] = {}
    for (revision, key), event in seen.items():
        at.setdefault(revision, {})[key] = event
    for revision, past in pasts.items():
        events = at.get(revision, {})
        puts = {key: event.value for key, event in events.items() if event.value is not None}
        if puts != dict(past.values):
            violations.append(f"revision {revision}: watchers saw {puts}, a read of it shows {dict(past.values)}")
        violations += (
            f"{_line(event)}: a read of that revision still shows the key"
            for key, event in events.items()
            if event.value is None and key not in past.absent
        )
    unread = sorted(revision for revision in at if revision not in pasts)
    if unread:
        violations.append(f"{len(unread)} revisions were seen but could not be read back, starting with {unread[0]}")
    return violations


def keys_of(op: Op) -> list[str]:
    """A transaction on several keys is one call, with the keys separated by spaces."""
    return op.key.split(" ")


def _where(batch: Batch) -> str:
    return f"{batch.at_s:.3f} s from {batch.member}"


def _line(event: Event) -> str:
    return f"{_done(event.key, event.value)} at revision {event.revision}"


def _done(key: str, value: str | None) -> str:
    return f"{key} deleted" if value is None else f"{key} = {value}"
