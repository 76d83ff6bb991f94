"""Temporary directories for snapshots. They are large and as sensitive as the data, so none may be left behind."""

from __future__ import annotations

import os
import shutil
import signal
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

_REMOVAL_ATTEMPTS: Final = 3
"""A thread or a child process may add a file while its directory is being removed."""
_made: set[str] = set()


@contextmanager
def scratch_directory(name: str, parent: Path | None) -> Iterator[Path]:
    """`parent`: None for the system's directory for temporary files. Raises OSError."""
    with tempfile.TemporaryDirectory(prefix=f"raftkv-{name}-", dir=parent) as made:
        _made.add(made)
        try:
            yield Path(made)
        finally:
            _made.discard(made)


def remove_on_signal() -> None:
    """Make SIGTERM and SIGHUP remove these directories before they terminate the process. A graceful shutdown would
    take too long, because a thread may be uploading a snapshot. Call it in the main thread."""

    def terminate(number: int, _frame: object) -> None:
        for directory in _made:
            for _ in range(_REMOVAL_ATTEMPTS):
                shutil.rmtree(directory, ignore_errors=True)
        signal.signal(number, signal.SIG_DFL)
        os.kill(os.getpid(), number)
        os._exit(128 + number)  # as PID 1 of a container, the process ignores its own signal

    for each in (signal.SIGTERM, signal.SIGHUP):
        if signal.getsignal(each) is not signal.SIG_IGN:  # nohup ignores SIGHUP
            signal.signal(each, terminate)
