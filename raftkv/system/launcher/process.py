"""A child process that writes to a log file, and can be paused, killed and restarted."""

from __future__ import annotations

import os
import shlex
import signal
import subprocess
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

START_TIMEOUT_S: Final = 120.0
"""A member starts in half a second on an idle machine, but can take more than 30 s on an overloaded one."""
STOP_TIMEOUT_S: Final = 10.0
TAIL_LINES: Final = 20
_TAIL_BYTES_PER_LINE: Final = 512
_POLL_S: Final = 0.02


class ProcessError(Exception):
    """A process is not running, or did not become ready. The message includes its command and the end of its log."""


class Process:
    def __init__(
        self,
        name: str,
        log_path: Path,
        *,
        cwd: Path | None = None,
        error: Callable[[str], Exception] = ProcessError,
        new_session: bool = True,
    ) -> None:
        """`name` and `error` are the name in error messages and the exception to raise.

        With `new_session`, Ctrl-C reaches only the parent, which can then stop its children in order.
        """
        self.name: Final = name
        self.log_path: Final = log_path
        self._cwd = cwd
        self._error = error
        self._new_session = new_session
        self._child: subprocess.Popen[bytes] | None = None
        self._command: Sequence[str] = ()
        self._log_start = 0
        self._is_paused = False

    # --- state

    @property
    def pid(self) -> int:
        """The pid of the latest start, even if that process has exited. 0 before the first start."""
        return 0 if self._child is None else self._child.pid

    @property
    def exit_code(self) -> int | None:
        """None while it runs and before the first start. Negative if a signal killed it."""
        return None if self._child is None else self._child.poll()

    @property
    def is_running(self) -> bool:
        """Also true while it is paused."""
        return self._child is not None and self._child.poll() is None

    @property
    def is_paused(self) -> bool:
        return self._is_paused and self.is_running

    def check_running(self) -> None:
        """Raises the error class unless it is running."""
        if not self.is_running:
            code = self.exit_code
            raise self.failure("is not running" if code is None else f"is not running (exit code {code})")

    # --- starting

    def spawn(self, command: Sequence[str], environment: Mapping[str, str]) -> None:
        """Starts it without waiting, and appends its output to the log. Raises OSError."""
        assert not self.is_running, f"{self.name} is still running"
        self._command, self._is_paused = command, False
        with self.log_path.open("ab") as log:
            self._log_start = log.tell()
            self._child = subprocess.Popen(
                command,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=subprocess.STDOUT,
                cwd=self._cwd,
                env=environment,
                start_new_session=self._new_session,
            )

    def wait_ready(
        self, is_ready: Callable[[], bool], timeout_s: float = START_TIMEOUT_S, poll_s: float = _POLL_S
    ) -> None:
        """Polls `is_ready`. Raises the error class if the process exits or the timeout expires first."""
        deadline = time.monotonic() + timeout_s
        while self.is_running:
            if is_ready():
                return
            if time.monotonic() > deadline:
                raise self.failure(f"was not ready within {timeout_s:g} s")
            time.sleep(poll_s)
        raise self.failure(f"failed to start (exit code {self.exit_code})")

    # --- signals: all do nothing if the process is not running

    def send_signal(self, number: signal.Signals) -> None:
        if self._child is not None:
            self._child.send_signal(number)

    def pause(self) -> None:
        """Sends SIGSTOP, and waits until all threads have stopped."""
        if self.is_running:
            self.send_signal(signal.SIGSTOP)
            with suppress(ChildProcessError):  # it has exited in the meantime
                os.waitid(os.P_PID, self.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)
            self._is_paused = True

    def resume(self) -> None:
        self._is_paused = False
        self.send_signal(signal.SIGCONT)

    def kill(self) -> None:
        """Sends SIGKILL, and waits until the process has released its ports and files."""
        if self._child is not None:
            self._child.kill()
            self._child.wait()

    def stop(self, timeout_s: float = STOP_TIMEOUT_S) -> bool:
        """Sends SIGTERM, and SIGKILL after the timeout. Returns False if it had to be killed."""
        if self._child is None:
            return True
        self._child.terminate()
        self.resume()  # a paused process cannot handle SIGTERM
        try:
            self.wait(timeout_s)
        except subprocess.TimeoutExpired:
            self.kill()
            return False
        return True

    def wait(self, timeout_s: float | None = None) -> int:
        """Returns the exit code. Raises subprocess.TimeoutExpired."""
        assert self._child is not None, f"{self.name} was never started"
        return self._child.wait(timeout_s)

    # --- the log

    def log_text(self) -> str:
        """The output since the latest start."""
        with self.log_path.open("rb") as log:
            log.seek(self._log_start)
            return log.read().decode(errors="replace")

    def log_tail(self, lines: int = TAIL_LINES) -> str:
        """The last lines since the latest start."""
        return tail(self.log_path, lines, self._log_start)

    def describe(self) -> str:
        """The command and the end of the log, for error messages."""
        return f"command: {shlex.join(self._command)}\nend of {self.log_path}:\n{self.log_tail()}"

    def failure(self, reason: str) -> Exception:
        """The exception to raise. `reason` completes a sentence that starts with the name of the process."""
        return self._error(f"{self.name} {reason}\n{self.describe()}")


def tail(path: Path, lines: int, start: int = 0) -> str:
    """The last lines of a log, not before the offset `start`. Empty if the file does not exist."""
    try:
        with path.open("rb") as log:
            log.seek(max(start, path.stat().st_size - _TAIL_BYTES_PER_LINE * lines))
            text = log.read().decode(errors="replace")
    except FileNotFoundError:
        return ""
    return "".join(text.splitlines(keepends=True)[-lines:]).rstrip("\n")
