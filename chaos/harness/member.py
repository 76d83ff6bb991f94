"""A member's process, together with the state that the run expects it to be in, so that crashes are detected."""

from __future__ import annotations

import shutil
import signal
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from enum import StrEnum
from pathlib import Path
from typing import Final

from bench.harness import ports
from chaos.errors import CannotRunError
from chaos.harness.hosts import own_address
from chaos.harness.programs import REPOSITORY, environment
from raftkv.observability.health.metrics import Metrics
from raftkv.system.launcher.process import Process
from raftkv.tools.http_client import HTTP_ERRORS, HttpClient

LOG_TAIL_LINES: Final = 12
LOG_LINE_CHARACTERS: Final = 240
MAX_RESTARTS: Final = 2
"""A corrupt member that exits more often is in a crash loop."""


class State(StrEnum):
    DOWN = "down"
    RUNNING = "running"
    PAUSED = "paused"


def scrape(address: str, timeout_s: float = 30.0) -> Metrics:
    """Reads the metrics of a member or of the backup service. They are empty if it does not respond."""
    host, _, port = address.rpartition(":")
    try:
        with HttpClient(host, int(port), timeout_s) as http:
            return Metrics(http.get("/metrics").decode())
    except HTTP_ERRORS:
        return Metrics("")


def free_port() -> int:
    """Raises CannotRunError."""
    try:
        return ports.free_port()
    except OSError as error:
        raise CannotRunError(str(error)) from error


class Member:
    """It keeps its name, ports and directory across restarts."""

    def __init__(
        self, number: int, directory: Path, *, new_session: bool = True, name: str = "", endpoint: str = ""
    ) -> None:
        self.number: Final = number
        self.name: Final = name or f"m{number}"
        self.endpoint: Final = endpoint or f"{own_address(number)}:{free_port()}"
        self.peer_port: Final = free_port()
        self.directory: Final = directory / self.name
        self.process: Final = Process(
            self.name, directory / f"{self.name}.log", cwd=REPOSITORY, new_session=new_session
        )
        self.command: Sequence[str] = ()
        self.state = State.DOWN
        self.crashes: list[str] = []
        """A message for each unexpected exit."""
        self.joined = False
        """Whether it is part of the cluster."""
        self.leaving = False
        """Whether it is being removed from the cluster, in which case it is expected to exit."""
        self.exits: list[int] | None = None
        """The codes of its exits since its files were corrupted. None: they are intact, and any exit is a crash."""
        self._needs_restart = False

    @property
    def pid(self) -> int:
        """0 if it is not running."""
        return self.process.pid if self.process.is_running else 0

    def start(self) -> None:
        assert self.state is State.DOWN
        self.process.kill()  # a process that has just been killed may not have exited yet
        self.process.spawn(self.command, environment())
        self._needs_restart = False
        self.state = State.RUNNING

    def kill9(self) -> None:
        """Does not wait, so that several members can be killed simultaneously. Call `reap` next."""
        self.detect_crash()
        self.state = State.DOWN
        self.process.send_signal(signal.SIGKILL)

    def reap(self) -> None:
        """Waits until the killed process has released its ports and files."""
        if self.state is State.DOWN:
            self.process.kill()

    def pause(self) -> None:
        assert self.state is State.RUNNING
        self.state = State.PAUSED
        self.process.pause()

    def resume(self) -> None:
        assert self.state is State.PAUSED
        self.process.resume()
        self.state = State.RUNNING

    @contextmanager
    def frozen(self) -> Iterator[None]:
        """Keeps the process, if there is one, from changing its files."""
        self.process.pause()
        try:
            yield
        finally:
            if self.state is not State.PAUSED:
                self.process.resume()

    def restart_if_exited(self) -> None:
        """Restarts a corrupt member after an exit, as systemd would, up to MAX_RESTARTS times."""
        self.detect_crash()
        if self._needs_restart and self.state is State.DOWN:
            self.start()

    def detect_crash(self) -> None:
        """Records an unexpected exit. The member can be started again, but the run has failed."""
        if self.state is not State.DOWN and not self.process.is_running:
            if self.exits is not None:
                self.exits.append(self.process.exit_code or 0)
                self._needs_restart = len(self.exits) <= MAX_RESTARTS
            elif not self.leaving:
                self.crashes.append(f"{self.name} crashed with exit code {self.process.exit_code}\n{self.log_tail()}")
            self.state = State.DOWN

    def delete_data(self) -> None:
        """The process must have exited."""
        shutil.rmtree(self.directory, ignore_errors=True)

    def log_tail(self) -> str:
        """The last log lines since the latest start, truncated to fit a screen."""
        return "\n".join(line[:LOG_LINE_CHARACTERS] for line in self.process.log_tail(LOG_TAIL_LINES).splitlines())
