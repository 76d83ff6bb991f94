"""File helpers: complete writes, a full disk, and closing or deleting without blocking."""

from __future__ import annotations

import os
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from raftkv.storage.backend.errors import NoSpaceError
from raftkv.system.remedies import FULL_ERRNOS


def write_all(fd: int, data: bytes) -> None:
    """`os.write` until everything is written."""
    view = memoryview(data)
    while view:
        view = view[os.write(fd, view) :]


@contextmanager
def if_disk_is_full(text: str) -> Iterator[None]:
    """Raises NoSpaceError with this text in place of the OSError."""
    try:
        yield
    except OSError as error:
        if error.errno in FULL_ERRNOS:
            raise NoSpaceError(text) from error
        raise


def open_without_atime(path: Path) -> int:
    """Opens a file for reading and writing. A read that updates the access time waits for the file system's journal,
    so on a stalled disk it would block even if the data is cached."""
    try:
        return os.open(path, os.O_RDWR | os.O_CLOEXEC | os.O_NOATIME)
    except PermissionError:  # only the owner of the file may use that flag
        return os.open(path, os.O_RDWR | os.O_CLOEXEC)


def close_in_thread(fd: int) -> None:
    """Closes what may be the last descriptor of a deleted file. The kernel then frees its blocks, 0.2 s per GiB."""
    try:
        threading.Thread(target=os.close, args=(fd,), name="free-blocks", daemon=True).start()
    except RuntimeError:  # the system allows no further thread
        os.close(fd)


def remove_large(path: Path) -> None:
    """Deletes a file, if there is one. Does not wait until its blocks are free."""
    try:
        fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    except OSError:  # there is none, or too many files are open
        path.unlink(missing_ok=True)
        return
    path.unlink()
    close_in_thread(fd)
