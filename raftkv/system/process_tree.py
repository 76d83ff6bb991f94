"""Runs a command, and stops it together with the processes that it has started.

A process group would be simpler, but only the foreground group may read from the terminal.
"""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import Final

import psutil

from raftkv.system.libc import find_function

POLL_S: Final = 0.02
KILL_ROUNDS: Final = 10
"""A process may fork just before it is killed. One of another user cannot be killed, and may fork forever."""
_PR_SET_PDEATHSIG: Final = 1
_PR_SET_CHILD_SUBREAPER: Final = 36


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
        self._seen: set[psutil.Process] = set()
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
        killed: set[psutil.Process] = set()
        for _ in range(KILL_ROUNDS):
            if not (found := self._processes() - killed):
                break
            _send(found, signal.SIGKILL)
            killed |= found

    def _processes(self) -> set[psutil.Process]:
        parents = _running()
        tree: set[psutil.Process] = set()
        found = (_children(parents, {os.getpid()}) - self._unrelated) | (self._seen & parents.keys())
        while found:
            tree |= found
            found = _children(parents, {each.pid for each in found}) - tree
        self._seen = tree
        return tree


def _running() -> dict[psutil.Process, int | None]:
    """All processes but zombies, each with the pid of its parent if this user may see that.

    `Process.children` fails if any process of the machine is unreadable, as where /proc is mounted with hidepid=1.
    """
    psutil.process_iter.cache_clear()  # it would skip a process that has the pid of an earlier one
    found = psutil.process_iter(["ppid", "status", "create_time"])
    return {each: each.info["ppid"] for each in found if each.info["status"] != psutil.STATUS_ZOMBIE}


def _children(parents: dict[psutil.Process, int | None], pids: set[int]) -> set[psutil.Process]:
    return {each for each, parent in parents.items() if parent in pids}


def _send(processes: set[psutil.Process], number: int) -> None:
    for each in sorted(processes, key=lambda each: (each.create_time(), each.pid)):  # a shell before its command
        with suppress(psutil.NoSuchProcess, psutil.AccessDenied):  # it has exited, or belongs to another user
            each.send_signal(number)
