"""Decompresses the events of one step on another core, while the event loop does other work.

The thread makes a single call, which releases the GIL once for all events. It sees no transaction, and changes no
state. Nothing is notified: the job fetches the result in its next step, and does the work itself if the thread has not
begun. So results and errors are the same with and without the thread.
"""

from __future__ import annotations

import os
from array import array
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from threading import Semaphore
from typing import Any, Final, TypeAlias

import zstandard

from raftkv.state.mvcc.compression import decompress_tail, split_event

MIN_BYTES: int = 256 << 10
"""For fewer decompressed bytes, handing over would cost as much as it saves."""
MAX_JOBS: Final = 4
"""Running or queued in the thread, so that those of cancelled reads cannot pile up."""

Buffers: TypeAlias = list[Any]
"""Bytes, or zstandard's views of its output. A copy costs as much as a lookup, so they are joined only once."""
join: Final[Callable[[Buffers], bytes]] = b"".join


class Worker:
    """The thread. It starts with the first job."""

    def __init__(self) -> None:
        cores = len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else 1
        # A zstandard that is linked to the system's library lacks the call.
        self.is_available = cores > 1 and "multi_decompress_to_buffer" in zstandard.backend_features
        self._executor = ThreadPoolExecutor(1, thread_name_prefix="decompress")
        self._decompressor: Any = zstandard.ZstdDecompressor()
        self._slots = Semaphore(MAX_JOBS)

    def submit(self, frames: list[bytes], sizes: list[int]) -> Future[Any] | None:
        """Queues the frames. The result has a buffer for each. Returns None if the thread cannot take them."""
        if not self.is_available or not self._slots.acquire(blocking=False):
            return None
        try:
            future = self._executor.submit(self._decompressor.multi_decompress_to_buffer, frames, array("Q", sizes))
        except RuntimeError:  # the system allows no further thread
            self.is_available = False
            return None
        future.add_done_callback(lambda _future: self._slots.release())
        return future


WORKER: Worker = Worker()


class Decompression:
    """Add events, call `start` if there is other work to do meanwhile, then `finish`. It may be dropped at any time."""

    __slots__ = ("_buffers", "_frames", "_future", "_places", "_sizes", "size_bytes")

    def __init__(self) -> None:
        self._buffers: Buffers = []
        self._frames: list[bytes] = []
        self._sizes: list[int] = []
        self._places: list[int] = []
        """For each frame, the position of its content in `_buffers`."""
        self._future: Future[Any] | None = None
        self.size_bytes = 0
        """Of the result."""

    def add(self, head: bytes, frame: bytes = b"", tail_bytes: int = 0) -> None:
        """Adds an event as `split_event` returns it."""
        self._buffers.append(head)
        if tail_bytes:
            self._frames.append(frame)
            self._sizes.append(tail_bytes)
            self._places.append(len(self._buffers))
        self._buffers.append(b"")
        self.size_bytes += len(head) + tail_bytes

    def add_stored(self, stored: bytes) -> None:
        """Adds the stored form of an event. Raises SchemaError."""
        head, frame, tail_bytes = split_event(stored)
        self.add(head, frame, tail_bytes)

    def start(self) -> bool:
        """Offers the events to the thread. Returns whether it has taken them."""
        if sum(self._sizes) >= MIN_BYTES:
            self._future = WORKER.submit(self._frames, self._sizes)
        return self._future is not None

    def finish(self) -> Buffers:
        """Returns the head and the tail of each event, in turn. Waits for the thread only if that is working on these
        events. Raises SchemaError."""
        future, buffers = self._future, self._buffers
        # After an error in the thread, this finds the event that is corrupt.
        if future is None or future.cancel() or future.exception() is not None:
            for number, place in enumerate(self._places):
                buffers[place] = decompress_tail(self._frames[number], self._sizes[number])
        else:
            tails = future.result()
            for number, place in enumerate(self._places):
                buffers[place] = tails[number]
        return buffers
