"""Samples the peak disk usage of a directory and the peak memory of processes, in a background thread."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Final, NamedTuple

from bench.harness import procfs
from bench.harness.disk import allocated_bytes

SAMPLE_INTERVAL_S: Final = 0.1


class Peaks(NamedTuple):
    disk_bytes: int = 0
    anon_bytes: int = 0
    rss_bytes: int = 0
    """Includes mapped pages of files."""


class Sampler:
    """Measures during a `with` block."""

    def __init__(self, pids: Callable[[], Iterable[int]], directory: Path | None = None) -> None:
        """`pids` returns the processes to sample. The largest one counts."""
        self.peaks = Peaks()
        self._directory: Final = directory
        self._pids: Final = pids
        self._stopped: Final = threading.Event()
        self._thread: Final = threading.Thread(target=self._run, name="bench-peaks", daemon=True)

    def __enter__(self) -> Sampler:
        self._sample()
        self._thread.start()
        return self

    def __exit__(self, *_failure: object) -> None:
        self._stopped.set()
        self._thread.join()
        self._sample()

    def _run(self) -> None:
        while not self._stopped.wait(SAMPLE_INTERVAL_S):
            self._sample()

    def _sample(self) -> None:
        disk_bytes = allocated_bytes(self._directory) if self._directory else 0
        self.peaks = self.peaks._replace(disk_bytes=max(self.peaks.disk_bytes, disk_bytes))
        for pid in self._pids():
            try:
                memory = procfs.memory(pid)
            except OSError:  # it has exited
                continue
            self.peaks = Peaks(*map(max, self.peaks, (0, memory.anon_bytes, memory.rss_bytes)))
