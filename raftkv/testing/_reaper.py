"""Kills the members and deletes the directories that a test process leaves behind, however it exits.

A killed process cannot clean up. So the test process starts a reaper, which executes this file as a script and waits
for its parent to exit. The reaper learns of each directory before it is created.

It finds members by their command line, so it needs no list of pids, which could be stale.
"""

from __future__ import annotations

import atexit
import os
import select
import shutil
import signal
import subprocess
import sys
import threading
import time
from contextlib import suppress

DIRECTORY_FLAG = "--data-dir="
"""A process belongs to a directory if this flag names a path inside it."""
_POLL_S = 1.0
_EXIT_TIMEOUT_S = 10.0


class Reaper:
    """Controls the script from the test process. Starts it on first use, and again if it has died."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._directories: set[str] = set()
        self._process: subprocess.Popen[bytes] | None = None

    def add(self, directory: str) -> None:
        """Call before creating the directory."""
        with self._lock:
            self._directories.add(directory)
            self._send(f"+{directory}\n")

    def remove(self, directory: str) -> None:
        """Call after deleting the directory."""
        with self._lock:
            self._directories.discard(directory)
            self._send(f"-{directory}\n")

    def finish(self) -> None:
        """Clean up now, and wait for it."""
        with self._lock:
            if self._process is not None:
                self._process.communicate()
                self._process = None

    def disown(self) -> None:
        """Called after a fork: the script and the directories belong to the parent."""
        if self._process is not None and self._process.stdin is not None:
            self._process.stdin.close()
            self._process.returncode = 0  # it cannot be waited for here
        self._lock = threading.Lock()  # another thread of the parent may hold the old one
        self._directories, self._process = set(), None

    def _send(self, line: str) -> None:
        if self._process is not None:
            try:
                self._write(line)
            except BrokenPipeError:
                self._process.communicate()
            else:
                return
        self._process = subprocess.Popen(
            # Isolated and without site-packages: it starts in milliseconds, and imports nothing of the tests.
            [sys.executable, "-I", "-S", __file__, str(os.getpid())],
            stdin=subprocess.PIPE,
            bufsize=0,
            cwd="/",
            start_new_session=True,  # Ctrl-C and a terminal hangup do not reach it
        )
        self._write("".join(f"+{each}\n" for each in self._directories))

    def _write(self, text: str) -> None:
        assert self._process is not None
        assert self._process.stdin is not None
        self._process.stdin.write(os.fsencode(text))


def _watch(parent: int) -> set[bytes]:
    """The directories that are left when the test process exits."""
    left: set[bytes] = set()
    unread = b""
    while True:
        if select.select([0], [], [], _POLL_S)[0]:
            read = os.read(0, 65536)
            if not read:
                return left
            *lines, unread = (unread + read).split(b"\n")
            for line in lines:
                (left.add if line[:1] == b"+" else left.discard)(line[1:])
        elif os.getppid() != parent:
            return left  # a process that it forked keeps the pipe open


def _owns(directory: bytes, process: int) -> bool:
    start = os.fsencode(DIRECTORY_FLAG) + directory
    try:
        with open(f"/proc/{process}/cmdline", "rb") as arguments:
            return any(each.startswith(start) for each in arguments.read().split(b"\0"))
    except OSError:
        return False  # it has just exited


def _kill_processes_of(directory: bytes) -> None:
    processes = [int(name) for name in os.listdir("/proc") if name.isdigit() and _owns(directory, int(name))]
    for process in processes:
        with suppress(ProcessLookupError):
            os.kill(process, signal.SIGKILL)  # not by a pidfd: portable builds of Python, such as conda's, have none
    deadline = time.monotonic() + _EXIT_TIMEOUT_S
    while any(_owns(directory, process) for process in processes) and time.monotonic() < deadline:
        time.sleep(0.01)


def _main() -> None:
    for each in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(each, signal.SIG_IGN)
    for directory in _watch(int(sys.argv[1])):
        _kill_processes_of(directory)
        shutil.rmtree(directory, ignore_errors=True)


if __name__ == "__main__":
    _main()
else:
    reaper = Reaper()

    os.register_at_fork(after_in_child=reaper.disown)
    atexit.register(reaper.finish)
