"""A client of Kubernetes' API, with JSON and a connection for each thread."""

from __future__ import annotations

import http.client
import json
import ssl
import threading
from collections.abc import Iterator
from http import HTTPStatus
from pathlib import Path
from typing import Any, Final

from raftkv.system.launcher.ports import HOST

Json = dict[str, Any]
MERGE: Final = "application/merge-patch+json"
STRATEGIC: Final = "application/strategic-merge-patch+json"
TIMEOUT_S: Final = 60.0


class ApiError(Exception):
    """The API server rejected a request, or cannot be reached."""

    def __init__(self, status: int, text: str) -> None:
        """`status`: 0 if there was no response."""
        super().__init__(f"{status}: {text}" if status else text)
        self.status: Final = status


class ApiClient:
    def __init__(self, port: int, ca_file: Path, token: str) -> None:
        self._port: Final = port
        self._tls: Final = ssl.create_default_context(cafile=ca_file)
        self._authorization: Final = f"Bearer {token}"
        self._local: Final = threading.local()

    def get(self, path: str) -> Json:
        return self.call("GET", path)

    def create(self, path: str, resource: Json) -> Json:
        return self.call("POST", path, resource)

    def patch(self, path: str, change: Json, kind: str = MERGE) -> Json:
        return self.call("PATCH", path, change, kind)

    def delete(self, path: str, options: Json | None = None) -> Json:
        return self.call("DELETE", path, options)

    def call(self, method: str, path: str, body: Json | None = None, kind: str = "application/json") -> Json:
        """Raises ApiError."""
        try:
            response = self._send(self._connection(), method, path, body, kind)
            text = response.read()
        except (OSError, http.client.HTTPException) as error:
            self._disconnect()
            raise ApiError(0, f"{method} {path}: {error!r}") from error
        if response.status >= HTTPStatus.BAD_REQUEST:
            raise ApiError(response.status, f"{method} {path}: {text.decode('utf-8', 'replace').strip()}")
        decoded: Json = json.loads(text) if text.startswith(b"{") else {"text": text.decode()}
        return decoded

    def watch(self, path: str, revision: str) -> Iterator[Json]:
        """Events until the API server closes the watch. Raises ApiError."""
        path = f"{path}?watch=true&allowWatchBookmarks=true&resourceVersion={revision}"
        connection = self._connect()
        try:
            response = self._send(connection, "GET", path, None, "")
            if response.status != HTTPStatus.OK:
                raise ApiError(response.status, f"watch {path}")
            while line := response.readline():
                event: Json = json.loads(line)
                if event["type"] == "ERROR":
                    raise ApiError(event["object"].get("code", 0), str(event["object"].get("message")))
                yield event
        except (OSError, http.client.HTTPException) as error:
            raise ApiError(0, f"watch {path}: {error!r}") from error
        finally:
            connection.close()

    def _send(
        self, connection: http.client.HTTPSConnection, method: str, path: str, body: Json | None, kind: str
    ) -> http.client.HTTPResponse:
        headers = {"Authorization": self._authorization, "Accept": "application/json"}
        if body is not None:
            headers["Content-Type"] = kind
        connection.request(method, path, json.dumps(body) if body is not None else None, headers)
        return connection.getresponse()

    def _connect(self) -> http.client.HTTPSConnection:
        return http.client.HTTPSConnection(HOST, self._port, timeout=TIMEOUT_S, context=self._tls)

    def _connection(self) -> http.client.HTTPSConnection:
        found: http.client.HTTPSConnection | None = getattr(self._local, "connection", None)
        if found is None:
            found = self._local.connection = self._connect()
        return found

    def _disconnect(self) -> None:
        self._connection().close()
        self._local.connection = None
