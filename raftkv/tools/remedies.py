"""Advice for the errors that the client raises."""

from __future__ import annotations

import os
import re
import shlex
from typing import Final

from raftkv.observability.health.commands import COMPOSE, SUPERVISOR_VARIABLE, Caller, Commands, Supervisor
from raftkv.rpc import causes

_NO_SERVER: Final = "No server is listening there. Start one with `raftkv serve`, or set --endpoints"
_STARTING: Final = "If this lasts, start the other members, or see its log"
_NEEDS_TLS: Final = "If it uses TLS, prefix its address with https://, and pass its CA with --cacert"
_NO_TLS: Final = "It does not seem to use TLS: prefix its address with http://, and omit --cacert, --cert and --key"
_TOO_LARGE: Final = "Send less data per request, or start the members with a larger --max-request-bytes"
_TOO_SLOW: Final = "Try `raftkv endpoint health --cluster`, or wait longer: --command-timeout 30s"
_PEER_ADDRESS: Final = "That is the peer address. Use the client address, usually port 2379"
_CLIENT_CERTIFICATE: Final = "It requires a client certificate: add --cert and --key"
_SERVER_EXPIRED: Final = (
    "No data is lost: replace the certificate of that member (docs/operations/security.md, "
    "'When certificates have expired'). If it is still valid, correct this machine's clock"
)
_CLIENT_EXPIRED: Final = "Your client certificate has expired. Pass a new one with --cert and --key"
_UNKNOWN_CA: Final = "Pass the CA that signed the server's certificate: --cacert FILE"
_NAME_MISMATCH: Final = "Use an address listed in the server's certificate"
_DOWNGRADE: Final = "raftkv does not use etcd's downgrade procedure: see docs/operations/upgrading.md, 'Going back'"
_UNHEALTHY: Final = "If a member has just started, try again in five seconds. `raftkv status` shows any that are down"
_LOG_IN: Final = "Authentication is enabled: add --user NAME"

_REMEDIES: Final = (
    (causes.TEXT_STARTING, _STARTING),
    ("connection refused", _NO_SERVER),
    ("no such file or directory", _NO_SERVER),
    ("name or service not known", "Correct the host name in --endpoints"),
    (causes.TEXT_NOT_GRPC, _NEEDS_TLS),
    (causes.TEXT_CLOSED_AFTER_TLS, "If it is a member, its log says why, such as a revoked client certificate"),
    ("connection reset", _NEEDS_TLS),
    ("wrong version number", _NO_TLS),
    ("record layer failure", _NO_TLS),
    (causes.TEXT_TLS_EOF, _NO_TLS),
    ("unknown service etcdserverpb", _PEER_ADDRESS),
    ("certificate has expired", _SERVER_EXPIRED),
    ("certificate expired", _CLIENT_EXPIRED),
    ("certificate is not yet valid", "Correct the clocks of this machine and of the one that issued the certificate"),
    ("certificate required", _CLIENT_CERTIFICATE),
    ("bad certificate", _CLIENT_CERTIFICATE),
    ("handshake failure", _CLIENT_CERTIFICATE),
    ("reissue it", ""),  # the error has its own advice
    ("self-signed certificate", _UNKNOWN_CA),
    ("unable to get local issuer", _UNKNOWN_CA),
    ("hostname mismatch", _NAME_MISMATCH),
    ("ip address mismatch", _NAME_MISMATCH),
    ("user name is empty", _LOG_IN),
    ("invalid auth token", _LOG_IN),
    ("authentication failed", "Check the name and the password: --user NAME:PASSWORD"),
    ("permission denied", "Log in as another user. As root, `raftkv user get NAME --detail` shows what a user may do"),
    ("database space exceeded", "`raftkv status` explains how to free space"),
    ("has been compacted", "That history is gone: choose a later revision"),
    ("a time that early", "Times are recorded since the first write, or since all members were upgraded"),
    ("invalid downgrade target", _DOWNGRADE),
    ("future revision", "`raftkv endpoint status -o json` shows the newest revision"),
    ("lease not found", "It has expired or was revoked. `raftkv lease list` shows the current leases"),
    ("request is too large", _TOO_LARGE),
    ("received message larger than max", _TOO_LARGE),
    ("no leader", "A majority of the members must be up and connected: `raftkv endpoint health --cluster`"),
    ("etcdserver: unhealthy cluster", _UNHEALTHY),
    ("too many learner members", "Promote or remove a learner first. `raftkv member list` shows them"),
    ("deadline exceeded", _TOO_SLOW),
    (causes.TEXT_CONNECT_TIMEOUT, _TOO_SLOW),
    (causes.TEXT_NO_RESPONSE, _TOO_SLOW),
    (causes.TEXT_NOT_REACHED, _TOO_SLOW),
)
"""(Substring of an error in any case, advice). The first match wins."""


def remedy(text: str) -> str:
    """The advice for an error with this text, or an empty string."""
    lowered = text.lower()
    return _for_compose(next((advice for part, advice in _REMEDIES if part.lower() in lowered), ""))


def _for_compose(advice: str) -> str:
    """Rewrites the commands for the host, if this process runs in a container of a Compose cluster."""
    supervisor = Supervisor.parse(os.environ.get(SUPERVISOR_VARIABLE))
    if supervisor.kind != COMPOSE:
        return advice
    commands = Commands(supervisor, Caller(service=os.environ.get("ETCD_NAME", "")))

    def on_host(found: re.Match[str]) -> str:
        words = shlex.split(found[1].replace("endpoint health --cluster", "status"))  # it also shows the links
        return f"`{commands.control('start') if words == ['serve'] else commands.client(*words)}`"

    return re.sub("`raftkv (.*?)`", on_host, advice)


def described(error: Exception) -> str:
    """The text of a client error, without the prefix that only programs need."""
    return causes.without_prefix(str(error))
