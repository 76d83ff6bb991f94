"""A reverse proxy that serves a member below a path prefix."""

from __future__ import annotations

import http.client
import ssl
from contextlib import AbstractContextManager, closing
from http.server import BaseHTTPRequestHandler
from typing import Final

from tests.support.http_server import serving
from tests.support.patience import PATIENCE_S

PREFIX: Final = "/tools/raftkv"


def proxy(
    endpoint: str, *, keeps_host: bool, tls: ssl.SSLContext | None = None, outside: list[str] | None = None
) -> AbstractContextManager[str]:
    """It rewrites no response. Paths outside the prefix get 404, and are appended to `outside`."""

    class Forward(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            if not self.path.startswith(f"{PREFIX}/"):
                if outside is not None:
                    outside.append(self.path)
                self.send_error(404)
                return
            headers = {name: value for name, value in self.headers.items() if keeps_host or name.lower() != "host"}
            body = self.rfile.read(int(self.headers.get("content-length", 0)))
            with closing(http.client.HTTPConnection(endpoint, timeout=PATIENCE_S)) as upstream:
                upstream.request(self.command, self.path.removeprefix(PREFIX), body or None, headers)
                response = upstream.getresponse()
                self.send_response_only(response.status)
                for name, value in response.getheaders():
                    self.send_header(name, value)
                self.end_headers()
                self.wfile.write(response.read())

        do_POST = do_GET  # noqa: N815

    return serving(Forward, tls)
