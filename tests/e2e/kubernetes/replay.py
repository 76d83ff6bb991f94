"""Checks a trace: every response is compared with the history that one uninterrupted watch delivered.

A trace passes if each write took effect at exactly the revision it was acknowledged with, and each read saw exactly the
state at its revision.
"""

from __future__ import annotations

import bisect
import threading
from collections import defaultdict
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from raftkv.pb import kv_pb2
from tests.e2e.kubernetes.cache import PUT, Objects, Snapshot


class Write(NamedTuple):
    """A requested change."""

    key: bytes
    value: bytes | None
    """None: a deletion."""
    lease: int
    expected: int
    """The mod_revision that the key had to have; 0: none."""


class Read(NamedTuple):
    """The contents of a key range at a revision, according to one response."""

    who: str
    revision: int
    start: bytes
    end: bytes
    """b"": the one key `start`."""
    kvs: Sequence[kv_pb2.KeyValue] | None
    """The first keys of the interval; None: the reply only counted."""
    total: int


class Record:
    """The responses that all clients of a trace received. Written by many threads."""

    def __init__(self) -> None:
        self.writes: dict[int, Write] = {}
        """Revision -> the write that was acknowledged with it."""
        self.unknown: list[Write] = []
        """Writes that got no response."""
        self.reads: list[Read] = []
        self.leases: set[int] = set()
        """Leases that may expire."""
        self.compacting = 0
        """The highest revision for which a compaction was requested."""
        self._changed = threading.Condition()

    def acknowledge(self, revision: int, write: Write) -> None:
        with self._changed:
            other = self.writes.setdefault(revision, write)
            assert other is write, f"{other.key!r} and {write.key!r} were both acknowledged with {revision}"
            self._changed.notify_all()

    def wait_writes(self, count: int, timeout_s: float) -> None:
        """Wait until `count` writes in total are acknowledged. `timeout_s` is for each, so that no rate is required."""
        with self._changed:
            while (done := len(self.writes)) < count:
                has_grown = self._changed.wait_for(lambda: len(self.writes) > done, timeout_s)
                assert has_grown, f"after {done} of {count} writes, none was acknowledged for {timeout_s:g} s"

    def is_gone(self, revision: int) -> bool:
        """Whether this revision may have been compacted."""
        return revision < self.compacting


class Replay:
    """The history under a prefix, from the first list on."""

    def __init__(self, start: Snapshot, events: Iterable[kv_pb2.Event]) -> None:
        self._start = start
        self._events = list(events)

    def check(self, record: Record, final: Snapshot) -> None:
        """Raises AssertionError for the first wrong response, or if the final state differs from the list."""
        self._check_writes(record)
        self._check_reads(record.reads)
        state = _State(self._start.objects)
        for event in self._events:
            if event.kv.mod_revision <= final.revision:
                state.apply(event)
        assert state.objects == final.objects, "the watch and the final list differ"

    def _check_writes(self, record: Record) -> None:
        delivered: dict[int, list[kv_pb2.Event]] = defaultdict(list)
        for event in self._events:
            delivered[event.kv.mod_revision].append(event)
        for revision, write in record.writes.items():
            events = delivered.pop(revision, [])
            assert len(events) == 1, f"{len(events)} events for {write.key!r}, acknowledged with {revision}"
            assert _is_of(events[0], write), f"revision {revision} is {events[0]}, acknowledged was {write}"
        for revision, events in delivered.items():
            if len(events) == 1 and any(_is_of(events[0], write) for write in record.unknown):
                continue
            self._check_expiry(revision, events, record)

    def _check_expiry(self, revision: int, events: list[kv_pb2.Event], record: Record) -> None:
        """L-11, W-55: a change without a write must be a lease expiry, with all its keys in one revision, sorted."""
        keys = [event.kv.key for event in events]
        leases = {event.prev_kv.lease for event in events}
        assert all(event.type != PUT for event in events), f"no write made revision {revision}: {keys}"
        assert len(leases) == 1, f"revision {revision} deletes keys of several leases"
        assert leases <= record.leases, f"no delete made revision {revision}: {keys}"
        assert keys == sorted(keys)
        before = _State(self._start.objects)
        for event in self._events:
            if event.kv.mod_revision < revision:
                before.apply(event)
        (lease,) = leases
        held = sorted(key for key, kv in before.objects.items() if kv.lease == lease)
        assert keys == held, f"lease {lease:x} had {held} but its expiry deleted {keys}"

    def _check_reads(self, reads: Iterable[Read]) -> None:
        state, place = _State(self._start.objects), 0
        for each in sorted(reads, key=lambda each: each.revision):
            assert each.revision >= self._start.revision, "the history began before the load"
            while place < len(self._events) and self._events[place].kv.mod_revision <= each.revision:
                state.apply(self._events[place])
                place += 1
            state.check(each)


class _State:
    """The objects at one revision, with their keys in order."""

    def __init__(self, objects: Objects) -> None:
        self.objects = dict(objects)
        self._keys = sorted(objects)

    def apply(self, event: kv_pb2.Event) -> None:
        key = event.kv.key
        place = bisect.bisect_left(self._keys, key)
        there = place < len(self._keys) and self._keys[place] == key
        if event.type == PUT:
            self.objects[key] = event.kv
            if not there:
                self._keys.insert(place, key)
        else:
            assert there, f"{key!r} is deleted at {event.kv.mod_revision} but does not exist"
            del self.objects[key]
            del self._keys[place]

    def check(self, read: Read) -> None:
        first = bisect.bisect_left(self._keys, read.start)
        last = bisect.bisect_left(self._keys, read.end or read.start + b"\0")
        where = f"{read.who}: {read.start!r} to {read.end!r} at revision {read.revision}"
        assert read.total == last - first, f"{where}: {read.total} keys were counted, there are {last - first}"
        if read.kvs is not None:
            keys = self._keys[first : first + len(read.kvs)]
            assert list(read.kvs) == [self.objects[key] for key in keys], f"{where}: wrong contents"


def _is_of(event: kv_pb2.Event, write: Write) -> bool:
    """Whether the event is the effect of this write, including that its comparison held."""
    before = event.prev_kv.mod_revision if event.HasField("prev_kv") else 0
    if event.kv.key != write.key or before != write.expected:
        return False
    if write.value is None:
        return event.type != PUT
    return event.type == PUT and (event.kv.value, event.kv.lease) == (write.value, write.lease)
