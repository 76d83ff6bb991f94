"""Finds a request for a password or TLS in extraEnvVarsCM and extraEnvVarsSecret, which the chart cannot read."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Final

from raftkv.config.root_password import forbids_open_store, password_variables
from raftkv.errors import StartError

if TYPE_CHECKING:
    from collections.abc import Mapping

PREFIX: Final = "MEMBER_"
"""The hooks get the variables under it."""
_TLS: Final = re.compile("ETCD_(PEER_)?(CERT_FILE|AUTO_TLS|CLIENT_CERT_AUTH)")
_OFF: Final = ("false", "no", "0")


def check_extra_variables(environ: Mapping[str, str], *, has_password: bool, has_tls: bool) -> None:
    """Raises StartError if the chart's own pods could not reach the members after such a request."""
    extra = {name.removeprefix(PREFIX): value for name, value in environ.items() if name.startswith(PREFIX) and value}
    off = {name for name, value in extra.items() if value.strip().lower() in _OFF}
    for_password = [*password_variables(extra), *(["ALLOW_NONE_AUTHENTICATION"] if forbids_open_store(extra) else [])]
    if for_password and not has_password:
        raise StartError(
            f"{for_password[0]} in extraEnvVarsCM or extraEnvVarsSecret asks for a password, but the chart has none",
            "Put it into a Secret, and set auth.rbac.existingSecret",
        )
    for_tls = sorted(filter(_TLS.fullmatch, extra.keys() - off))
    if for_tls and not has_tls:
        raise StartError(
            f"{for_tls[0]} in extraEnvVarsCM or extraEnvVarsSecret asks for TLS, but the members' URLs have none",
            "Remove it. For TLS, install a release with tls.existingSecret or tls.certManager.issuerRef.name",
        )
