"""Runs a command, and stops it together with the processes that it has started.

A process group would be simpler, but only the foreground group may read from the terminal.
"""

from __future__ import annotations

import calendar
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from raftkv.system.libc import find_function

POLL_S: Final = 0.02
KILL_ROUNDS: Final = 10
"""A process may fork just before it is killed. One of another user cannot be killed, and may fork forever."""
_PR_SET_PDEATHSIG: Final = 1
_PR_SET_CHILD_SUBREAPER: Final = 36


class _Process(NamedTuple):
    pid: int
    started_at: int
    """Distinguishes it from a later process with the same pid."""


def start_bound_child(command: Sequence[str], environ: Mapping[str, str], last: int) -> subprocess.Popen[bytes]:
    """On Linux the command gets the signal `last` when the calling thread ends, however it does. Raises OSError."""
    prctl = _find_prctl()  # before the fork, at which another thread may hold the loader's lock
    return subprocess.Popen(command, env=environ, preexec_fn=lambda: prctl(_PR_SET_PDEATHSIG, int(last)))


def _find_prctl() -> Callable[[int, int], object]:
    return find_function("prctl") or (lambda _option, _value: None)


class ProcessTree:
    """A running command and its descendants. The command gets SIGTERM when this process dies, even by SIGKILL.

    This process adopts the command's orphans, so that it can still find them. It must start no other child afterwards.
    macOS has neither mechanism: there, a process is missed if its parent has exited by itself.
    """

    def __init__(self, command: Sequence[str], environ: Mapping[str, str]) -> None:
        """Raises OSError."""
        _find_prctl()(_PR_SET_CHILD_SUBREAPER, 1)
        self._unrelated: Final = _children(_running(), {os.getpid()})
        """The children of a shell that was replaced by this process."""
        self._seen: set[_Process] = set()
        """Still part of the tree if they become orphans that this process cannot adopt."""
        self._command: Final = start_bound_child(command, environ, signal.SIGTERM)

    def poll(self) -> int | None:
        """Reap the processes that have exited. Returns the command's exit code or negated signal, once it has one."""
        with suppress(ChildProcessError):  # no child is left
            while sys.platform == "linux" and (exited := os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)):
                if exited.si_pid == self._command.pid:
                    break
                os.waitpid(exited.si_pid, 0)
        return self._command.poll()

    def terminate_command(self) -> None:
        """Send SIGTERM to the command only."""
        self._processes()  # while its children can still be found
        self._command.terminate()

    def terminate(self, grace_s: float) -> None:
        """Send SIGTERM to all processes, and SIGKILL to those that still run after `grace_s`."""
        deadline = time.monotonic() + grace_s
        _send(self._processes(), signal.SIGTERM)
        while self._processes() and time.monotonic() < deadline:
            time.sleep(POLL_S)
        killed: set[_Process] = set()
        for _ in range(KILL_ROUNDS):
            if not (found := self._processes() - killed):
                break
            _send(found, signal.SIGKILL)
            killed |= found

    def _processes(self) -> set[_Process]:
        parents = _running()
        tree: set[_Process] = set()
        found = (_children(parents, {os.getpid()}) - self._unrelated) | (self._seen & parents.keys())
        while found:
            tree |= found
            found = _children(parents, {each.pid for each in found}) - tree
        self._seen = tree
        return tree


def _running() -> dict[_Process, int]:
    """All processes but zombies, each with the pid of its parent."""
    return _running_in_proc() if sys.platform == "linux" else _running_in_ps()


def _running_in_ps() -> dict[_Process, int]:
    command = ("/bin/ps", "-A", "-o", "pid=", "-o", "ppid=", "-o", "stat=", "-o", "lstart=")
    environ = {"LC_ALL": "C", "TZ": "UTC"}
    # In its own session, so that Ctrl-C does not cut the list short.
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True, env=environ, start_new_session=True) as ps:
        rows = [line.split(maxsplit=3) for line in ps.communicate()[0].splitlines()]
    return {
        _Process(int(pid), calendar.timegm(time.strptime(started.strip()))): int(parent)
        for pid, parent, state, started in rows
        if not state.startswith("Z") and int(pid) != ps.pid
    }


def _running_in_proc() -> dict[_Process, int]:
    parents = {}
    for name in filter(str.isdigit, os.listdir("/proc")):
        try:
            state, parent, *rest = Path("/proc", name, "stat").read_bytes().rpartition(b")")[2].split()
        except (OSError, ValueError):
            continue  # it has just exited
        if state != b"Z":
            parents[_Process(int(name), int(rest[17]))] = int(parent)
    return parents


def _children(parents: dict[_Process, int], pids: set[int]) -> set[_Process]:
    return {each for each, parent in parents.items() if parent in pids}


def _send(processes: set[_Process], number: int) -> None:
    for each in sorted(processes, key=lambda each: (each.started_at, each.pid)):  # a shell before its command
        with suppress(ProcessLookupError, PermissionError):  # it has exited, or belongs to another user
            os.kill(each.pid, number)
