"""Functions that the tests run in a child process. The child imports this module, so keep it small."""

from __future__ import annotations

import errno
import os
import signal
from pathlib import Path

from raftkv.storage.backend import BackendError, CorruptionError, NoSpaceError


def die(*_arguments: str) -> None:
    os.kill(os.getpid(), signal.SIGKILL)


def fail(kind: str) -> None:
    raise {
        "full": NoSpaceError("no room"),
        "damaged": CorruptionError(Path("/a/file"), "partially_applied", "mend it"),
        "refused": PermissionError(errno.EACCES, "Permission denied", "/a/file"),
        "memory": MemoryError(),
        "bug": ValueError("a mistake\nof two lines"),
        "other": BackendError("something else"),
    }[kind]


def tell_and_wait(fd: str) -> None:
    """Writes a byte, then waits for ever."""
    os.write(int(fd), b"1")
    wait()


def wait(*_arguments: str) -> None:
    while True:
        signal.pause()
