"""Starts and stops the processes that write and search the audit log."""

from __future__ import annotations

import os
import subprocess
import sys
from typing import Final

END_TIMEOUT_S: Final = 5.0
"""Then a process that does not end by itself is killed."""


def own_python(module: str, *arguments: str) -> tuple[list[str], dict[str, str]]:
    """Command line and environment of a process that finds the same modules as this one."""
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join(filter(None, sys.path))}
    return [sys.executable, "-P", "-m", module, *arguments], environment


def wait_for(process: subprocess.Popen[bytes]) -> None:
    """Runs in a thread, after the link to the process is closed, which makes it exit."""
    try:
        process.wait(END_TIMEOUT_S)
    except subprocess.TimeoutExpired:
        process.kill()
        process.wait()
