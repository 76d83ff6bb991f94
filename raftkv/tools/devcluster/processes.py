"""Processes that outlive the command that started them, and how a later command recognises them.

The kernel reuses pids. So the pid file also has the start time of the process and the id of the boot: together they
identify one process.
"""

from __future__ import annotations

import json
import os
import signal
import subprocess
import time
from collections.abc import Mapping, Sequence
from enum import Enum
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

from raftkv.config.root_password import password_variables
from raftkv.observability.health.commands import LOCAL, SUPERVISOR_VARIABLE
from raftkv.system.launcher.command import clean_environment

_POLL_S: Final = 0.02
_STATE, _THREADS, _START_TICKS = 0, 17, 19
"""Fields of /proc/<pid>/stat, counted from the first one after the command name."""


class State(Enum):
    RUNNING = "running"
    PAUSED = "paused"
    DEAD = "dead"
    """Exited, or never started."""


class _Identity(NamedTuple):
    pid: int
    start_ticks: int
    """Clock ticks from boot to the start of the process."""
    boot_id: str


class DetachedProcess:
    """The process that was last started with this pid file, by any command."""

    def __init__(self, pid_file: Path) -> None:
        self._pid_file = pid_file
        self._child: subprocess.Popen[bytes] | None = None

    def start(self, command: Sequence[str], log: Path, variables: Mapping[str, str] | None = None) -> int:
        """Starts it in its own session, so that it survives Ctrl-C and the exit of this command. Returns the pid.

        Its output is appended to `log`. It gets `variables`, but inherits no ETCD_* variables and no password.
        Raises OSError.
        """
        environment = {
            **clean_environment(("ETCD_", *password_variables(os.environ))),
            **(variables or {}),
            SUPERVISOR_VARIABLE: LOCAL,
        }
        with open(log, "ab", opener=partial(os.open, mode=0o600)) as output:
            self._child = subprocess.Popen(
                command, env=environment, stdin=subprocess.DEVNULL, stdout=output, stderr=output, start_new_session=True
            )
        pid = self._child.pid
        # It is our child and not waited for, so its entry in /proc exists even if it has already exited.
        identity = _Identity(pid, _stat(pid)[1], _boot_id())
        try:
            self._write(identity)
        except OSError:
            self._child.kill()  # no later command could find it
            self._child.wait()
            raise
        return pid

    @property
    def pid(self) -> int | None:
        """None if it has exited."""
        identity = self._read()
        return identity.pid if identity is not None and _state(identity) is not State.DEAD else None

    @property
    def state(self) -> State:
        identity = self._read()
        return State.DEAD if identity is None else _state(identity)

    @property
    def command(self) -> list[str]:
        """Empty if it has exited."""
        try:
            return os.fsdecode(Path(f"/proc/{self.pid}/cmdline").read_bytes()).split("\0")[:-1]
        except (FileNotFoundError, ProcessLookupError):
            return []

    def send(self, number: signal.Signals) -> bool:
        """False if it has exited, and no signal was sent. Raises PermissionError."""
        pid = self.pid
        if pid is None:
            return False
        try:
            os.kill(pid, number)  # not by a pidfd: portable builds of Python, such as conda's, have none
        except ProcessLookupError:
            return False
        return True

    def wait_for(self, state: State, timeout_s: float) -> bool:
        """Whether it reaches this state in time."""
        deadline = time.monotonic() + timeout_s
        while self.state is not state:
            if time.monotonic() > deadline:
                return False
            time.sleep(_POLL_S)
        return True

    def _write(self, identity: _Identity) -> None:
        new = self._pid_file.with_suffix(".tmp")
        new.write_text(json.dumps(identity._asdict()) + "\n")
        new.rename(self._pid_file)

    def _read(self) -> _Identity | None:
        """None if the file is missing or malformed: its pid could belong to any process."""
        try:
            fields = json.loads(self._pid_file.read_bytes())
            identity = _Identity(**fields)
        except (FileNotFoundError, ValueError, TypeError):
            return None
        is_valid = type(identity.pid) is int and identity.pid > 1 and type(identity.start_ticks) is int
        return identity if is_valid else None


def _state(identity: _Identity) -> State:
    if identity.boot_id != _boot_id():
        return State.DEAD
    try:
        letter, start_ticks = _stat(identity.pid)
    except (FileNotFoundError, ProcessLookupError):
        return State.DEAD
    # A zombie has exited, but has not been reaped yet.
    if start_ticks != identity.start_ticks or letter in "ZX":
        return State.DEAD
    return State.PAUSED if letter in "Tt" else State.RUNNING


def _stat(pid: int) -> tuple[str, int]:
    """(state letter, start in ticks since boot)."""
    # The command's name is in parentheses and may itself contain parentheses.
    fields = Path(f"/proc/{pid}/stat").read_text(errors="replace").rpartition(")")[2].split()
    # The main thread is a zombie first. Ports and locks are held until the last thread has exited.
    is_exiting = fields[_STATE] == "Z" and int(fields[_THREADS]) > 1
    return "R" if is_exiting else fields[_STATE], int(fields[_START_TICKS])


def _boot_id() -> str:
    return Path("/proc/sys/kernel/random/boot_id").read_text().strip()
