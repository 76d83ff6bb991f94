"""Stops a child process together with the processes that it has started.

A process group would be simpler, but only the foreground group may read from the terminal.
"""

from __future__ import annotations

import os
import signal
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final, NamedTuple

from raftkv.system.libc import find_function

POLL_S: Final = 0.02
_PR_SET_PDEATHSIG: Final = 1


class _Process(NamedTuple):
    pid: int
    started_at: bytes
    """Distinguishes it from a later process with the same pid."""


def terminating_with_parent() -> Callable[[], object]:
    """A `preexec_fn` after which the child gets SIGTERM when this process dies, even by SIGKILL."""
    prctl = find_function("prctl")  # looked up here, because the loader's lock may be held at the fork
    return lambda: prctl and prctl(_PR_SET_PDEATHSIG, int(signal.SIGTERM))


def terminate_tree(pid: int, grace_s: float) -> None:
    """Send SIGTERM to a process and its descendants, and SIGKILL to those that still run after `grace_s`."""
    deadline = time.monotonic() + grace_s
    tree = _with_descendants({each for each in _running() if each.pid == pid})
    _send(tree, signal.SIGTERM)
    while tree and time.monotonic() < deadline:
        time.sleep(POLL_S)
        tree = _with_descendants(tree)
    _send(tree, signal.SIGKILL)


def _running() -> dict[_Process, int]:
    """All processes but zombies, each with the pid of its parent."""
    parents = {}
    for name in filter(str.isdigit, os.listdir("/proc")):
        try:
            state, parent, *rest = Path("/proc", name, "stat").read_bytes().rpartition(b")")[2].split()
        except (OSError, ValueError):
            continue  # it has just exited
        if state != b"Z":
            parents[_Process(int(name), rest[17])] = int(parent)
    return parents


def _with_descendants(roots: set[_Process]) -> set[_Process]:
    parents = _running()
    tree: set[_Process] = set()
    found = roots & parents.keys()
    while found:
        tree |= found
        pids = {each.pid for each in found}
        found = {each for each, parent in parents.items() if parent in pids} - tree
    return tree


def _send(processes: set[_Process], number: signal.Signals) -> None:
    for each in sorted(processes, key=lambda each: (int(each.started_at), each.pid)):  # a shell before its command
        try:
            os.kill(each.pid, number)
        except (ProcessLookupError, PermissionError):
            pass  # it has exited, or belongs to another user
