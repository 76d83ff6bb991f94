"""Starts and stops the clusters of both programs, with the same flags and new data directories on one file system.

Owns processes, ports and directories. A single server is a cluster of one.
"""

from __future__ import annotations

import compileall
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

from bench import procfs
from bench.certificate import Files, make
from bench.revision import version_of_checkout
from raftkv.compiled import IS_COMPILED

HOST: Final = "127.0.0.1"
REPOSITORY: Final = Path(__file__).resolve().parent.parent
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

Flags = Mapping[str, Sequence[str]]
"""Program -> additional flags."""
NO_FLAGS: Final[Flags] = MappingProxyType({})
NO_QUOTA: Final[Flags] = MappingProxyType(dict.fromkeys(("etcd", "raftkv"), ("--quota-backend-bytes=-1",)))
"""For stores larger than 2 GiB, the default quota of both programs."""


class ServerError(Exception):
    """A server cannot start, or has ended. The text has the end of its log."""


class Program(NamedTuple):
    """A server program."""

    name: str
    version: str
    command: tuple[str, ...]
    """The flags that etcd and raftkv share come after it."""
    database: str
    """The database file in the data directory. A snapshot from the leader replaces it."""
    remark: str = ""
    """A remark for the results."""


def raftkv_program() -> Program:
    """This checkout, compiled as pip leaves an installed package: without that each start compiles it anew where
    PYTHONDONTWRITEBYTECODE is set, which takes as long as the rest of the start.
    """
    compileall.compile_dir(REPOSITORY / "raftkv", quiet=1)
    version = version_of_checkout()
    # The members have the path of this process, and so the same modules.
    version += " (compiled)" if IS_COMPILED else " (sources)"
    return Program("raftkv", version, (sys.executable, "-m", "raftkv", "serve"), "member/snap/data.mdb")


class _Address(NamedTuple):
    name: str
    client_port: int
    peer_port: int

    def client_url(self, scheme: str) -> str:
        return f"{scheme}://{HOST}:{self.client_port}"

    @property
    def peer_url(self) -> str:
        return f"http://{HOST}:{self.peer_port}"


class Server:
    """One member. It keeps its directory and ports over restarts."""

    def __init__(self, program: Program, address: _Address, directory: Path, flags: Sequence[str]) -> None:
        """`flags`: flags of all members of the cluster."""
        self.program: Final = program
        self.name: Final = address.name
        self.port: Final = address.client_port
        self.ca_file = ""
        """CA certificate for clients. Empty: no TLS."""
        self._address: Final = address
        self._log_path: Final = directory / f"{address.name}.log"
        self.data_dir: Final = directory / address.name
        self._client_flags = _client_flags(address.client_url("http"))
        self._flags: Final = (
            f"--listen-peer-urls={address.peer_url}",
            f"--initial-advertise-peer-urls={address.peer_url}",
            *flags,
        )
        self._process: subprocess.Popen[bytes] | None = None

    @property
    def _command(self) -> list[str]:
        name, place = f"--name={self.name}", f"--data-dir={self.data_dir}"
        return [*self.program.command, name, place, *self._client_flags, *self._flags]

    @property
    def founding_flags(self) -> list[str]:
        """The flags that describe this member. A restore needs them."""
        return [word for word in self._command if word.startswith(_FOUNDING_FLAGS)]

    @property
    def pid(self) -> int:
        assert self._process is not None
        return self._process.pid

    @property
    def pids(self) -> list[int]:
        """Its own process first, then its workers."""
        return [self.pid, *procfs.children(self.pid)]

    @property
    def running(self) -> bool:
        return self._process is not None and self._process.poll() is None

    @property
    def database_id(self) -> int | None:
        """Changes if the database file is replaced. None if it does not exist yet."""
        try:
            return (self.data_dir / self.program.database).stat().st_ino
        except FileNotFoundError:
            return None

    def secure(self, certificate: Files) -> None:
        """Use TLS for clients from the next start on."""
        self.ca_file = str(certificate.cert)
        files = f"--cert-file={certificate.cert}", f"--key-file={certificate.key}"
        self._client_flags = (*_client_flags(self._address.client_url("https")), *files)

    def start(self) -> None:
        """Does not wait until the server is ready. Raises OSError."""
        assert not self.running
        with self._log_path.open("ab") as log:
            self._process = subprocess.Popen(
                self._command,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=subprocess.STDOUT,
                env=clean_environment(),
                cwd=REPOSITORY,
                # So that Ctrl-C reaches only this program, which then stops the servers in order.
                start_new_session=True,
            )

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
        _wait_ended(self._process, timeout_s)
        self._process = None


