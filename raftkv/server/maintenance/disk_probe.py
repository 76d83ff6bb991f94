"""Writes and fsyncs one byte every few seconds, so that `disk_stall` also notices a disk that is not in use.

An idle member has nothing in flight. And with the WAL on another disk, the store's disk only gets checkpoints, which
may take minutes on a disk that works. The file has no name, so a crash leaves nothing behind.
"""

from __future__ import annotations

import os
import tempfile
import threading
from contextlib import suppress
from pathlib import Path

INTERVAL_S: float = 5.0


class DiskProbe:
    """Runs in its own thread until `stopped` is set."""

    def __init__(self, directory: Path, stopped: threading.Event) -> None:
        self._directory = directory
        self._is_paused = False
        self._number = 1
        self._stopped = stopped
        # A daemon thread, so that a write that hangs cannot keep the process alive.
        threading.Thread(target=self._run, name="disk probe", daemon=True).start()

    def in_flight(self) -> int | None:
        """A number that identifies the write in flight, if there is one."""
        return None if self._is_paused or self._stopped.is_set() else self._number

    def _run(self) -> None:
        while not self._stopped.is_set():
            # An error, such as a full disk, is a response too. The next attempt uses a new file.
            with suppress(OSError), tempfile.TemporaryFile(dir=self._directory, buffering=0) as file:
                while not self._stopped.is_set():
                    os.pwrite(file.fileno(), b"\1", 0)
                    os.fdatasync(file.fileno())
                    self._pause()
            self._pause()

    def _pause(self) -> None:
        self._is_paused = True
        self._stopped.wait(INTERVAL_S)
        self._number += 1
        self._is_paused = False
