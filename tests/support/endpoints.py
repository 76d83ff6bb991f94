"""Connects to servers under test, with TLS if a test has registered credentials for the endpoint.

This lets all clients and checks in this package work with TLS.
"""

from __future__ import annotations

import socket
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import grpc

if TYPE_CHECKING:
    from raftkv.client import Client

# By default a channel backs off for a second after a refused connection. A server is up sooner than that.
# grpc.min_reconnect_backoff_ms keeps its default: despite its name, it is the time that a connection attempt may take.
FAST_RECONNECT: Final = (
    ("grpc.initial_reconnect_backoff_ms", 50),
    ("grpc.max_reconnect_backoff_ms", 200),
    ("grpc.use_local_subchannel_pool", 1),
)
WAITING: Final = (("grpc.min_reconnect_backoff_ms", 3_600_000), ("grpc.use_local_subchannel_pool", 1))
"""For calls that a member holds until it serves. By default they would fail after 20 s, whatever their timeout."""

_credentials: Final[dict[str, grpc.ChannelCredentials]] = {}
_files: Final[dict[str, dict[str, str]]] = {}


def secure(endpoint: str, credentials: grpc.ChannelCredentials, **files: Path) -> None:
    """Use TLS for `host:port` from now on. `files` are the `ca`, `cert` and `key` for raftkv's client."""
    _credentials[endpoint] = credentials
    _files[endpoint] = {name: str(path) for name, path in files.items()}


def open_channel(endpoint: str, options: Sequence[tuple[str, Any]]) -> grpc.Channel:
    credentials = _credentials.get(endpoint)
    if credentials is None:
        return grpc.insecure_channel(endpoint, options=options)
    return grpc.secure_channel(endpoint, credentials, options=options)


def tls_files(endpoint: str) -> dict[str, Any]:
    """The TLS arguments of raftkv's clients."""
    return _files.get(endpoint, {})


def client_of(endpoints: Sequence[str], timeout_s: float) -> Client:
    """raftkv's client, for members of one cluster."""
    from raftkv.client import Client  # lazy: `processes` must not load the generated messages

    return Client(endpoints, timeout=timeout_s, **tls_files(endpoints[0]))


def is_open(endpoint: str) -> bool:
    """Whether `host:port` accepts connections."""
    host, _, port = endpoint.rpartition(":")
    with socket.socket() as probe:
        return probe.connect_ex((host, int(port))) == 0
