"""Keeps `import` and `make-mirror` from copying the keys of a protected cluster into an open one.

A cluster is protected if it rejects a read that has neither a login nor a client certificate. Trying one works with
every version of etcd, and needs no permission.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from raftkv.client import AsyncClient, PermissionDenied, Unavailable
from raftkv.client._errors import cause_in
from raftkv.errors import StartError
from raftkv.rpc.causes import Cause
from raftkv.tools.migrate.side import RESERVED

_CREDENTIALS: Final = ("user", "password", "token", "cert", "key")
_CERTIFICATE_IS_MISSING: Final = (Cause.CERTIFICATE, Cause.TLS, Cause.DROPPED, Cause.TLS_DROPPED)
"""Some servers say so with an alert, and others just close the connection."""


async def require_protected_target(source: Mapping[str, Any], target: Mapping[str, Any]) -> None:
    """`source` and `target`: the arguments of their clients. Raises StartError, and EtcdError if one is unreachable."""
    has_credentials = any(source.get(name) for name in _CREDENTIALS)  # otherwise it is open, or nothing can be copied
    if has_credentials and await _is_protected(source) and not await _is_protected(target):
        raise StartError(
            "the source requires a login or a client certificate, but anyone could read the copy in the target",
            "Enable authentication or --client-cert-auth there first. To copy the keys anyway, add --allow-unprotected",
        )


async def _is_protected(arguments: Mapping[str, Any]) -> bool:
    async with AsyncClient(**arguments) as client:
        if await _is_denied(client):  # otherwise it is up, so that an outage does not pass for protection below
            return True
        urls = client.endpoints
    anonymous = {name: value for name, value in arguments.items() if name not in (*_CREDENTIALS, "wait_for_ready")}
    anonymous["endpoints"] = urls
    async with AsyncClient(**anonymous) as client:
        try:
            return await _is_denied(client)
        except Unavailable as failure:
            if arguments.get("cert") and cause_in(failure) in _CERTIFICATE_IS_MISSING:
                return True
            raise


async def _is_denied(client: AsyncClient) -> bool:
    try:
        await client.get(RESERVED)
    except PermissionDenied:
        return True
    return False
