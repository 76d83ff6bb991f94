"""Small stores for the backend's tests, and child processes that crash at a chosen step."""

from __future__ import annotations

import contextlib
import os
import traceback
from collections.abc import Callable
from pathlib import Path

from raftkv.storage.backend.backend import Backend
from raftkv.storage.backend.errors import NoSpaceError

_NAME_STEPS = ("rename", "link", "unlink", "mkdir", "rmdir", "open")
_FILE_STEPS = ("fsync", "fdatasync", "ftruncate", "posix_fallocate", "pwrite")
STEPS = (*_NAME_STEPS, *_FILE_STEPS)
"""Calls that change files or names, or read what others have changed."""
CRASHED = 42


class Stores:
    """Opens stores with a small map, and closes what a test leaves open."""

    def __init__(self) -> None:
        self.opened: list[Backend] = []

    def open(self, directory: Path, map_size_bytes: int = 16 << 20) -> Backend:
        backend = Backend.open(directory, map_size_bytes=map_size_bytes, reserve_step_bytes=64 << 10)
        self.opened.append(backend)
        return backend

    def drop(self, backend: Backend) -> None:
        """Closes like a killed process: no checkpoint, no clean mark."""
        backend._env.close()
        os.close(backend._fd)
        backend._lock.release()
        self.opened.remove(backend)

    def close(self, backend: Backend) -> None:
        self.opened.remove(backend)
        backend.close()


def fill(backend: Backend, items: dict[bytes, bytes]) -> None:
    """Puts `items` into `current` with one commit."""
    net_bytes = sum(len(key) + len(value) + 32 for key, value in items.items())
    for gross_bytes in (2 * net_bytes, net_bytes * 9 // 8):  # the first is a generous estimate
        with contextlib.suppress(NoSpaceError):
            backend.reserve(gross_bytes)
            break
    txn = backend.begin_write()
    for key, value in items.items():
        backend.tables.current.put(txn, key, value)
    backend.commit()


def content(backend: Backend) -> dict[bytes, bytes]:
    """All of `current`, read with a new transaction."""
    with backend._env.begin() as txn:
        return dict(backend.tables.current.items(txn))


def checkpoint(backend: Backend) -> None:
    point = backend.begin_checkpoint()
    assert point is not None
    point.sync()
    backend.end_checkpoint(point)


def in_child(work: Callable[[], None]) -> int:
    """Runs `work` in a forked process that exits without cleanup. Returns its exit status; 99 = it raised."""
    pid = os.fork()
    if pid == 0:
        try:
            work()
        except BaseException:  # the child must not return into pytest
            traceback.print_exc()
            os._exit(99)
        os._exit(0)
    return os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])


class CrashAt:
    """Kills the process at its nth step: right before a system call that changes files or names."""

    def __init__(self, step: int) -> None:
        self.left = step
        for name in STEPS:
            setattr(os, name, self._wrap(getattr(os, name)))

    def _wrap(self, call):
        def stepped(*args, **kwargs):
            if self.left == 0:
                os._exit(CRASHED)
            self.left -= 1
            return call(*args, **kwargs)

        return stepped
