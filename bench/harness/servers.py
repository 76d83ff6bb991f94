"""Runs clusters of etcd and of raftkv with identical flags, and with new data directories on the same file system."""

from __future__ import annotations

import signal
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from datetime import timedelta
from pathlib import Path
from types import FrameType, MappingProxyType
from typing import Final, NamedTuple, NoReturn

from bench.harness import slow
from bench.harness.errors import ServerError
from bench.harness.ports import free_port
from bench.revision import version_of_checkout
from raftkv.system.certificates import create_ca
from raftkv.system.compiled import IS_COMPILED
from raftkv.system.launcher import command
from raftkv.system.launcher.command import SERVE, MemberConfig, initial_cluster
from raftkv.system.launcher.ports import HOST
from raftkv.system.launcher.process import STOP_TIMEOUT_S, Process

REPOSITORY: Final = Path(__file__).resolve().parents[2]
HEARTBEAT_MS: Final = 100
ELECTION_TIMEOUT_MS: Final = 1000
"""The defaults of both programs. They are set explicitly, because failover times depend on them."""
NO_QUOTA: Final = ("--quota-backend-bytes=-1",)
"""For stores larger than 2 GiB, the default quota of both programs."""


class Program(NamedTuple):
    """A server program."""

    name: str
    version: str
    command: tuple[str, ...]
    """The flags that etcd and raftkv share are appended to it."""
    remark: str = ""
    """Shown with the results."""
    environment: Mapping[str, str] = MappingProxyType({})
    is_etcd: bool = False


def raftkv_program() -> Program:
    """The raftkv that this process has imported."""
    return Program("raftkv", version_of_checkout() + (" (compiled)" if IS_COMPILED else " (sources)"), SERVE)


class Certificate(NamedTuple):
    cert: Path
    """Self-signed, so it is also the CA file."""
    key: Path


def create_certificate(directory: Path) -> Certificate:
    """An ECDSA P-256 certificate for the loopback address. Raises OSError."""
    files = Certificate(directory / "server.pem", directory / "server.key")
    create_ca("raftkv-bench", timedelta(days=1), hosts=[HOST]).save(*files)
    return files


class Server:
    """One member. It keeps its directory and ports across restarts."""

    def __init__(self, program: Program, config: MemberConfig, port: int, flags: Sequence[str]) -> None:
        self.program: Final = program
        self.config: Final = config
        self.name: Final = config.name
        self.port: Final = port
        self.url: Final = config.client_url
        self.data_dir: Final = config.data_dir
        self.command: Final = (*program.command, *config.flags(), *flags)
        self.pid = 0
        """0 before the start, and after a deliberate stop or kill."""
        log_path = config.data_dir.with_suffix(".log")
        self._process: Final = Process(f"{program.name} {self.name}", log_path, cwd=REPOSITORY, error=ServerError)

    @property
    def running(self) -> bool:
        return self._process.is_running

    def start(self) -> None:
        """Does not wait until the server is ready. Raises OSError."""
        self._process.spawn(self.command, {**clean_environment(), **self.program.environment})
        self.pid = self._process.pid

    def check_running(self) -> None:
        """Raises ServerError if it has exited unexpectedly."""
        if self.pid:
            self._process.check_running()

    def stop(self, timeout_s: float = STOP_TIMEOUT_S) -> None:
        """Sends SIGTERM, and SIGKILL after the timeout."""
        self._process.stop(timeout_s)
        self.pid = 0

    def kill(self) -> None:
        """Also call this after another process has killed the server, so that it can be started again."""
        self._process.kill()
        self.pid = 0


