"""A member process that can be killed, paused and restarted, and that keeps its port and its data."""

from __future__ import annotations

import shutil
import socket
from collections.abc import Callable, Iterable, Sequence
from typing import TYPE_CHECKING, Final, Literal, Self

from raftkv.system.launcher.command import SERVE, SETTING_PREFIXES, MemberConfig, clean_environment, mark_founder
from raftkv.system.launcher.ports import HOST, HeldPort
from raftkv.system.launcher.process import START_TIMEOUT_S, Process
from raftkv.system.paths import exists
from raftkv.testing._reachable import Reachable

if TYPE_CHECKING:
    from raftkv.testing._sandbox import Sandbox

STOP_TIMEOUT_S: Final = 30.0
_POLL_S: Final = 0.05

_READY: Final = b"READY=1"
_SERVING: Final = b"STATUS=Serving clients"
"""Notifications that a member sends to its parent, in systemd's sd_notify protocol."""

_TEST_VARIABLES: Final = ("COV_CORE_", "COVERAGE_", "PYTHONWARNINGS", "PYTHONDEVMODE", "PYTHONINSPECT")
"""Environment variables that are meant for the tests, not for members."""


class MemberFailed(Exception):
    """A member did not start, or exited unexpectedly. The message includes the end of its log."""


class Member(Reachable):
    """One member of a `Server` or a `Cluster`."""

    def __init__(
        self,
        place: Sandbox,
        name: str,
        initial_cluster: str,
        flags: Sequence[str],
        finds_leader: Callable[[], bool] = lambda: True,
    ) -> None:
        """`finds_leader` returns whether a quorum is running. If not, a start does not wait for a leader."""
        self.name: Final = name
        self.directory: Final = place.directory / name
        self.data_dir: Final = self.directory / "data"
        self.log_path: Final = self.directory / "log"
        self.directory.mkdir()
        self._sandbox = place
        self._finds_leader = finds_leader
        self._port: Final = HeldPort()
        self.port: Final = self._port.number
        """The client port. It stays reserved for this member across restarts."""
        self.endpoint: Final = f"{HOST}:{self.port}"
        self._endpoints = [self.endpoint]
        self.url: Final = f"{place.scheme}://{self.endpoint}"
        config = MemberConfig(
            name, self.data_dir, self.url, peer_url(name), initial_cluster, token=place.directory.name
        )
        self._command: Final = (*SERVE, *config.flags(), "--socket-reuse-port", *place.flags, *flags)
        self._process: Final = Process(name, self.log_path, cwd=self.directory, error=MemberFailed)
        self._notifications: socket.socket | None = None
        self._is_closed = False
        self._is_new = True

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.name} at {self.endpoint}, {self.state}>"

    # --- the process

    @property
    def state(self) -> Literal["running", "paused", "stopped"]:
        if self._process.is_paused:
            return "paused"
        return "running" if self._process.is_running else "stopped"

    @property
    def pid(self) -> int:
        """Raises MemberFailed if the member is not running."""
        self._process.check_running()
        return self._process.pid

    def start(self) -> Self:
        """Start the member unless it is running, and wait until it serves clients. Raises MemberFailed."""
        if self.state == "stopped":
            self.spawn()
            self.wait_serving()
        return self

    def stop(self) -> None:
        """Shut the member down with SIGTERM. Its data is kept."""
        if not self._process.stop(STOP_TIMEOUT_S):
            raise self._process.failure(f"did not stop within {STOP_TIMEOUT_S:g} s")

    def kill(self) -> None:
        """Simulate a crash with SIGKILL. The member's data is kept."""
        self._process.kill()

    def pause(self) -> None:
        """Simulate a hung machine with SIGSTOP. Connections stay open, but the member does not respond."""
        self._process.check_running()
        self._process.pause()

    def resume(self) -> None:
        """Undo `pause`."""
        self._process.check_running()
        self._process.resume()

    def restart(self) -> None:
        """Stop the member if it is running, then start it with the same data on the same port."""
        self.stop()
        self.start()

    def erase(self) -> None:
        """For a reset of the whole cluster: kill the member, and let its next start be a first one."""
        self.kill()
        shutil.rmtree(self.data_dir, ignore_errors=True)
        self._is_new = True

    def give_up(self) -> None:
        """Kill the member and release its port. It cannot be started again."""
        self._is_closed = True
        self.kill()
        self._close_notifications()
        self._port.release()

    # --- starting in two steps, for members that need a quorum to serve

    def spawn(self) -> None:
        """Start the member without waiting."""
        if self._is_closed:
            raise RuntimeError(f"{self.name} was closed and its data deleted; create a new one")
        if self._is_new:
            self._is_new = False
            mark_founder(self.data_dir)
        self._close_notifications()
        self._notifications = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        self._notifications.bind("")  # the kernel assigns an abstract address
        self._notifications.settimeout(_POLL_S)
        address = self._notifications.getsockname()[1:].decode("ascii")
        self._process.spawn(self._command, member_environment() | {"NOTIFY_SOCKET": f"@{address}"})

    def wait_serving(self, timeout: float = START_TIMEOUT_S) -> None:
        """Wait until the member serves clients or, without a quorum, until it reports that it waits for a leader."""
        notifications = self._notifications
        assert notifications is not None, "call spawn first"

        def is_ready() -> bool:
            try:
                message = notifications.recv(4096)
            except TimeoutError:
                return False
            return _SERVING in message or (_READY in message and not self._finds_leader())

        try:
            self._process.wait_ready(is_ready, timeout, poll_s=0)
        except MemberFailed:
            self.kill()
            raise
        self._close_notifications()

    def _close_notifications(self) -> None:
        notifications, self._notifications = self._notifications, None
        if notifications is not None:
            notifications.close()

    # --- the log

    @property
    def log(self) -> str:
        """The member's output, across restarts."""
        return self.log_path.read_text(errors="replace") if exists(self.log_path) else ""

    def log_tail(self) -> str:
        """The command and the last log lines since the latest start, for error messages."""
        return self._process.describe()


MemberLike = Member | str | int
"""A member, its name, its number counted from 1, or "leader"."""


def resolve(wanted: Iterable[MemberLike], members: Sequence[Member], leader: Callable[[], Member]) -> list[Member]:
    """Looks members up. `leader` is called only if it is wanted. Raises KeyError."""
    known = {word: each for number, each in enumerate(members, 1) for word in (each.name, str(number))}
    found = []
    for each in wanted:
        word = each.name if isinstance(each, Member) else str(each)
        if word != "leader" and word not in known:
            raise KeyError(f"there is no member {each!r}; there are {', '.join(member.name for member in members)}")
        found.append(leader() if word == "leader" else known[word])
    return found


def member_environment() -> dict[str, str]:
    return clean_environment((*SETTING_PREFIXES, *_TEST_VARIABLES))


def peer_url(name: str) -> str:
    """A Unix socket relative to the member's own directory, so that each member reaches its peers by its own links."""
    return f"unix://{name}.sock"
