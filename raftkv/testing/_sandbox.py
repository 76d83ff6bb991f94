"""The temporary directory of a server or a cluster, and the credentials of its clients."""

from __future__ import annotations

import secrets
import shutil
import tempfile
from datetime import timedelta
from pathlib import Path
from typing import Any, Final, Literal

from raftkv.errors import require_linux
from raftkv.system.launcher.ports import HOST
from raftkv.testing._reaper import reaper

TlsChoice = bool | Literal["mutual"]

ROOT: Final = "root"
PASSWORD: Final = "raftkv-testing"
"""The password of root, if a test enables authentication."""
_VALIDITY: Final = timedelta(days=7)
"""Certificates are valid for this long before and after their creation."""


class Sandbox:
    def __init__(self, tls: TlsChoice, auth: bool) -> None:
        """With `tls="mutual"`, members also require client certificates."""
        require_linux("raftkv.testing")
        if tls not in (True, False, "mutual"):
            raise ValueError(f'tls is {tls!r}; it must be True, False or "mutual"')
        self.directory: Final = Path(tempfile.gettempdir()).absolute() / f"raftkv-{secrets.token_hex(8)}"
        self.scheme: Final = "https" if tls else "http"
        self.has_auth: Final = auth
        self.flags: Final[list[str]] = []
        """Flags for every member."""
        self.client_options: Final[dict[str, Any]] = {}
        self.proxy_tls: Final[dict[str, Any]] = {}
        """The arguments of `ProxyTls`. Empty without TLS."""
        reaper.add(str(self.directory))
        self.directory.mkdir(mode=0o700)
        if tls:
            self._enable_tls(is_mutual=tls == "mutual")
        if auth:
            self.flags.append("--bcrypt-cost=4")  # at the default cost, each login takes 100 ms
            self.client_options.update(user=ROOT, password=PASSWORD)

    def _enable_tls(self, *, is_mutual: bool) -> None:
        from raftkv.system.certificates import CLIENT_AUTH, SERVER_AUTH, create_ca, issue, write_private

        names = ("ca", "server-cert", "server-key", "client-cert", "client-key")
        ca_cert, server_cert, server_key, client_cert, client_key = (self.directory / f"{name}.pem" for name in names)
        ca = create_ca("raftkv.testing", _VALIDITY, backdate=_VALIDITY)
        write_private(ca_cert, ca.cert_pem)
        server = issue(ca, "raftkv", ("localhost", HOST), _VALIDITY, usages=[SERVER_AUTH], backdate=_VALIDITY)
        server.save(server_cert, server_key)
        issue(ca, ROOT, (), _VALIDITY, usages=[CLIENT_AUTH], backdate=_VALIDITY).save(client_cert, client_key)
        self.flags.extend((f"--cert-file={server_cert}", f"--key-file={server_key}"))
        if is_mutual:
            self.flags.extend((f"--trusted-ca-file={ca_cert}", "--client-cert-auth"))
        self.client_options.update(ca=str(ca_cert), cert=str(client_cert), key=str(client_key))
        self.proxy_tls.update(
            ca=str(ca_cert),
            server=[str(server_cert), str(server_key)],
            client=[str(client_cert), str(client_key)],
            is_mutual=is_mutual,
        )

    def delete(self) -> None:
        shutil.rmtree(self.directory, ignore_errors=True)
        reaper.remove(str(self.directory))
