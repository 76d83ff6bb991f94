"""Connects to servers under test: in plain text, or with TLS for those that a test has registered.

So all clients and checks in these helpers also work with TLS.
"""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import grpc

if TYPE_CHECKING:
    from raftkv.client import Client

_credentials: Final[dict[str, grpc.ChannelCredentials]] = {}
_files: Final[dict[str, dict[str, str]]] = {}


def secure(endpoint: str, credentials: grpc.ChannelCredentials, **files: Path) -> None:
    """From now on `host:port` is reached over TLS. `files`: the same for raftkv's client, which calls them `ca`, `cert`
    and `key`."""
    _credentials[endpoint] = credentials
    _files[endpoint] = {name: str(path) for name, path in files.items()}


def open_channel(endpoint: str, options: Sequence[tuple[str, Any]]) -> grpc.Channel:
    credentials = _credentials.get(endpoint)
    if credentials is None:
        return grpc.insecure_channel(endpoint, options=options)
    return grpc.secure_channel(endpoint, credentials, options=options)


def client_of(endpoints: Sequence[str], timeout_s: float) -> Client:
    """raftkv's client, for members of one cluster."""
    from raftkv.client import Client  # not above: `processes` does without the generated messages

    return Client(endpoints, timeout=timeout_s, **_files.get(endpoints[0], {}))  # type: ignore[arg-type]
