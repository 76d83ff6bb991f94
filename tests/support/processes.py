"""Server processes for tests: raftkv or the real etcd, each on free ports and in its own directory.

The readiness probe is a Status request sent as raw bytes, so that this module does not load the generated messages.
"""

import os
import shutil
import signal
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import grpc

from bench.harness.ports import free_port
from raftkv.system.launcher.command import SERVE, MemberConfig, clean_environment, mark_founder
from raftkv.system.launcher.ports import HOST
from raftkv.system.launcher.process import START_TIMEOUT_S, Process
from raftkv.testing._reaper import reaper
from tests.support.endpoints import FAST_RECONNECT, open_channel
from tests.support.patience import PATIENCE_S
from tests.support.waiting import wait_until

_PROBE_EXPIRES_S: Final = 1.0
START_S: Final = START_TIMEOUT_S
_STATUS_METHOD: Final = "/etcdserverpb.Maintenance/Status"


class ServerNotServingError(Exception):
    """The process exited, or did not respond to Status in time. The message includes the end of its log."""


def worker_number() -> int:
    """0 without pytest-xdist."""
    return int(os.environ.get("PYTEST_XDIST_WORKER", "gw0").removeprefix("gw"))


@dataclass(frozen=True, slots=True)
class Program:
    """A server program: its name in messages, and the command that precedes the member's flags."""

    kind: str
    command: tuple[str, ...]


RAFTKV: Final = Program("raftkv", SERVE)


class Server:
    """A single member. It keeps its ports and its data directory across restarts."""

    skips_search = True
    """Like `raftkv.testing`, it does not wait for calls of members with data at its first start."""

    def __init__(
        self,
        program: Program,
        directory: Path,
        extra_flags: Sequence[str] = (),
        data_dir: Path | None = None,
    ) -> None:
        self.program = program
        self.data_dir = data_dir if data_dir is not None else directory / "data"
        self.log_path = directory / f"{program.kind}.log"
        self.client_port = free_port()
        self.peer_port = free_port()
        self.endpoint = f"{HOST}:{self.client_port}"
        self.client_url = f"http://{self.endpoint}"
        self.peer_url = f"http://{HOST}:{self.peer_port}"
        self._extra_flags = tuple(extra_flags)
        self._process = Process(
            program.kind, self.log_path, cwd=directory, error=ServerNotServingError, new_session=False
        )
        directory.mkdir(parents=True, exist_ok=True)

    @property
    def pid(self) -> int:
        assert self._process.pid, "the server was never started"
        return self._process.pid

    def config(self) -> MemberConfig:
        return MemberConfig("default", self.data_dir, self.client_url, self.peer_url, f"default={self.peer_url}")

    def command(self, extra_flags: Sequence[str] = ()) -> list[str]:
        return [*self.program.command, *self.config().flags(), *self._extra_flags, *extra_flags]

    def start(self, timeout_s: float = START_S) -> "Server":
        """Starts it and waits until it responds to Status. Otherwise kills it and raises ServerNotServingError."""
        self.spawn()
        try:
            self.wait_serving(timeout_s)
        except BaseException:
            self._process.kill()
            raise
        return self

    def spawn(self) -> None:
        """Starts it without waiting."""
        if self.program == RAFTKV and self.skips_search and not self._process.pid:
            mark_founder(self.data_dir)
        reaper.add(str(self.data_dir))  # kills the member if this process is killed
        self._process.spawn([str(word) for word in self.command()], clean_environment())

    def wait_serving(self, timeout_s: float = START_S) -> None:
        last_error = None

        def responds() -> bool:
            nonlocal last_error
            try:
                status(b"", timeout=_PROBE_EXPIRES_S)
            except grpc.RpcError as error:
                last_error = error
                return error.code() is grpc.StatusCode.INVALID_ARGUMENT  # it serves, but requires a user
            return True

        with open_channel(self.endpoint, FAST_RECONNECT) as channel:
            status = channel.unary_unary(_STATUS_METHOD)
            try:
                self._process.wait_ready(responds, timeout_s)
            except ServerNotServingError as error:
                raise error from last_error

    def is_running(self) -> bool:
        return self._process.is_running

    def wait_exit(self, timeout_s: float = PATIENCE_S) -> int:
        """The exit code, negative for a signal. Raises subprocess.TimeoutExpired."""
        return self._process.wait(timeout_s)

    def send_signal(self, number: signal.Signals) -> None:
        """Raises ServerNotServingError if the process has already exited, which no test expects."""
        self._process.check_running()
        self._process.send_signal(number)

    def pause(self) -> None:
        """Send SIGSTOP and wait until the process is stopped."""
        self._process.check_running()
        self._process.pause()

    def resume(self) -> None:
        self._process.check_running()
        self._process.resume()

    def kill9(self) -> None:
        self.send_signal(signal.SIGKILL)
        self.wait_exit()

    def terminate(self, timeout_s: float = PATIENCE_S) -> int:
        """Sends SIGTERM and returns the exit code."""
        self.send_signal(signal.SIGTERM)
        return self.wait_exit(timeout_s)

    def stop(self) -> None:
        """Teardown: stops the process in any state and deletes its data, which would fill the disk. Keeps the log."""
        self._process.stop()
        shutil.rmtree(self.data_dir, ignore_errors=True)
        reaper.remove(str(self.data_dir))

    def log_text(self) -> str:
        """The output since the latest start."""
        return self._process.log_text()

    def wait_logged(self, text: str, timeout_s: float = PATIENCE_S) -> str:
        """Waits for `text` in the output, and returns all of it. A thread writes a line some time after its event."""
        wait_until(f"{self.log_path} has {text!r}", lambda: text in self.log_text(), timeout_s)
        return self.log_text()

    def log_tail(self) -> str:
        return f"--- end of {self.log_path} ---\n{self._process.log_tail()}"
