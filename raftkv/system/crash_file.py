"""A file in which a process leaves its stack if SIGSEGV, SIGBUS, SIGABRT, SIGFPE or SIGILL kills it.

LMDB trusts its pages, so a corrupt one may cause any of these. SIGKILL and a power failure leave the file blank.
"""

from __future__ import annotations

import faulthandler
import os
from contextlib import suppress
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from pathlib import Path

_BLANK: Final = b"\n" * 4096
"""Allocated in advance, because the disk may be full at the time of the crash."""


def read_crash(path: Path) -> str:
    """The stack that the last process left. Empty unless it crashed."""
    try:
        with path.open("rb") as file:
            return file.read(len(_BLANK)).decode(errors="replace").strip("\0\n")
    except OSError:
        return ""


def record_crashes(path: Path) -> None:
    """From now on. Does nothing if the file cannot be opened."""
    with suppress(OSError):
        faulthandler.enable(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o600), all_threads=False)


def forget_crash(path: Path) -> None:
    with suppress(OSError), path.open("r+b") as file:
        file.write(_BLANK)
        file.truncate()
