"""A temporary file that cannot be left behind by a crash, for code that needs a path."""

from __future__ import annotations

import os
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path


@contextmanager
def unnamed_file(directory: Path | None) -> Iterator[Path]:
    """`directory` selects the file system; None means the default temporary directory. Raises OSError."""
    with tempfile.TemporaryFile(dir=directory) as file:
        yield Path(f"/proc/{os.getpid()}/fd/{file.fileno()}")  # not /proc/self: child processes open it too
