"""The command lines of the members: addresses, TLS, tokens, and settings that make rare things happen often."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from chaos.harness.certificates import Authority
from chaos.harness.member import Member
from chaos.harness.names import host_of, hosts_text, in_view, own_address
from chaos.harness.programs import Program

QUOTA_BYTES: Final = 16 << 20
TOKEN_TTL_S: Final = 5
"""Signed tokens end after this time, and others after this time without use."""


@dataclass(frozen=True, slots=True)
class Launch:
    """What all members of a run have in common."""

    program: Program
    namespace: Sequence[str]
    """Prefix of a command that gives it its own /etc/hosts; see `names`."""
    token: str
    places: int
    authority: Authority | None = None
    """None: plain text, and no users."""
    token_keys: tuple[Path, Path] | None = None
    """Public and private key of signed tokens; None: simple ones."""

    def peer_url(self, member: Member) -> str:
        return f"{'https' if self.authority else 'http'}://{host_of(member.number)}:{member.peer_port}"

    def command(self, member: Member, members: Sequence[Member], *, new: bool) -> list[str]:
        """`members`: all of the cluster, with this one. `new`: they form it now."""
        hosts = member.directory.with_suffix(".hosts")
        hosts.write_text(hosts_text(member.number, self.places))
        scheme = "https" if self.authority else "http"
        client_urls = [f"{each}://{member.endpoint}" for each in dict.fromkeys(("http", scheme))]
        flags = [
            f"--name={member.name}",
            f"--data-dir={member.directory}",
            f"--listen-client-urls={','.join(client_urls)}",
            f"--advertise-client-urls={client_urls[-1]}",
            f"--listen-peer-urls={scheme}://{own_address(member.number)}:{member.peer_port}",
            f"--initial-advertise-peer-urls={self.peer_url(member)}",
            f"--initial-cluster={','.join(f'{each.name}={self.peer_url(each)}' for each in members)}",
            f"--initial-cluster-token={self.token}",
            f"--initial-cluster-state={'new' if new else 'existing'}",
            f"--quota-backend-bytes={QUOTA_BYTES}",
            # Members come and go while others are down. The check would refuse nearly all of that.
            "--strict-reconfig-check=false",
            *self.program.settings,
            *self._security(member),
        ]
        return in_view(self.namespace, hosts, [*self.program.command, *flags])

    def _security(self, member: Member) -> list[str]:
        if self.authority is None:
            return []
        certificate, key = self.authority.issue(member.number)
        tokens = ["--auth-token=simple", f"--auth-token-ttl={TOKEN_TTL_S}"]
        if self.token_keys is not None:
            public, private = self.token_keys
            signed = f"jwt,sign-method=ES256,pub-key={public},priv-key={private},ttl={TOKEN_TTL_S}s"
            tokens = [f"--auth-token={signed}"]
        return [
            f"--cert-file={certificate}",
            f"--key-file={key}",
            f"--peer-cert-file={certificate}",
            f"--peer-key-file={key}",
            f"--peer-trusted-ca-file={self.authority.ca}",
            "--peer-client-cert-auth",
            "--bcrypt-cost=4",
            *tokens,
        ]
