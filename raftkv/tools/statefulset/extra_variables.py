"""The hooks' checks of the members' variables, which the chart can neither parse nor, in other objects, read."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Final

from raftkv.config.loader import check_syntax
from raftkv.config.root_password import forbids_open_store, password_variables
from raftkv.errors import ConfigError, StartError

if TYPE_CHECKING:
    from collections.abc import Mapping

PREFIX: Final = "MEMBER_"
"""The hooks get the variables of extraEnvVarsCM and extraEnvVarsSecret under it."""
_NEXT: Final = "NEXT_"
"""The first hook gets the settings from the new values under it. Those of other objects may still be the old ones."""
_TLS: Final = re.compile("ETCD_(PEER_)?(CERT_FILE|AUTO_TLS|CLIENT_CERT_AUTH)")
_OFF: Final = ("false", "no", "0")


def check_next_settings(environ: Mapping[str, str]) -> None:
    """Raises StartError for a setting that would stop each pod. A rollout may take it to more than one."""
    try:
        check_syntax({name.removeprefix(_NEXT): value for name, value in environ.items() if name.startswith(_NEXT)})
    except ConfigError as why:
        hint = f"{why.hint} Nothing was changed. Correct extraEnvVars or autoCompactionRetention".lstrip()
        raise StartError(f"no member would start with these values: {why.text}", hint) from None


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
