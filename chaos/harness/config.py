"""The members' command lines: addresses, TLS, tokens, and settings that make rare events frequent."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from datetime import timedelta
from pathlib import Path
from typing import Final

from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from chaos.harness.hosts import LOOPBACK, host_of, hosts_text, own_address, with_hosts_file
from chaos.harness.member import Member
from chaos.harness.programs import Program
from raftkv.system import certificates
from raftkv.system.launcher.command import MemberConfig, initial_cluster

QUOTA_BYTES: Final = 16 << 20
TOKEN_TTL_S: Final = 5
"""Signed tokens expire after this time, simple tokens after this time without use."""
_CERTIFICATE_LIFETIME: Final = timedelta(days=14)
"""Longer than the longest run."""


class Authority:
    """The CA of a run. `ca` is the path of its certificate."""

    def __init__(self, directory: Path) -> None:
        directory.mkdir()
        self._directory = directory
        self._pair = certificates.create_ca("chaos", _CERTIFICATE_LIFETIME)
        self.ca: Final = directory / "ca.pem"
        certificates.write_private(self.ca, self._pair.cert_pem)

    def issue(self, number: int) -> tuple[Path, Path]:
        """Creates or replaces a member's certificate and key, which it uses for both clients and peers."""
        cert, key = self._directory / f"m{number}.pem", self._directory / f"m{number}.key"
        # Peers see the member's connections come from Toxiproxy, which is at the loopback address.
        hosts = (host_of(number), own_address(number), LOOPBACK)
        certificates.issue(self._pair, host_of(number), hosts, _CERTIFICATE_LIFETIME).save(cert, key)
        return cert, key

    def token_keys(self) -> tuple[Path, Path]:
        """Creates the public and the private key for signed tokens."""
        key = certificates.generate_key()
        public, private = self._directory / "tokens.pub", self._directory / "tokens.key"
        public.write_bytes(key.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo))
        certificates.write_private(private, certificates.key_pem(key))
        return public, private


@dataclass(frozen=True, slots=True)
class ClusterConfig:
    """The configuration that all members of a run share."""

    program: Program
    namespace: Sequence[str]
    """The command prefix that gives a member its own /etc/hosts; see `hosts`."""
    token: str
    slots: int
    authority: Authority | None = None
    """None: no TLS and no authentication."""
    token_keys: tuple[Path, Path] | None = None
    """The public and the private key of signed tokens. None: simple tokens."""
    own_flags: Callable[[Member], Sequence[str]] | None = None
    """More flags, which differ between members."""

    @property
    def _scheme(self) -> str:
        return "https" if self.authority else "http"

    def peer_url(self, member: Member) -> str:
        return f"{self._scheme}://{host_of(member.number)}:{member.peer_port}"

    def identity(self, member: Member, members: Sequence[Member], *, new: bool) -> MemberConfig:
        """`members` includes this one. `new`: they bootstrap the cluster, as opposed to joining it."""
        schemes = ("http", self._scheme) if self.program.has_plaintext_beside_tls else (self._scheme,)
        client_urls = [f"{scheme}://{member.endpoint}" for scheme in dict.fromkeys(schemes)]
        return MemberConfig(
            name=member.name,
            data_dir=member.directory,
            client_url=client_urls[-1],
            peer_url=self.peer_url(member),
            peers=initial_cluster({each.name: self.peer_url(each) for each in members}),
            state="new" if new else "existing",
            token=self.token,
            listen_client_urls=",".join(client_urls),
            listen_peer_urls=f"{self._scheme}://{own_address(member.number)}:{member.peer_port}",
        )

    def command(self, member: Member, members: Sequence[Member], *, new: bool) -> list[str]:
        """The arguments are those of `identity`."""
        hosts = member.directory.with_suffix(".hosts")
        hosts.write_text(hosts_text(member.number, self.slots))
        flags = [
            *self.identity(member, members, new=new).flags(),
            f"--quota-backend-bytes={QUOTA_BYTES}",
            # Members are added and removed while others are down, which the check would almost always reject.
            "--strict-reconfig-check=false",
            *self.program.settings,
            *self._security_flags(member),
            *(self.own_flags(member) if self.own_flags else ()),
        ]
        return with_hosts_file(self.namespace, hosts, [*self.program.command, *flags])

    def _security_flags(self, member: Member) -> list[str]:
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
