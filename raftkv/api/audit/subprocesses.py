"""Starts and stops the processes that write and search the audit log."""

from __future__ import annotations

import os
import subprocess
import sys
from typing import Final

from raftkv.system.reexec import python_options

EXIT_TIMEOUT_S: Final = 5.0
"""A process that has not exited after this long is killed."""


def python_command(module: str, *arguments: str) -> tuple[list[str], dict[str, str]]:
    """Command line and environment of a process that finds the same modules as this one."""
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join(filter(None, sys.path))}
    return [sys.executable, *python_options(), "-P", "-m", module, *arguments], environment


def wait_for(process: subprocess.Popen[bytes]) -> None:
    """Runs in a thread, after the link to the process is closed, which makes it exit."""
    try:
        process.wait(EXIT_TIMEOUT_S)
    except subprocess.TimeoutExpired:
        process.kill()
        process.wait()