class Cluster:
    """All members of one program. Some may be stopped. The cluster has the name of the program."""

    def __init__(self, program: Program, directory: Path, size: int, flags: Sequence[str] = ()) -> None:
        """Creates `directory`. `flags`: additional ones. Raises OSError, and ServerError if there are no free ports."""
        directory.mkdir(parents=True)
        ports = free_ports(2 * size)
        addresses = [_Address(f"n{number + 1}", *ports[2 * number : 2 * number + 2]) for number in range(size)]
        shared = (
            f"--initial-cluster={','.join(f'{address.name}={address.peer_url}' for address in addresses)}",
            "--initial-cluster-state=new",
            f"--initial-cluster-token=bench-{program.name}-{ports[0]}",
            f"--heartbeat-interval={HEARTBEAT_MS}",
            f"--election-timeout={ELECTION_TIMEOUT_MS}",
            "--log-level=warn",
            *flags,
        )
        self.name: Final = program.name
        self._directory: Final = directory
        self.servers: Final = tuple(Server(program, address, directory, shared) for address in addresses)

    @property
    def running(self) -> list[Server]:
        return [server for server in self.servers if server.running]

    @property
    def pids(self) -> list[int]:
        return [pid for server in self.running for pid in server.pids]

    @property
    def ca_file(self) -> str:
        """The same for all members: see Server."""
        return self.servers[0].ca_file

    @contextmanager
    def beside(self, name: str, flags: Sequence[str]) -> Iterator[Cluster]:
        """Another cluster of the same program and size, with additional flags."""
        program = self.servers[0].program._replace(name=name)
        other = Cluster(program, self._directory.with_name(name), len(self.servers), flags)
        try:
            other.start()
            yield other
        finally:
            other.kill()

    def start(self) -> None:
        for server in self.servers:
            server.start()

    def secure(self) -> None:
        """Restarts all members with TLS for clients. Raises OSError."""
        certificate = make(self._directory, HOST)
        for server in self.servers:
            server.stop()
            server.secure(certificate)
            server.start()

    def check_running(self) -> None:
        """Raises ServerError when a member has ended by itself."""
        for server in self.servers:
            server.check_running()

    def kill(self) -> None:
        """Kills all members. Their data is deleted next, so a normal stop would only take longer."""
        for server in self.servers:
            server.kill()


def _client_flags(url: str) -> tuple[str, ...]:
    return f"--listen-client-urls={url}", f"--advertise-client-urls={url}"


class NullProcess:
    """The null server in its own process, during a `with` block."""

    def __enter__(self) -> NullProcess:
        self._process = subprocess.Popen(
            [sys.executable, "-m", "bench", "null-server"],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            cwd=REPOSITORY,
            start_new_session=True,
        )
        assert self._process.stdout is not None
        said = self._process.stdout.readline()
        if not said:
            self._process.wait()
            raise ServerError("the null server did not start")
        self.port = int(said)
        return self

    def __exit__(self, *_failure: object) -> None:
        self._process.terminate()
        _wait_ended(self._process)
        assert self._process.stdout is not None
        self._process.stdout.close()


def _wait_ended(process: subprocess.Popen[bytes], timeout_s: float = STOP_TIMEOUT_S) -> None:
    """Kills the process after the timeout."""
    try:
        process.wait(timeout_s)
    except subprocess.TimeoutExpired:
        process.kill()
        process.wait()


@contextmanager
def running(
    programs: Sequence[Program], directory: Path, size: int, flags: Flags = NO_FLAGS
) -> Iterator[list[Cluster]]:
    """Starts a cluster of each program, and kills them at the end, also after SIGTERM or Ctrl-C."""
    clusters = [Cluster(program, directory / program.name, size, flags.get(program.name, ())) for program in programs]
    with ExitStack() as ending:
        end_on_sigterm(ending)
        for cluster in clusters:
            ending.callback(cluster.kill)  # before the start, which may fail halfway
            cluster.start()
        yield clusters


def end_on_sigterm(ending: ExitStack) -> None:
    """SIGTERM ends the program as Ctrl-C does, as long as `ending` is open."""
    ending.callback(signal.signal, signal.SIGTERM, signal.signal(signal.SIGTERM, _interrupt))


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
