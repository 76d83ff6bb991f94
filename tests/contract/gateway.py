"""A client of the JSON gateway for contract tests: calls, streams line by line, WebSockets."""

from __future__ import annotations

import base64
import http.client
import json
import socket
from contextlib import closing
from typing import Any

from wsproto import ConnectionType, WSConnection
from wsproto.events import Message, Request

from tests.support.patience import PATIENCE_S
from tests.support.processes import Server


def b64(data: bytes) -> str:
    return base64.b64encode(data).decode()


def raw(text: str) -> bytes:
    return base64.b64decode(text)


class Gateway:
    """Makes JSON calls, each on a new connection."""

    def __init__(self, server: Server) -> None:
        self.endpoint = server.endpoint

    def request(
        self, path: str, body: str | bytes = "", method: str = "POST", **headers: str
    ) -> tuple[int, http.client.HTTPMessage, bytes]:
        with closing(http.client.HTTPConnection(self.endpoint, timeout=PATIENCE_S)) as connection:
            fields = {name.replace("_", "-"): value for name, value in headers.items()}
            connection.request(method, path, body, fields)
            response = connection.getresponse()
            return response.status, response.headers, response.read()

    def __call__(self, path: str, request: Any = None, **headers: str) -> Any:
        """The response of a call that must succeed."""
        status, fields, body = self.request(f"/v3/{path}", json.dumps(request or {}), **headers)
        assert (status, fields["content-type"]) == (200, "application/json"), body
        return json.loads(body)

    def rejected(self, path: str, body: Any, **headers: str) -> tuple[int, int, str]:
        """HTTP status, gRPC code and text of a call that must fail (H-30)."""
        text = body if isinstance(body, str | bytes) else json.dumps(body)
        status, fields, response = self.request(f"/v3/{path}", text, **headers)
        assert fields["content-type"] == "application/json"
        error = json.loads(response)
        assert error.get("details", []) == []
        return status, error["code"], error["message"]

    def stream(self, path: str, body: str, **headers: str) -> Lines:
        return Lines(self.endpoint, path, body, headers)

    def put(self, key: bytes, value: bytes = b"v") -> Any:
        return self("kv/put", {"key": b64(key), "value": b64(value)})


class Lines:
    """A streamed response, read line by line (H-27)."""

    def __init__(self, endpoint: str, path: str, body: str, headers: dict[str, str]) -> None:
        self._connection = http.client.HTTPConnection(endpoint, timeout=PATIENCE_S)
        self._connection.request("POST", f"/v3/{path}", body, {k.replace("_", "-"): v for k, v in headers.items()})
        self._response: http.client.HTTPResponse | None = None

    @property
    def response(self) -> http.client.HTTPResponse:
        """The headers arrive with the first line."""
        if self._response is None:
            self._response = self._connection.getresponse()
        return self._response

    def result(self) -> Any:
        return json.loads(self.response.readline())["result"]

    def rest(self) -> list[Any]:
        return [json.loads(line) for line in self.response.read().splitlines()]

    def close(self) -> None:
        if self._response is not None:
            self._response.close()
        self._connection.close()


class Socket:
    """A WebSocket client, one message at a time."""

    def __init__(self, server: Server, path: str, connected: socket.socket | None = None, **headers: str) -> None:
        host = server.endpoint.partition(":")[0]
        self._socket = connected or socket.create_connection((host, server.client_port), PATIENCE_S)
        self._connection = WSConnection(ConnectionType.CLIENT)
        self._events: list[Any] = []
        fields = [(name.encode(), value.encode()) for name, value in headers.items()]
        request = Request(host=server.endpoint, target=f"/v3/{path}", extra_headers=fields)
        self._socket.sendall(self._connection.send(request))
        self.opening = self.event()

    def send(self, value: Any) -> None:
        self._socket.sendall(self._connection.send(Message(data=json.dumps(value))))

    def event(self) -> Any:
        while not self._events:
            self._connection.receive_data(self._socket.recv(65536) or None)
            self._events += self._connection.events()
        return self._events.pop(0)

    def message(self) -> Any:
        """The next complete message."""
        text = ""
        while True:
            event = self.event()
            assert isinstance(event, Message), event
            text += str(event.data)
            if event.message_finished:
                return json.loads(text)

    def close(self) -> None:
        self._socket.close()
