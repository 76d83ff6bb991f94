"""Samples the peak disk usage of a directory and the peak memory of processes, in a background thread."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Final, NamedTuple

from bench.harness import procfs
from bench.harness.disk import allocated_bytes

LOOK_S: Final = 0.1


class Peaks(NamedTuple):
    disk_bytes: int = 0
    anon_bytes: int = 0
    rss_bytes: int = 0
    """Includes mapped pages of files."""


class Sampler:
    """Measures during a `with` block."""

    def __init__(self, pids: Callable[[], Iterable[int]], directory: Path | None = None) -> None:
        """`pids`: the current processes, of which the largest counts."""
        self.peaks = Peaks()
        self._directory: Final = directory
        self._pids: Final = pids
        self._ended: Final = threading.Event()
        self._thread: Final = threading.Thread(target=self._look_on, name="bench-peaks", daemon=True)

    def __enter__(self) -> Sampler:
        self._look()
        self._thread.start()
        return self

    def __exit__(self, *_failure: object) -> None:
        self._ended.set()
        self._thread.join()
        self._look()

    def _look_on(self) -> None:
        while not self._ended.wait(LOOK_S):
            self._look()

    def _look(self) -> None:
        disk_bytes = allocated_bytes(self._directory) if self._directory else 0
        self.peaks = self.peaks._replace(disk_bytes=max(self.peaks.disk_bytes, disk_bytes))
        for pid in self._pids():
            try:
                memory = procfs.memory(pid)
            except OSError:  # it has exited
                continue
            self.peaks = Peaks(*map(max, self.peaks, (0, memory.anon_bytes, memory.rss_bytes)))
