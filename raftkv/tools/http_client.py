"""A blocking HTTP/1.1 client for the pages of a member. It follows no redirects and uses no proxy."""

from __future__ import annotations

import socket
import ssl
from http import HTTPStatus
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from typing import Final, Self

from raftkv.observability.health.view import Expiry
from raftkv.version import USER_AGENT

MAX_BODY_BYTES: Final = 16 << 20
"""/metrics is about 100 kB."""
HTTP_ERRORS: Final = (OSError, HTTPException, UnicodeError)
"""What `HttpClient` raises. UnicodeError is for an invalid host name."""


class BadResponse(HTTPException):
    """The server speaks HTTP, but did not return the page."""

    def __init__(self, text: str, body: bytes = b"") -> None:
        super().__init__(text)
        self.body: Final = body


class HttpClient:
    """One connection, which is opened on entering the context."""

    def __init__(
        self, host: str, port: int, timeout_s: float, tls: ssl.SSLContext | None = None, socket_path: str = ""
    ) -> None:
        """`tls` is switched to HTTP/1.1, so it must not be shared with a gRPC client."""
        self._connection: HTTPConnection
        if socket_path:
            self._connection = _UnixConnection(socket_path, timeout_s)
        elif tls is None:
            self._connection = HTTPConnection(host, port, timeout=timeout_s)
        else:
            tls.set_alpn_protocols(["http/1.1"])
            self._connection = HTTPSConnection(host, port, timeout=timeout_s, context=tls)

    def __enter__(self) -> Self:
        try:
            self._connection.connect()
        except BaseException:
            self._connection.close()
            raise
        return self

    def __exit__(self, *_exception: object) -> None:
        self._connection.close()

    def get(self, path: str) -> bytes:
        self._connection.request("GET", path, headers={"User-Agent": USER_AGENT})
        with self._connection.getresponse() as response:
            body = response.read(MAX_BODY_BYTES + 1)
        if response.status != HTTPStatus.OK:
            raise BadResponse(f"GET {path} returned {response.status} {response.reason}", body)
        if len(body) > MAX_BODY_BYTES:
            raise BadResponse(f"GET {path} returned more than {MAX_BODY_BYTES:,} bytes")
        return body

    def certificate_expiry(self) -> Expiry | None:
        """Of the server's certificate. None without TLS, or if it was not verified."""
        connected = self._connection.sock
        certificate = connected.getpeercert() if isinstance(connected, ssl.SSLSocket) else None
        if not certificate:
            return None
        from_s, until_s = (ssl.cert_time_to_seconds(str(certificate[each])) for each in ("notBefore", "notAfter"))
        return Expiry(until_s, until_s - from_s)


class _UnixConnection(HTTPConnection):
    def __init__(self, path: str, timeout_s: float) -> None:
        super().__init__("localhost", timeout=timeout_s)
        self._path = path

    def connect(self) -> None:
        self.sock = socket.socket(socket.AF_UNIX)
        self.sock.settimeout(self.timeout)
        self.sock.connect(self._path)
