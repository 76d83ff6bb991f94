"""How clients reach the members of a run: the users that they log in as, and TLS."""

from __future__ import annotations

import itertools
from collections.abc import Iterable
from pathlib import Path
from typing import Final, NamedTuple

from chaos.harness.admin import ROOT, Admin
from chaos.harness.cluster import Cluster
from chaos.harness.config import ClusterConfig
from chaos.workloads.base import Connect
from raftkv.client import AsyncClient

CLIENT: Final = "client"
"""May read and write every key."""
VISITOR: Final = "permission"
"""The user whose permissions the workload of this name grants and revokes."""
_SETUP_TIMEOUT_S: Final = 30.0


class Access(NamedTuple):
    """Without `ca` the client uses plaintext, and without `user` it does not authenticate."""

    ca: Path | None = None
    user: str | None = None
    password: str | None = None
    """Default: the one that a run gives its own users."""
    cert: Path | None = None
    key: Path | None = None
    """For members that require a client certificate. They have no plaintext beside TLS."""

    def client(self, endpoints: str | Iterable[str], timeout_s: float, *, require_leader: bool = True) -> AsyncClient:
        """The caller must close it."""
        return AsyncClient(
            endpoints,
            user=self.user,
            password=self.user and (self.password or password_of(self.user)),
            ca=str(self.ca) if self.ca else None,
            cert=str(self.cert) if self.cert else None,
            key=str(self.key) if self.key else None,
            timeout=timeout_s,
            require_leader=require_leader,
        )


PLAIN: Final = Access()


def password_of(user: str) -> str:
    return f"{user}'s password"


def access_of(config: ClusterConfig, user: str) -> Access:
    return PLAIN if config.authority is None else Access(config.authority.ca, user)


def without_tls(config: ClusterConfig, access: Access) -> Access:
    """If the members allow that."""
    return access._replace(ca=None) if config.program.has_plaintext_beside_tls and not access.cert else access


def connector(cluster: Cluster, config: ClusterConfig, access: Access) -> Connect:
    """A factory for clients with this access, each connected to one member. Half of them use TLS, if it is enabled.
    Independently, half of them keep their requests and watches on a member that has no leader."""
    endpoints = {slot.name: slot.endpoint for slot in cluster.slots}
    opened = itertools.count()

    def connect(member: str, timeout_s: float) -> AsyncClient:
        number = next(opened)
        own = without_tls(config, access) if number % 2 else access
        return own.client(endpoints[member], timeout_s, require_leader=number % 4 < 2)

    return connect


async def make_users(admin: Admin) -> None:
    """Raises GaveUpError."""
    for user, prefix in ((ROOT, None), (CLIENT, ""), (VISITOR, "nothing/")):
        await admin.add_user(user, password_of(user), prefix, _SETUP_TIMEOUT_S)
    await admin.enable_auth(_SETUP_TIMEOUT_S)
