"""A temporary file that a crash does not leave behind, for code that needs a path."""

from __future__ import annotations

import os
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

NAMED_PREFIX: Final = "raftkv-scratch-"


@contextmanager
def unnamed_file(directory: Path | None) -> Iterator[Path]:
    """Yields the path of an empty, private file. `directory` selects the file system; None means the default temporary
    directory. Where a deleted file cannot be used, as in a Windows folder or under gVisor, it has a name there.

    Raises OSError."""
    with tempfile.TemporaryFile(dir=directory) as file:
        path = Path(f"/proc/{os.getpid()}/fd/{file.fileno()}")  # not /proc/self: child processes open it too
        if _is_usable(path):
            yield path
            return
    with tempfile.NamedTemporaryFile(prefix=NAMED_PREFIX, dir=directory) as named:
        yield Path(named.name)


def _is_usable(path: Path) -> bool:
    try:
        with path.open("wb") as file:
            file.truncate(0)
            os.fstat(file.fileno())
    except OSError:  # ENOENT in a Windows folder, EINVAL under gVisor
        return False
    return True
