"""File system queries that do not hide errors, and fsync for directories.

Since Python 3.14, `Path.exists`, `is_dir` and `is_file` return False on any error. An unreadable WAL would look
missing, and the member would start as a new one. Here only a missing path is False; other errors raise OSError.
`Path.glob` has hidden all errors since Python 3.13.
"""

from __future__ import annotations

import os
import stat
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from pathlib import Path


def exists(path: Path) -> bool:
    return _mode(path) is not None


def is_directory(path: Path) -> bool:
    return stat.S_ISDIR(_mode(path) or 0)


def is_file(path: Path) -> bool:
    return stat.S_ISREG(_mode(path) or 0)


def contents(directory: Path) -> list[Path]:
    """The entries of a directory, except the lost+found of a new volume. Raises OSError."""
    return [directory / name for name in sorted(os.listdir(directory)) if name != "lost+found"]


def files_with_suffix(directory: Path, suffix: str) -> list[Path]:
    """The matching entries, sorted. Raises OSError, also if the directory does not exist."""
    return [directory / name for name in sorted(os.listdir(directory)) if name.endswith(suffix)]


def sync_directory(directory: Path) -> None:
    """Makes the names in a directory durable (renames, new files, removals)."""
    fd = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        os.fsync(fd)
    finally:
        os.close(fd)


def write_durably(path: Path, data: bytes) -> None:
    """Replaces a small file, so that a crash leaves the old content or the new. Raises OSError."""
    temporary = path.with_name(f"{path.name}.tmp")
    fd = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, 0o600)
    try:
        while data:
            data = data[os.write(fd, data) :]
        os.fsync(fd)
    finally:
        os.close(fd)
    os.rename(temporary, path)
    sync_directory(path.parent)


def _mode(path: Path) -> int | None:
    try:
        return os.stat(path).st_mode
    except (FileNotFoundError, NotADirectoryError):
        return None
