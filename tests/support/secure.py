"""Servers and clusters that use TLS, with certificates from one CA.

They register their credentials in `endpoints`, so the clients of the other support modules can connect.
"""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import Final

import grpc

from tests.support.certificates import Authority, Pair
from tests.support.cluster import Cluster, Member
from tests.support.endpoints import secure
from tests.support.processes import Program, Server

ADMIN: Final = "admin"
"""The common name in the certificate of these clients."""


def credentials(authority: Authority, pair: Pair | None = None, *others: Authority) -> grpc.ChannelCredentials:
    """Credentials for a client that presents `pair` and trusts these CAs."""
    files = (None, None) if pair is None else (pair.key.read_bytes(), pair.cert.read_bytes())
    roots = b"".join(each.ca.read_bytes() for each in (authority, *others))
    return grpc.ssl_channel_credentials(roots, *files)


def reach(endpoint: str, authority: Authority, admin: Pair, *others: Authority) -> None:
    """Make the support clients use TLS with this certificate for this endpoint."""
    secure(endpoint, credentials(authority, admin, *others), ca=authority.ca, cert=admin.cert, key=admin.key)


def client_flags(authority: Authority, pair: Pair) -> list[str]:
    """Flags that enable mutual TLS on the client port."""
    return [
        f"--cert-file={pair.cert}",
        f"--key-file={pair.key}",
        f"--trusted-ca-file={authority.ca}",
        "--client-cert-auth",
    ]


def peer_flags(authority: Authority, pair: Pair) -> list[str]:
    return [
        f"--peer-cert-file={pair.cert}",
        f"--peer-key-file={pair.key}",
        f"--peer-trusted-ca-file={authority.ca}",
        "--peer-client-cert-auth",
    ]


def ctl_flags(authority: Authority, pair: Pair | None = None) -> list[str]:
    """TLS flags for etcdctl."""
    own = [] if pair is None else [f"--cert={pair.cert}", f"--key={pair.key}"]
    return [f"--cacert={authority.ca}", *own]


class SecureServer(Server):
    """A single member with TLS on its client port. `admin` is the certificate of the support clients."""

    def __init__(self, program: Program, directory: Path, flags: Sequence[str] = (), admin: str = ADMIN) -> None:
        self.authority = Authority(directory / "pki")
        self.pair = self.authority.server()
        self.admin = self.authority.client(admin)
        super().__init__(program, directory, [*client_flags(self.authority, self.pair), *flags])
        self.client_url = f"https://{self.endpoint}"
        self.become(self.admin)

    def become(self, admin: Pair) -> None:
        """Make the support clients present this certificate instead."""
        self.admin = admin
        reach(self.endpoint, self.authority, admin)

    def start_with(self, *flags: str) -> None:
        """Add flags, then start."""
        self._extra_flags += flags
        self.start()


class SecureMember(Member):
    """A member with TLS on its client and peer ports."""

    def __init__(
        self, cluster: SecureCluster, directory: Path, name: str, flags: Sequence[str], data_dir: Path | None
    ) -> None:
        self.authority = cluster.authority
        self.client_pair = self.authority.server(f"{name}-client")
        self.peer_pair = self.authority.issue(f"{name}-peer", name)
        tls = [*client_flags(self.authority, self.client_pair), *peer_flags(self.authority, self.peer_pair)]
        super().__init__(cluster.program, directory, name, [*tls, *flags], data_dir)
        self.client_url = f"https://{self.endpoint}"
        self.peer_url = f"https://127.0.0.1:{self.peer_port}"
        self.initial_cluster = f"{name}={self.peer_url}"
        reach(self.endpoint, self.authority, cluster.admin)


class SecureCluster(Cluster):
    """A cluster whose members share one CA."""

    def __init__(self, program: Program, directory: Path, size: int = 3, flags: Sequence[str] = ()) -> None:
        self.authority = Authority(directory / "pki")
        self.admin = self.authority.client(ADMIN)
        super().__init__(program, directory, size, flags)

    def new_member(self, name: str, data_dir: Path | None = None) -> Member:
        return SecureMember(self, self.directory / name, name, self.flags, data_dir)
