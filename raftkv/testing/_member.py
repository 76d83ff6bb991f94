"""A member as a process: it can be killed, paused and started again, and keeps its port and its data."""

from __future__ import annotations

import os
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, Final, Literal, Self

from raftkv.system.paths import exists
from raftkv.testing._ports import HOST, HeldPort
from raftkv.testing._reaper import DIRECTORY_FLAG

if TYPE_CHECKING:
    from raftkv.client import AsyncClient, Client
    from raftkv.testing._place import Place

START_S: Final = 120.0
"""A start takes half a second on a quiet machine, and more than half a minute on a very busy one."""
STOP_S: Final = 30.0
_LOOK_S: Final = 0.05
_TAIL_LINES: Final = 20

_READY: Final = b"READY=1"
_SERVING: Final = b"STATUS=Serving clients"
"""What a member tells the program that started it, in the protocol of systemd."""

_NOT_FOR_MEMBERS: Final = (
    *("ETCD", "RAFTKV_", "GRPC_"),  # they would be settings
    *("COV_CORE_", "COVERAGE_", "PYTHONWARNINGS", "PYTHONDEVMODE", "PYTHONINSPECT"),  # they are about the tests
)


class MemberFailed(Exception):
    """A member did not start, or ended by itself. The text has the last lines of its log."""


