"""The process of one member: starts, kills and pauses it, and notices when it ends by itself.

Knows nothing of faults, workloads or requests. `launch` has the flags.
"""

from __future__ import annotations

import random
import shutil
import signal
import socket
import subprocess
from collections.abc import Sequence
from contextlib import ExitStack
from enum import StrEnum
from pathlib import Path
from typing import Final

from chaos.errors import CannotRunError
from chaos.harness.names import own_address
from chaos.harness.programs import REPOSITORY, clean_environment

STOP_TIMEOUT_S: Final = 10.0
LOG_TAIL_LINES: Final = 12
LOG_LINE_CHARACTERS: Final = 240
# Below the kernel's range for outgoing connections, so that the port of a killed member stays free for its restart.
_PORTS: Final = range(12_000, 32_000)
_PORT_TRIES: Final = 100


class State(StrEnum):
    DOWN = "down"
    RUNNING = "running"
    PAUSED = "paused"


def free_ports(count: int) -> list[int]:
    """Free TCP ports below the kernel's range for outgoing connections. Raises CannotRunError."""
    picker = random.SystemRandom()
    found: list[int] = []
    with ExitStack() as probes:
        for _ in range(_PORT_TRIES):
            if len(found) == count:
                return found
            probe = probes.enter_context(socket.socket(socket.AF_INET, socket.SOCK_STREAM))
            port = picker.choice(_PORTS)
            try:
                probe.bind(("", port))
            except OSError:
                continue
            found.append(port)
    raise CannotRunError(f"no {count} free ports in {_PORT_TRIES} tries from {_PORTS.start} to {_PORTS.stop}")


class Member:
    """One member. Its ports, name and directory stay the same over restarts."""

    def __init__(self, number: int, client_port: int, peer_port: int, directory: Path) -> None:
        self.number: Final = number
        self.name: Final = f"m{number}"
        self.client_port: Final = client_port
        self.peer_port: Final = peer_port
        self.directory: Final = directory / self.name
        self.log_path: Final = directory / f"{self.name}.log"
        self.state = State.DOWN
        self.ends: list[str] = []
        """A message for each time that the process ended by itself."""
        self.joined = False
        """Part of the cluster."""
        self.leaving = False
        """Removed from the cluster, so that the process may end by itself."""
        self._process: subprocess.Popen[bytes] | None = None
        self._command: Sequence[str] = ()
        self._log_start = 0
        """Offset in the log file at the last start."""

    @property
    def endpoint(self) -> str:
        return f"{own_address(self.number)}:{self.client_port}"

    @property
    def pid(self) -> int:
        """0 if there is no process."""
        return self._process.pid if self._process is not None and self._process.poll() is None else 0

    def prepare(self, command: Sequence[str]) -> None:
        """The command line of the next starts."""
        self._command = command

    def start(self) -> None:
        assert self.state is State.DOWN
        with self.log_path.open("ab") as log:
            self._log_start = log.tell()
            self._process = subprocess.Popen(
                self._command,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=subprocess.STDOUT,
                env=clean_environment(),
                cwd=REPOSITORY,
                # So that Ctrl-C reaches only this program, which then stops the members in order.
                start_new_session=True,
            )
        self.state = State.RUNNING

    def kill9(self) -> None:
        """Also works for a paused process. Call `reap` before the next start."""
        self.look_after()
        if self.state is not State.DOWN:
            assert self._process is not None
            self._process.kill()
            self.state = State.DOWN

    def reap(self) -> None:
        """Waits until the killed process has ended, and its ports and files are free."""
        if self._process is not None and self.state is State.DOWN:
            self._process.wait()

    def pause(self) -> None:
        assert self.state is State.RUNNING
        self._signal(signal.SIGSTOP)
        self.state = State.PAUSED

    def resume(self) -> None:
        assert self.state is State.PAUSED
        self._signal(signal.SIGCONT)
        self.state = State.RUNNING

    def _signal(self, number: signal.Signals) -> None:
        assert self._process is not None
        if self._process.poll() is None:
            self._process.send_signal(number)

    def look_after(self) -> None:
        """Notices if the process ended by itself. The member can be started again, but the run has failed."""
        if self.state is not State.DOWN and self._process is not None and self._process.poll() is not None:
            if not self.leaving:
                self.ends.append(f"{self.name} ended by itself, exit code {self._process.poll()}\n{self.log_tail()}")
            self.state = State.DOWN

    def forget(self) -> None:
        """Deletes the data. The process must have ended."""
        shutil.rmtree(self.directory, ignore_errors=True)

    def stop(self) -> None:
        """Stops the process in any state."""
        if self._process is None or self._process.poll() is not None:
            return
        self._process.terminate()
        self._process.send_signal(signal.SIGCONT)  # a paused process cannot handle SIGTERM
        try:
            self._process.wait(STOP_TIMEOUT_S)
        except subprocess.TimeoutExpired:
            self._process.kill()
            self._process.wait()

    def log_tail(self) -> str:
        """The last log lines since the start, shortened to fit a screen."""
        with self.log_path.open("rb") as log:
            log.seek(self._log_start)
            lines = log.read().decode("utf-8", "replace").splitlines()
        return "\n".join(line[:LOG_LINE_CHARACTERS] for line in lines[-LOG_TAIL_LINES:])
