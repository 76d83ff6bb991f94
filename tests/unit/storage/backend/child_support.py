"""Functions that the tests run in a child process. The child imports this module, so keep it small."""

from __future__ import annotations

import errno
import os
import signal
from pathlib import Path

from raftkv.storage.backend.errors import BackendError, CorruptionError, NoSpaceError


def die(*_arguments: str) -> None:
    os.kill(os.getpid(), signal.SIGKILL)


def fail(kind: str) -> None:
    raise {
        "full": NoSpaceError("disk full"),
        "corrupt": CorruptionError(Path("/a/file"), "torn", "repair it"),
        "denied": PermissionError(errno.EACCES, "Permission denied", "/a/file"),
        "memory": MemoryError(),
        "bug": ValueError("a mistake\nof two lines"),
        "other": BackendError("something else"),
    }[kind]


def notify_and_wait(fd: str) -> None:
    """Writes a byte, then waits forever."""
    os.write(int(fd), b"1")
    wait()


def wait(*_arguments: str) -> None:
    while True:
        signal.pause()
