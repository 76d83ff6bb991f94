"""Starts and stops clusters of etcd and of raftkv, with the same flags and new data directories on one file system.

Owns processes, ports and directories. A single server is a cluster of one.
"""

from __future__ import annotations

import os
import random
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from types import FrameType, MappingProxyType
from typing import Final, NamedTuple, NoReturn

from bench.harness.certificate import Files, make
from bench.harness.errors import ServerError
from bench.revision import version_of_checkout
from raftkv.system.compiled import IS_COMPILED

HOST: Final = "127.0.0.1"
REPOSITORY: Final = Path(__file__).resolve().parents[2]
HEARTBEAT_MS: Final = 100
ELECTION_TIMEOUT_MS: Final = 1000
"""The defaults of both programs. They are set explicitly, because failover times depend on them."""
STOP_TIMEOUT_S: Final = 10.0
ERROR_LOG_BYTES: Final = 2000
# Below the kernel's range for outgoing connections, so that no client uses one of them.
_PORTS: Final = range(12_000, 32_000)
_PORT_TRIES: Final = 100

_FOUNDING_FLAGS: Final = (
    *("--name=", "--data-dir=", "--initial-cluster=", "--initial-cluster-token="),
    "--initial-advertise-peer-urls=",
)

NO_QUOTA: Final = ("--quota-backend-bytes=-1",)
"""For stores larger than 2 GiB, the default quota of both programs."""


class Program(NamedTuple):
    """A server program."""

    name: str
    version: str
    command: tuple[str, ...]
    """The flags that etcd and raftkv share come after it."""
    remark: str = ""
    """A remark for the results."""
    environment: Mapping[str, str] = MappingProxyType({})
    is_etcd: bool = False


def raftkv_program() -> Program:
    """The raftkv that this process has imported."""
    version = version_of_checkout() + (" (compiled)" if IS_COMPILED else " (sources)")
    return Program("raftkv", version, (sys.executable, "-m", "raftkv", "serve"))


class _Address(NamedTuple):
    name: str
    scheme: str
    client_port: int
    peer_port: int

    @property
    def peer_url(self) -> str:
        return f"{self.scheme}://{HOST}:{self.peer_port}"


class Server:
    """One member. It keeps its directory and ports over restarts."""

    def __init__(self, program: Program, address: _Address, directory: Path, flags: Sequence[str]) -> None:
        """`flags`: flags of all members of the cluster."""
        self.program: Final = program
        self.name: Final = address.name
        self.port: Final = address.client_port
        self.url: Final = f"{address.scheme}://{HOST}:{self.port}"
        self.data_dir: Final = directory / address.name
        self._log_path: Final = directory / f"{address.name}.log"
        self._command: Final = (
            *program.command,
            *(f"--name={self.name}", f"--data-dir={self.data_dir}"),
            *(f"--listen-client-urls={self.url}", f"--advertise-client-urls={self.url}"),
            *(f"--listen-peer-urls={address.peer_url}", f"--initial-advertise-peer-urls={address.peer_url}"),
            *flags,
        )
        self.pid = 0
        """0 before the start, and after a stop or a kill."""
        self._process: subprocess.Popen[bytes] | None = None

    @property
    def founding_flags(self) -> list[str]:
        """The flags that describe this member. A restore needs them."""
        return [word for word in self._command if word.startswith(_FOUNDING_FLAGS)]

    @property
    def running(self) -> bool:
        return self._process is not None and self._process.poll() is None

    def start(self) -> None:
        """Does not wait until the server is ready. Raises OSError."""
        assert not self.running
        with self._log_path.open("ab") as log:
            self._process = subprocess.Popen(
                self._command,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=subprocess.STDOUT,
                env={**clean_environment(), **self.program.environment},
                cwd=REPOSITORY,
                # So that Ctrl-C reaches only this program, which then stops the servers in order.
                start_new_session=True,
            )
        self.pid = self._process.pid

    def check_running(self) -> None:
        """Raises ServerError when it has ended by itself."""
        code = self._process.poll() if self._process is not None else None
        if code is not None:
            tail = self._log_path.read_bytes()[-ERROR_LOG_BYTES:].decode("utf-8", "replace")
            raise ServerError(f"{self.program.name} {self.name} ended with exit code {code}\n{tail}")

    def stop(self, timeout_s: float = STOP_TIMEOUT_S) -> None:
        """Stops the server, and kills it after the timeout. Does nothing if it is not running."""
        if self._process is not None:
            self._process.terminate()
            self.wait_ended(timeout_s)

    def kill(self) -> None:
        """Does nothing if the server is not running."""
        if self._process is not None:
            self._process.kill()
            self.wait_ended()

    def wait_ended(self, timeout_s: float = STOP_TIMEOUT_S) -> None:
        """Waits for the end after a stop or a kill, so that the server can be started again."""
        assert self._process is not None
        try:
            self._process.wait(timeout_s)
        except subprocess.TimeoutExpired:
            self._process.kill()
            self._process.wait()
        self.pid, self._process = 0, None


