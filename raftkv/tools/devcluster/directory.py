"""The directory of a local cluster: its members, their ports, data and logs.

    cluster.json    the members; written once, when the cluster is created
    m1/             data of a member
    m1.log          its output, across restarts
    m1.pid          its current or last process (see processes.py)
    faults.json     the links that are cut or delayed
    root-password.path  names the file with root's password, if one was set (see password.py)
    proxies/        for the proxy of each member: its process, its output, and the faults that it has applied

This module defines the layout and the members' command lines. It never connects to a member.
"""

from __future__ import annotations

import fcntl
import json
import os
import secrets
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from raftkv.errors import StartError
from raftkv.system.launcher.command import SERVE, MemberConfig, initial_cluster
from raftkv.system.launcher.ports import HOST, is_in_use
from raftkv.system.paths import contents, exists
from raftkv.tools.devcluster.faults import Faults
from raftkv.tools.devcluster.processes import DetachedProcess

DEFAULT_SIZE: Final = 3
DEFAULT_BASE_PORT: Final = 2379
"""The default client port, so that clients reach m1 without --endpoints."""
BEHIND_PROXY: Final = "127.0.0.2"
"""Where a member listens on its peer port, while its proxy has the advertised address."""
_FORMAT: Final = 1
_DESCRIPTION_NAME: Final = "cluster.json"


@dataclass(frozen=True)
class LocalMember:
    directory: Path
    """The directory of the cluster."""
    name: str
    client_port: int
    peer_port: int
    process: DetachedProcess = field(init=False, compare=False)
    proxy: DetachedProcess = field(init=False, compare=False)

    def __post_init__(self) -> None:
        object.__setattr__(self, "process", DetachedProcess(self.directory / f"{self.name}.pid"))
        object.__setattr__(self, "proxy", DetachedProcess(self.proxy_log.with_suffix(".pid")))

    @property
    def endpoint(self) -> str:
        return f"{HOST}:{self.client_port}"

    @property
    def client_url(self) -> str:
        return f"http://{self.endpoint}"

    @property
    def peer_url(self) -> str:
        return f"http://{HOST}:{self.peer_port}"

    @property
    def data_dir(self) -> Path:
        return self.directory / self.name

    @property
    def log(self) -> Path:
        return self.directory / f"{self.name}.log"

    @property
    def proxy_log(self) -> Path:
        return self.directory / "proxies" / f"{self.name}.log"

    @property
    def faults_file(self) -> Path:
        return self.proxy_log.with_suffix(".json")

    @property
    def url_behind_proxy(self) -> str:
        return f"http://{BEHIND_PROXY}:{self.peer_port}"

    @property
    def is_behind_proxy(self) -> bool:
        """False if it is not running."""
        return f"--listen-peer-urls={self.url_behind_proxy}" in self.process.command


