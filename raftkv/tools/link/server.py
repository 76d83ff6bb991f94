"""Runs a link: one port for its HTTP requests, and one for each member."""

from __future__ import annotations

import asyncio
import json
import os
import signal
import socket
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from functools import partial
from http import HTTPStatus
from typing import Any, Final

from raftkv.config.urls import Url
from raftkv.errors import StartError, UsageError
from raftkv.proxy.listener import Listener, raise_file_limit
from raftkv.rpc.http1.requests import Request, RequestError, RequestReader
from raftkv.tools.link.control import Control

_MAX_BODY_BYTES: Final = 1 << 16
_REQUEST_TIMEOUT_S: Final = 60.0
_MAX_PORT: Final = 65535


async def serve(
    address: Url, listeners: Sequence[Listener], host_names: Sequence[str], on_ready: Callable[[dict[str, Any]], None]
) -> None:
    """Serves until SIGINT or SIGTERM. `on_ready` gets the status once all ports are open. Raises StartError."""
    ports = _ports_of(listeners, address)
    raise_file_limit()
    stopped = asyncio.Event()
    for number in (signal.SIGINT, signal.SIGTERM):
        asyncio.get_running_loop().add_signal_handler(number, stopped.set)
    with ExitStack() as opened:
        family = socket.AF_INET6 if ":" in address.host else socket.AF_INET
        with _listening(address.host, address.port):
            # Resolved once, because each address of a name would get a different free port.
            ip_address = str(socket.getaddrinfo(address.host, None, family)[0][4][0])
            control_socket = opened.enter_context(socket.create_server((ip_address, address.port), family=family))
        for listener, port in zip(listeners, ports, strict=True):
            with _listening(address.host, port):
                await listener.listen(ip_address, port)
            opened.callback(listener.close)
        control = Control(listeners, control_socket.getsockname()[1], (address.host, *host_names))
        server = await asyncio.start_server(partial(_respond, control), sock=control_socket)
        opened.callback(server.close)
        on_ready(control.status(address.host))
        await stopped.wait()


def _ports_of(listeners: Sequence[Listener], address: Url) -> Sequence[int]:
    """Returns a port for each listener: those after the control port, or zeros for free ones. Raises UsageError."""
    if not address.port:
        return [0] * len(listeners)
    ports = range(address.port + 1, address.port + 1 + len(listeners))
    if ports[-1] > _MAX_PORT:
        raise UsageError(f"too few ports follow {address.port} for the endpoints", "Choose a lower one with --address")
    for listener in listeners:
        if listener.target.port in ports and listener.target.host in (address.host, "localhost", "127.0.0.1"):
            raise UsageError(
                f"{listener.target} would be an endpoint of the link itself",
                "Give the endpoints of the members, or choose other ports with --address",
            )
    return ports


@contextmanager
def _listening(host: str, port: int) -> Iterator[None]:
    """Turns the failure to open this port into a StartError."""
    try:
        yield
    except OSError as failure:
        reason = os.strerror(failure.errno) if failure.errno and failure.errno > 0 else failure.strerror
        raise StartError(
            f"cannot listen on port {port} of {host}: {reason}",
            "Choose another address; --address=127.0.0.1:0 takes free ports",
        ) from failure


async def _respond(control: Control, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Serves one request, and closes the connection."""
    # Python 3.11 prints a traceback if the handler of a connection ends by cancellation, as it does at the exit.
    with closing(writer), suppress(OSError, asyncio.CancelledError):
        status = HTTPStatus.OK
        try:
            response = control.handle(await asyncio.wait_for(_read_request(reader), _REQUEST_TIMEOUT_S))
        except RequestError as rejection:
            status = HTTPStatus(rejection.status)
            response = {"error": str(rejection)}
        body = f"{json.dumps(response)}\n"
        writer.write(
            f"HTTP/1.1 {status.value} {status.phrase}\r\n"
            f"Content-Type: application/json\r\nContent-Length: {len(body)}\r\nConnection: close\r\n\r\n{body}".encode()
        )


async def _read_request(reader: asyncio.StreamReader) -> Request:
    with closing(RequestReader(_MAX_BODY_BYTES)) as requests:
        while data := await reader.read(_MAX_BODY_BYTES):
            requests.receive(data)
            request = requests.next()
            if request is not None:
                return request
    raise RequestError(400, "the request is incomplete")