class Cluster:
    """All members of one program. Some may be stopped. The cluster has the name of the program."""

    def __init__(self, program: Program, directory: Path, size: int, flags: Sequence[str], tls: bool) -> None:
        """Creates `directory`. `flags`: additional ones. Raises OSError, and ServerError if there are no free ports."""
        directory.mkdir(parents=True)
        self.certificate: Final = make(directory, HOST) if tls else None
        """Of servers, peers, clients and their CA. None: no TLS."""
        scheme = "https" if tls else "http"
        ports = free_ports(2 * size)
        addresses = [_Address(f"n{index + 1}", scheme, *ports[2 * index : 2 * index + 2]) for index in range(size)]
        shared = (
            f"--initial-cluster={','.join(f'{address.name}={address.peer_url}' for address in addresses)}",
            "--initial-cluster-state=new",
            f"--initial-cluster-token=bench-{program.name}-{ports[0]}",
            f"--heartbeat-interval={HEARTBEAT_MS}",
            f"--election-timeout={ELECTION_TIMEOUT_MS}",
            "--log-level=error",  # under load, etcd logs a warning for each slow request
            *(_tls_flags(self.certificate) if self.certificate else ()),
            *flags,
        )
        self.name: Final = program.name
        self.servers: Final = tuple(Server(program, address, directory, shared) for address in addresses)

    @property
    def running(self) -> list[Server]:
        return [server for server in self.servers if server.running]

    @property
    def pids(self) -> list[int]:
        return [pid for server in self.servers if (pid := server.pid)]

    def start(self) -> None:
        for server in self.servers:
            server.start()

    def check_running(self) -> None:
        """Raises ServerError when a member has ended by itself."""
        for server in self.servers:
            server.check_running()

    def kill(self) -> None:
        """Kills all members. Their data is deleted next, so a normal stop would only take longer."""
        for server in self.servers:
            server.kill()


def _tls_flags(certificate: Files) -> Iterator[str]:
    """Mutual TLS for clients and peers, as kubeadm sets it up."""
    for side in ("--", "--peer-"):
        yield f"{side}cert-file={certificate.cert}"
        yield f"{side}key-file={certificate.key}"
        yield f"{side}trusted-ca-file={certificate.cert}"
        yield f"{side}client-cert-auth=true"


@contextmanager
def running(
    program: Program, directory: Path, size: int, flags: Sequence[str] = (), *, tls: bool = False
) -> Iterator[Cluster]:
    """Starts a cluster, and kills it at the end, also after SIGTERM or Ctrl-C."""
    cluster = Cluster(program, directory, size, flags, tls)
    with ExitStack() as ending:
        ending.callback(signal.signal, signal.SIGTERM, signal.signal(signal.SIGTERM, _interrupt))
        ending.callback(cluster.kill)  # before the start, which may fail halfway
        cluster.start()
        yield cluster


def _interrupt(_number: int, _frame: FrameType | None) -> NoReturn:
    raise KeyboardInterrupt


def clean_environment() -> dict[str, str]:
    """The environment without variables that would change the settings of a server."""
    return {name: value for name, value in os.environ.items() if not name.startswith(("ETCD", "RAFTKV_", "GO"))}


def free_ports(count: int) -> list[int]:
    """Different ports that are free now."""
    picker = random.SystemRandom()
    found: list[int] = []
    for _ in range(_PORT_TRIES * count):
        port = picker.choice(_PORTS)
        with socket.socket(socket.AF_INET, socket.SOCK_STREAM) as probe:
            try:
                probe.bind((HOST, port))
            except OSError:
                continue
        if port not in found:
            found.append(port)
        if len(found) == count:
            return found
    raise ServerError("no free port found")
