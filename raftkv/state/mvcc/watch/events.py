"""The bytes of an event for watchers, encoded once for all of them.

These are the entries of `WatchResponse.events`: an event as stored in the `events` table, with its tag and length, with
or without `prev_kv`. The stored bytes are copied, never encoded again.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, TypeAlias

from raftkv.pb.responses import watch_event
from raftkv.state.mvcc.codec import DELETE_TYPE
from raftkv.state.mvcc.writer import Change

RevisionEvents: TypeAlias = tuple[int, Sequence[Change]]
"""A main revision and its events by ascending sub revision. Every revision has events."""

NOPUT: Final = 1
NODELETE: Final = 2
WITH_PREV: Final = 4
"""Bits of a *variant*: which events of its range a watcher wants, and in which form. Watchers with the same range and
variant get the same bytes."""


class SharedEvent:
    """One event, and its encoded forms, built on demand."""

    __slots__ = (
        "_alone",
        "_alone_with_prev",
        "_plain",
        "_with_prev",
        "event",
        "kind",
        "prev_kv",
        "revision",
    )

    def __init__(self, revision: int, event: bytes, prev_kv: bytes | None) -> None:
        self.revision = revision
        self.event = event
        self.prev_kv = prev_kv
        self.kind = NODELETE if event[0] == DELETE_TYPE else NOPUT
        """The variant bit that filters this event out."""
        self._plain: bytes | None = None
        self._with_prev: bytes | None = None
        self._alone: EventBatch | None = None
        self._alone_with_prev: EventBatch | None = None

    def plain(self) -> bytes:
        """The entry, without prev_kv."""
        entry = self._plain
        if entry is None:
            entry = self._plain = watch_event(self.event)
        return entry

    def with_prev(self) -> bytes:
        """The entry, with prev_kv if there is a previous value."""
        prev_kv = self.prev_kv
        if prev_kv is None:
            return self.plain()
        entry = self._with_prev
        if entry is None:
            entry = self._with_prev = watch_event(self.event, prev_kv)
        return entry

    def alone(self, header_revision: int, with_prev: bool) -> EventBatch:
        """The batch with only this event. Cached, because a SharedEvent exists for one delivery and so has one
        header."""
        batch = self._alone_with_prev if with_prev else self._alone
        if batch is None:
            entry = self.with_prev() if with_prev else self.plain()
            batch = EventBatch(header_revision, self.revision, self.revision, [entry])
            if with_prev:
                self._alone_with_prev = batch
            else:
                self._alone = batch
        return batch


class EventBatch:
    """The events of one WatchResponse. Header and watch id are added for each watcher.

    It has all events of its revisions that the watcher wants. Many watchers share a batch, so never change one.
    """

    __slots__ = ("_body", "entries", "first_revision", "header_revision", "last_revision")

    def __init__(self, header_revision: int, first_revision: int, last_revision: int, entries: list[bytes]) -> None:
        self.header_revision = header_revision
        """Revision for the response header. With this batch, the watcher has all its events up to it."""
        self.first_revision = first_revision
        self.last_revision = last_revision
        self.entries = entries
        """One for each event, in order; never empty. Separate, because a response may be split between
        events."""
        self._body: bytes | None = entries[0] if len(entries) == 1 else None

    @property
    def body(self) -> bytes:
        """All entries, joined once for all watchers."""
        body = self._body
        if body is None:
            body = self._body = b"".join(self.entries)
        return body


def make_batch(header_revision: int, events: Sequence[SharedEvent], variant: int) -> EventBatch | None:
    """The batch for watchers of this variant; None if their filters remove everything.

    A single event has one batch for all the ranges that it is in.
    """
    if variant & (NOPUT | NODELETE):
        events = [event for event in events if not event.kind & variant]
        if not events:
            return None
    if len(events) == 1:
        return events[0].alone(header_revision, bool(variant & WITH_PREV))
    return EventBatch(header_revision, events[0].revision, events[-1].revision, encode_events(events, variant))


def encode_events(events: Sequence[SharedEvent], variant: int) -> list[bytes]:
    """The entries of these events for watchers of this variant."""
    if variant & (NOPUT | NODELETE):
        events = [event for event in events if not event.kind & variant]
    return [event.with_prev() for event in events] if variant & WITH_PREV else [event.plain() for event in events]
