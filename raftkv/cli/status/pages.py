"""Reads /metrics and /raftkv/member of one member. Both say things that gRPC does not.

It goes to the address that is given and nowhere else: it follows no redirect and uses no proxy.
"""

from __future__ import annotations

import http.client
import json
import socket
import ssl
from typing import TYPE_CHECKING, Final

from raftkv.observability.health.metrics import Metrics
from raftkv.observability.health.view import Pages

if TYPE_CHECKING:
    from raftkv.client._endpoints import Endpoint

MAX_BYTES: Final = 16 << 20
"""/metrics has about 100 kB."""


class _UnixConnection(http.client.HTTPConnection):
    def __init__(self, path: str, timeout_s: float) -> None:
        super().__init__("localhost", timeout=timeout_s)
        self._path = path

    def connect(self) -> None:
        self.sock = socket.socket(socket.AF_UNIX)
        self.sock.settimeout(self.timeout)
        self.sock.connect(self._path)


def read_pages(endpoint: Endpoint, tls: ssl.SSLContext | None, timeout_s: float) -> Pages | None:
    """None if the member does not show them there. `tls` is used for nothing else."""
    connection = _connection(endpoint, tls, timeout_s)
    if connection is None:
        return None
    try:
        connection.connect()
        end_s = _certificate_end_s(connection.sock)
        text = _get(connection, "/metrics")
        if text is None:
            return None
        page = _get(connection, "/raftkv/member")
        member = json.loads(page) if page else {}
        return Pages(Metrics(text.decode(errors="replace")), member if isinstance(member, dict) else {}, end_s)
    except (OSError, http.client.HTTPException, ValueError):
        return None
    finally:
        connection.close()


def _connection(endpoint: Endpoint, tls: ssl.SSLContext | None, timeout_s: float) -> http.client.HTTPConnection | None:
    if endpoint.path:
        return None if endpoint.is_tls else _UnixConnection(endpoint.path, timeout_s)
    if endpoint.is_tls:
        if tls is not None:
            tls.set_alpn_protocols(["http/1.1"])  # the context was made for gRPC
        return http.client.HTTPSConnection(endpoint.host, endpoint.port, timeout=timeout_s, context=tls)
    return http.client.HTTPConnection(endpoint.host, endpoint.port, timeout=timeout_s)


def _get(connection: http.client.HTTPConnection, path: str) -> bytes | None:
    connection.request("GET", path)
    response = connection.getresponse()
    body = response.read(MAX_BYTES)
    if response.read(1):
        raise ValueError("the page is too large")
    return body if response.status == http.HTTPStatus.OK else None


def _certificate_end_s(connected: socket.socket) -> float | None:
    certificate = connected.getpeercert() if isinstance(connected, ssl.SSLSocket) else None
    end = certificate.get("notAfter") if certificate else None
    return ssl.cert_time_to_seconds(end) if isinstance(end, str) else None