class Member:
    """One member of a `Server` or a `Cluster`."""

    def __init__(
        self,
        place: Place,
        name: str,
        initial_cluster: str,
        flags: Sequence[str],
        finds_leader: Callable[[], bool] = lambda: True,
    ) -> None:
        """`finds_leader`: whether enough members run for a leader. If not, a start does not wait for one."""
        self.name: Final = name
        self.directory: Final = place.directory / name
        self.data_dir: Final = self.directory / "data"
        self.log_path: Final = self.directory / "log"
        self.directory.mkdir()
        self._place = place
        self._finds_leader = finds_leader
        self._port: Final = HeldPort()
        self.port: Final = self._port.number
        """Of the clients. It stays the same for the member's whole life, and no other process gets it."""
        self.endpoint: Final = f"{HOST}:{self.port}"
        self.url: Final = f"{place.scheme}://{self.endpoint}"
        self._command: Final = (
            *(sys.executable, "-m", "raftkv", "serve"),
            f"--name={name}",
            f"{DIRECTORY_FLAG}{self.data_dir}",
            f"--listen-client-urls={self.url}",
            f"--advertise-client-urls={self.url}",
            "--socket-reuse-port",  # see HeldPort
            f"--listen-peer-urls={peer_url(name)}",
            f"--initial-advertise-peer-urls={peer_url(name)}",
            f"--initial-cluster={initial_cluster}",
            f"--initial-cluster-token={place.directory.name}",
            *place.flags,
            *flags,
        )
        self._process: subprocess.Popen[bytes] | None = None
        self._notices: socket.socket | None = None
        self._is_paused = False
        self._is_given_up = False
        self._log_start = 0

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.name} at {self.endpoint}, {self.state}>"

    # --- clients

    def client(self, **options: Any) -> Client:
        """A client of this member, with the right certificates and user. `options` are those of `raftkv.client.Client`,
        such as `timeout=1`."""
        from raftkv.client import Client

        return Client(self.endpoint, **self._place.options(options))

    def async_client(self, **options: Any) -> AsyncClient:
        """The same for asyncio."""
        from raftkv.client import AsyncClient

        return AsyncClient(self.endpoint, **self._place.options(options))

    @property
    def client_options(self) -> dict[str, Any]:
        """The names of the certificate files `ca`, `cert` and `key`, and `user` and `password`, as far as they are
        needed. `client` passes them on."""
        return dict(self._place.client_options)

    # --- the process

    @property
    def state(self) -> Literal["running", "paused", "stopped"]:
        if self._process is None or self._process.poll() is not None:
            return "stopped"
        return "paused" if self._is_paused else "running"

    @property
    def pid(self) -> int:
        """Raises MemberFailed if it does not run."""
        return self._running().pid

    def start(self) -> Self:
        """Start it, and wait until it serves clients. Does nothing if it runs. Raises MemberFailed."""
        if self.state == "stopped":
            self.spawn()
            self.wait_serving()
        return self

    def stop(self) -> None:
        """End it as a service manager does, with SIGTERM. The data stays."""
        if self.state != "stopped":
            process = self._running()
            process.terminate()
            process.send_signal(signal.SIGCONT)  # a paused process does not see SIGTERM
            try:
                process.wait(STOP_S)
            except subprocess.TimeoutExpired:
                self.kill()
                raise MemberFailed(f"{self.name} did not stop within {STOP_S:g} s\n{self.log_tail()}") from None

    def kill(self) -> None:
        """End it at once, with SIGKILL, as a crash would. The data stays."""
        if self._process is not None:
            self._process.kill()
            self._process.wait()

    def pause(self) -> None:
        """Freeze it with SIGSTOP, as if its machine hung. Connections stay open, and nothing is answered."""
        process = self._running()
        process.send_signal(signal.SIGSTOP)
        os.waitid(os.P_PID, process.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)  # until the last thread stands still
        self._is_paused = True

    def resume(self) -> None:
        """Let it continue after `pause`."""
        self._running().send_signal(signal.SIGCONT)
        self._is_paused = False

    def restart(self) -> None:
        """Stop it if it runs, then start it with the same data on the same port."""
        self.stop()
        self.start()

    def _running(self) -> subprocess.Popen[bytes]:
        if self._process is None or self._process.poll() is not None:
            raise MemberFailed(f"{self.name} does not run\n{self.log_tail()}")
        return self._process

    # --- the start in two steps, for members that need each other

    def spawn(self) -> None:
        """Start it without waiting."""
        if self._is_given_up:
            raise RuntimeError(f"{self.name} was closed, and its data deleted: make a new one")
        self._is_paused = False
        self._forget_notices()
        self._notices = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        self._notices.bind("")  # the kernel chooses a name that is no file
        self._notices.settimeout(_LOOK_S)
        address = self._notices.getsockname()[1:].decode("ascii")
        environment = {name: value for name, value in os.environ.items() if not name.startswith(_NOT_FOR_MEMBERS)}
        with self.log_path.open("ab") as log:
            self._log_start = log.tell()
            self._process = subprocess.Popen(
                self._command,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=subprocess.STDOUT,
                cwd=self.directory,  # where its socket for other members is
                env=environment | {"NOTIFY_SOCKET": f"@{address}"},
                start_new_session=True,  # Ctrl-C is for the tests, which then end the member
            )

    def wait_serving(self) -> None:
        """Until it serves clients. If there can be no leader: until it says that it waits for one."""
        assert self._notices is not None, "spawn comes first"
        deadline = time.monotonic() + START_S
        while True:
            try:
                notice = self._notices.recv(4096)
            except TimeoutError:
                notice = b""
            if _SERVING in notice or (_READY in notice and not self._finds_leader()):
                self._forget_notices()
                return
            if self.state == "stopped":
                why = f"ended with exit code {self._process and self._process.returncode} before it served"
            elif time.monotonic() > deadline:
                why = f"did not serve within {START_S:g} s"
                self.kill()
            else:
                continue
            raise MemberFailed(f"{self.name} {why}\n{self.log_tail()}")

    def _forget_notices(self) -> None:
        if self._notices is not None:
            self._notices.close()
            self._notices = None

    # --- the log

    @property
    def log(self) -> str:
        """Everything that its processes have written."""
        return self.log_path.read_text(errors="replace") if exists(self.log_path) else ""

    def log_tail(self) -> str:
        """The last lines since its last start, with the command, for error messages."""
        written = self.log_path.read_bytes() if exists(self.log_path) else b""
        lines = written[self._log_start :].decode(errors="replace").splitlines()[-_TAIL_LINES:]
        return "\n".join((f"command: {' '.join(self._command)}", "last lines of its log:", *lines))

    def give_up(self) -> None:
        """End it and release its port: it will not be started again."""
        self._is_given_up = True
        self.kill()
        self._forget_notices()
        self._port.release()


def peer_url(name: str) -> str:
    """A socket file in the member's own directory. So each member may reach the others through files of its own."""
    return f"unix://{name}.sock"
