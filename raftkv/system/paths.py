"""Whether something is there, what it is, which files a directory has, and how their names become durable.

From Python 3.14 on, `Path.exists`, `is_dir` and `is_file` answer False after any error. So a log that cannot be read
would be taken for missing, and the member would begin anew. Here only what is missing is False. Errors raise OSError.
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
    """What a directory has, without the lost+found that a new volume comes with. Raises OSError."""
    return [directory / name for name in sorted(os.listdir(directory)) if name != "lost+found"]


def files_with_suffix(directory: Path, suffix: str) -> list[Path]:
    """Those whose names end so, in order. Raises OSError, also if there is no such directory."""
    return [directory / name for name in sorted(os.listdir(directory)) if name.endswith(suffix)]


def sync_directory(directory: Path) -> None:
    """Makes the names in a directory durable (renames, new files, removals)."""
    fd = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        os.fsync(fd)
    finally:
        os.close(fd)


def _mode(path: Path) -> int | None:
    try:
        return os.stat(path).st_mode
    except (FileNotFoundError, NotADirectoryError):
        return None
