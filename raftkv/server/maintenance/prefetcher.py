"""Loads the store into the page cache: after a start, and whenever the event loop keeps waiting for single pages."""

from __future__ import annotations

import os
import threading
from contextlib import suppress
from resource import RUSAGE_THREAD, getrusage
from typing import TYPE_CHECKING, Final

from raftkv.storage.backend.caching import prefetch

if TYPE_CHECKING:
    from raftkv.storage.backend.backend import Backend

COLD_BLOCKS: Final = 256
"""Blocks of 512 bytes that the event loop has read from disk within one tick."""
STEP_BYTES: Final = 256 << 10
"""Each page fault of the event loop queues behind two steps: 4 ms at 125 MB/s. Smaller ones slow down fast disks."""
REST_S: Final = 60.0
"""If other programs evict the store, it is loaded again only after this long."""


class Prefetcher:
    def __init__(self, backend: Backend, stopped: threading.Event) -> None:
        self._backend = backend
        self._blocks = getrusage(RUSAGE_THREAD).ru_inblock
        self._tables = backend.tables
        self._next_s = 0.0
        self._thread: threading.Thread | None = None
        self._stopped = stopped
        self._start()

    def on_tick(self, now: float) -> None:
        before, self._blocks = self._blocks, getrusage(RUSAGE_THREAD).ru_inblock
        is_replaced = self._backend.tables is not self._tables
        if self._thread is not None and self._thread.is_alive():
            self._next_s = now + REST_S
        elif is_replaced or (self._blocks - before >= COLD_BLOCKS and now >= self._next_s):
            self._tables, self._next_s = self._backend.tables, now + REST_S
            self._start()

    def _start(self) -> None:
        with suppress(OSError):
            fd = self._backend.duplicate_descriptor()
            self._thread = threading.Thread(target=self._run, args=(fd,), name="prefetch", daemon=True)
            try:
                self._thread.start()
            except RuntimeError:  # the system allows no further thread
                os.close(fd)

    def _run(self, fd: int) -> None:
        for _ in prefetch(fd, self._backend.size_bytes, STEP_BYTES):
            if self._stopped.is_set() or self._backend.tables is not self._tables:
                break
        os.close(fd)
