"""Starts and stops child processes that run a module of raftkv."""

from __future__ import annotations

import os
import subprocess
import sys

from raftkv.system.reexec import python_options


def python_command(module: str, *arguments: str) -> tuple[list[str], dict[str, str]]:
    """Command line and environment of a process that finds the same modules as this one."""
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join(filter(None, sys.path))}
    return [sys.executable, *python_options(), "-P", "-m", module, *arguments], environment


def wait_for(process: subprocess.Popen[bytes], timeout_s: float) -> None:
    """Runs in a thread, after the link to the process is closed, which makes it exit. Kills it at the timeout."""
    try:
        process.wait(timeout_s)
    except subprocess.TimeoutExpired:
        process.kill()
        process.wait()
