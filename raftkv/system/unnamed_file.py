"""A temporary file that no crash or kill leaves behind, for code that wants a path."""

from __future__ import annotations

import os
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path


@contextmanager
def unnamed_file(directory: Path | None) -> Iterator[Path]:
    """`directory`: whose file system stores it; None: that for temporary files. Raises OSError."""
    with tempfile.TemporaryFile(dir=directory) as file:
        yield Path(f"/proc/{os.getpid()}/fd/{file.fileno()}")  # not /proc/self: child processes open it too
