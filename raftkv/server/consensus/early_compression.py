"""Compresses large values in a thread while the log writes and syncs their entries.

Compressing takes up to a third of the time of a put. Done here, it does not hold up the event loop. The thread needs
the interpreter only for a moment per part of an entry. If the entry is applied before the thread is done, the event
loop helps with the remaining parts instead of waiting.
"""

from __future__ import annotations

import logging
import os
import threading
from collections import deque
from contextlib import suppress
from queue import SimpleQueue
from typing import TYPE_CHECKING, Final

from google.protobuf.message import DecodeError

from raftkv.apply import MalformedEntry, PreparedEntry, decode_batch, large_values
from raftkv.mvcc import Compressor
from raftkv.raft import EntryType

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence

    from raftkv.apply import Batch
    from raftkv.apply.large_values import LargeValue
    from raftkv.raft import Entry

_log = logging.getLogger(__name__)

LEAST_ENTRY_BYTES: Final = 8192
"""Smaller entries are compressed sooner than a thread begins."""
MOST_BYTES: Final = 32 << 20
"""Of entries that are not applied yet. More are not compressed early."""
PART_BYTES: Final = 200 << 10
"""Takes about half a millisecond. The thread waits for the interpreter after each part, so smaller ones are slower."""


class _Job:
    """The values of one entry. The thread and the event loop may both work on it."""

    __slots__ = ("batch", "compressed", "in_thread", "parts", "size_bytes", "term")

    def __init__(self, entry: Entry, batch: Batch, parts: deque[list[LargeValue]]) -> None:
        self.term: Final = entry.term
        self.size_bytes: Final = len(entry.data)
        self.batch: Final = batch
        self.parts: Final = parts
        """Not begun yet."""
        self.compressed: Final[dict[bytes, tuple[bytes, bytes]]] = {}
        """A CompressedAhead. Values that it lacks are compressed when they are stored."""
        self.in_thread: Final = threading.Lock()
        """Held while the thread works on this job."""

    def compress(self, compressor: Compressor) -> None:
        """Takes parts until none is left."""
        while True:
            try:
                part = self.parts.popleft()
            except IndexError:  # asking first would not help: the other thread may take the last one in between
                return
            try:
                packed = compressor.compress([end for _, end in part])
            except Exception as failure:
                _log.warning("could not compress values early", extra={"kv": {"reason": str(failure)}})
                continue
            for (key, end), each in zip(part, packed, strict=True):
                self.compressed[key] = (end, each)


class EarlyCompression:
    def __init__(self) -> None:
        self._jobs: dict[int, _Job] = {}
        """By the index of the entry, ascending."""
        self._bytes = 0
        self._queue: SimpleQueue[_Job | None] = SimpleQueue()
        self._compressor = Compressor()
        """Of the event loop."""
        self._thread: threading.Thread | None = None
        """Started with the first large value: most members have none."""

    def begin(self, entries: Sequence[Entry]) -> None:
        """These are on their way to the log. They replace entries that had the same index."""
        for entry in entries:
            if len(entry.data) < LEAST_ENTRY_BYTES or entry.type is not EntryType.NORMAL:
                continue
            self._drop(entry.index)
            if self._bytes + len(entry.data) <= MOST_BYTES:
                self._begin(entry)

    def _begin(self, entry: Entry) -> None:
        try:
            batch = decode_batch(entry.data)
            parts = deque(_in_parts(large_values(batch.requests)))
        except (MalformedEntry, DecodeError, IndexError):
            return  # applying it reports the cause
        if not parts:
            return
        job = _Job(entry, batch, parts)
        self._jobs[entry.index] = job
        self._bytes += job.size_bytes
        if self._thread is None:
            self._thread = threading.Thread(target=self._run, name="compress", daemon=True)
            self._thread.start()
        self._queue.put(job)

    def take(self, entry: Entry) -> PreparedEntry | None:
        """Returns the entry's batch and its compressed values. May wait for the part that the thread has begun."""
        if not self._jobs:
            return None
        while (first := next(iter(self._jobs), entry.index)) < entry.index:
            self._drop(first)  # a snapshot has overtaken it
        job = self._jobs.get(entry.index)
        if job is None:
            return None
        self._drop(entry.index)
        if job.term != entry.term:
            return None
        job.compress(self._compressor)
        with job.in_thread:
            return PreparedEntry(job.batch, job.compressed)

    def stop(self) -> None:
        if self._thread is not None:
            self._queue.put(None)
            self._thread.join()
            self._thread = None

    def _drop(self, index: int) -> None:
        job = self._jobs.pop(index, None)
        if job is not None:
            self._bytes -= job.size_bytes

    def _run(self) -> None:
        with suppress(OSError, AttributeError):
            # When this thread wakes, the system does not stop the event loop for it, even on the same processor.
            os.sched_setscheduler(0, os.SCHED_BATCH, os.sched_param(0))
        compressor = Compressor()
        while (job := self._queue.get()) is not None:
            with job.in_thread:
                job.compress(compressor)


def _in_parts(values: Iterable[LargeValue]) -> Iterator[list[LargeValue]]:
    part: list[LargeValue] = []
    size_bytes = 0
    for value in values:
        part.append(value)
        size_bytes += len(value[1])
        if size_bytes >= PART_BYTES:
            yield part
            part, size_bytes = [], 0
    if part:
        yield part