class Cluster:
    """All members of one program, some of which may be stopped. The cluster has the program's name."""

    def __init__(
        self,
        program: Program,
        directory: Path,
        size: int,
        flags: Sequence[str],
        tls: bool,
        slowness: slow.Slowness | None = None,
    ) -> None:
        """Creates `directory`. `flags` are added to the common ones. Raises OSError."""
        directory.mkdir(parents=True)
        self.name: Final = program.name
        self.directory: Final = directory
        self.certificate: Final = create_certificate(directory) if tls else None
        """Shared by servers, peers and clients. None: no TLS."""
        self.disks: Final[list[slow.Disk]] = []
        self.slowness_pids: Final[list[int]] = []
        self._slowness: Final = slowness
        base_url = f"{'https' if tls else 'http'}://{HOST}"
        client_ports = {f"n{number}": free_port() for number in range(1, size + 1)}
        peer_ports = {name: free_port() for name in client_ports}
        is_delayed = slowness is not None and slowness.round_trip_ms > 0
        self._links: Final = {port: free_port() for port in peer_ports.values() if is_delayed}
        """The port that peers dial -> the port behind the proxy."""
        peer_urls = {name: f"{base_url}:{port}" for name, port in peer_ports.items()}
        peers, token = initial_cluster(peer_urls), f"bench-{program.name}-{client_ports['n1']}"
        shared = (
            f"--heartbeat-interval={HEARTBEAT_MS}",
            f"--election-timeout={ELECTION_TIMEOUT_MS}",
            "--log-level=error",  # under load, etcd logs a warning for each slow request
            *(_tls_flags(self.certificate) if self.certificate else ()),
            *flags,
        )

        def server(name: str, port: int) -> Server:
            data_dir = directory / f"{name}-disk" / name if slowness else directory / name
            config = MemberConfig(name, data_dir, f"{base_url}:{port}", peer_urls[name], peers, "new", token)
            if is_delayed:
                config = config._replace(listen_peer_urls=f"{base_url}:{self._links[peer_ports[name]]}")
            return Server(program, config, port, shared)

        self.servers: Final = tuple(server(name, port) for name, port in client_ports.items())

    @property
    def running(self) -> list[Server]:
        return [server for server in self.servers if server.running]

    @property
    def pids(self) -> list[int]:
        return [pid for server in self.servers if (pid := server.pid)]

    def start(self, cleanup: ExitStack) -> None:
        """`cleanup` kills the members, and then removes their slow disks and links. Raises ServerError, OSError."""
        if self._slowness:
            for server in self.servers:
                self.disks.append(cleanup.enter_context(slow.disk(self._slowness, server.data_dir.parent)))
            self.slowness_pids.extend(disk.pid for disk in self.disks)
            if self._links:
                proxy = slow.links(self._slowness, self.directory, self._links)
                self.slowness_pids.append(cleanup.enter_context(proxy))
        cleanup.callback(self.kill)  # before the start, which may fail halfway
        for server in self.servers:
            server.start()

    def check_running(self) -> None:
        """Raises ServerError if a member has exited unexpectedly."""
        for server in self.servers:
            server.check_running()

    def kill(self) -> None:
        """Kills all members. Their data is deleted next, so a graceful stop would only take longer."""
        for server in self.servers:
            server.kill()


def _tls_flags(certificate: Certificate) -> Iterator[str]:
    """Mutual TLS for clients and peers, as kubeadm sets it up."""
    for side in ("--", "--peer-"):
        yield f"{side}cert-file={certificate.cert}"
        yield f"{side}key-file={certificate.key}"
        yield f"{side}trusted-ca-file={certificate.cert}"
        yield f"{side}client-cert-auth=true"


@contextmanager
def running(
    program: Program,
    directory: Path,
    size: int,
    flags: Sequence[str] = (),
    *,
    tls: bool = False,
    slowness: slow.Slowness | None = None,
) -> Iterator[Cluster]:
    """Starts a cluster, and kills it on leaving the block, even after SIGTERM or Ctrl-C."""
    cluster = Cluster(program, directory, size, flags, tls, slowness)
    with ExitStack() as cleanup:
        cleanup.callback(signal.signal, signal.SIGTERM, signal.signal(signal.SIGTERM, _interrupt))
        cluster.start(cleanup)
        yield cluster


def _interrupt(_number: int, _frame: FrameType | None) -> NoReturn:
    raise KeyboardInterrupt


def clean_environment() -> dict[str, str]:
    """The environment without variables that would reconfigure a server or the Go runtime."""
    return command.clean_environment(("ETCD", "RAFTKV_", "GO"))