@dataclass(frozen=True)
class LocalCluster:
    directory: Path
    token: str
    """Random, so that successive clusters on the same ports get different cluster ids."""
    members: tuple[LocalMember, ...]

    @classmethod
    def plan(cls, directory: Path, size: int, base_port: int) -> LocalCluster:
        """A new cluster, not written to disk yet. Raises StartError if the port or the directory cannot be used."""
        if not 0 < base_port <= 65536 - 2 * size:
            raise StartError(
                f"--base-port {base_port} is out of range for {2 * size} ports",
                f"Each member uses two ports. Choose a base port from 1 to {65536 - 2 * size}",
            )
        if exists(directory) and contents(directory):
            raise StartError(f"{directory} is not empty and holds no cluster", "Choose another directory with --dir")
        ports = range(base_port, base_port + 2 * size, 2)
        members = (LocalMember(directory, f"m{i}", port, port + 1) for i, port in enumerate(ports, 1))
        return cls(directory, f"raftkv-cluster-{secrets.token_hex(8)}", tuple(members))

    @classmethod
    def load(cls, directory: Path) -> LocalCluster | None:
        """The cluster in that directory, or None. Raises StartError if cluster.json cannot be read."""
        path = directory / _DESCRIPTION_NAME
        try:
            found = json.loads(path.read_bytes())
            if found["format"] != _FORMAT:
                raise ValueError(f"unknown format {found['format']}")
            members = tuple(
                LocalMember(directory, each["name"], int(each["client_port"]), int(each["peer_port"]))
                for each in found["members"]
            )
            return cls(directory, str(found["token"]), members)
        except FileNotFoundError:
            return None
        except (ValueError, KeyError, TypeError) as error:
            raise StartError(
                f"{path} does not describe a cluster ({error})", "Choose another directory with --dir"
            ) from error

    def save(self) -> None:
        members = [
            {"name": each.name, "client_port": each.client_port, "peer_port": each.peer_port} for each in self.members
        ]
        description = {"format": _FORMAT, "token": self.token, "members": members}
        (self.directory / _DESCRIPTION_NAME).write_text(json.dumps(description, indent=2) + "\n")

    @property
    def quorum(self) -> int:
        return len(self.members) // 2 + 1

    @property
    def endpoints(self) -> str:
        return ",".join(each.endpoint for each in self.members)

    @property
    def faults_file(self) -> Path:
        return self.directory / "faults.json"

    def member(self, name: str) -> LocalMember | None:
        """Looks a member up by number or name: "2" or "m2"."""
        return next((each for each in self.members if name in (each.name, each.name[1:])), None)

    def command(self, member: LocalMember, direct: bool = False) -> list[str]:
        """The command line that starts this member."""
        peers = initial_cluster({each.name: each.peer_url for each in self.members})
        data_dir = member.data_dir.absolute()
        config = MemberConfig(member.name, data_dir, member.client_url, member.peer_url, peers, token=self.token)
        flags = config._replace(listen_peer_urls="" if direct else member.url_behind_proxy).flags()
        return [*SERVE, *flags, "--initial-auto-compaction-on-quota=true"]


def read_faults(path: Path) -> Faults:
    """A file that is missing or malformed has none."""
    try:
        found = json.loads(path.read_bytes())
        return Faults({(a, b) for a, b in found["cut"]}, {(a, b): int(ms) for (a, b), ms in found["delays_ms"]})
    except (FileNotFoundError, ValueError, KeyError, TypeError):
        return Faults(set(), {})


def write_faults(path: Path, faults: Faults) -> None:
    new = path.with_suffix(".new")
    new.write_text(json.dumps({"cut": sorted(faults.cut), "delays_ms": sorted(faults.delays_ms.items())}) + "\n")
    new.rename(path)


@contextmanager
def locked(directory: Path) -> Iterator[None]:
    """Creates the directory if it is missing, and locks it.

    Only one command at a time may create the cluster, or start and stop its members. Otherwise two commands could start
    the same member, and the pid file would record only one of the processes.
    """
    try:
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    except OSError as failure:
        raise StartError(
            f"cannot create {directory}: {failure.strerror}", "Choose another directory with --dir"
        ) from failure
    fd = os.open(directory, os.O_RDONLY | os.O_CLOEXEC)
    try:
        fcntl.flock(fd, fcntl.LOCK_EX)
        yield
    finally:
        os.close(fd)


def reject_taken_ports(members: Iterable[LocalMember], instead: str) -> None:
    """Checks all ports before anything is started. `instead` is a command that uses other ports. Raises StartError."""
    taken = []
    for port in [port for member in members for port in (member.client_port, member.peer_port)]:
        try:
            if is_in_use(port):
                taken.append(str(port))
        except OSError as error:
            raise StartError(
                f"cannot listen on {HOST}:{port}: {error.strerror}", f"Choose other ports: {instead}"
            ) from error
    if taken:
        ports = f"port {taken[0]} is" if len(taken) == 1 else f"ports {', '.join(taken)} are"
        raise StartError(
            f"{ports} in use by another program",
            f"Stop it (`make run`, `raftkv serve`, etcd or another cluster?), or choose other ports: {instead}",
        )
