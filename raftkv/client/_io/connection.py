"""One blocking HTTP/2 connection.

It waits only through `socket` and `select`, and looks their names up at each use, so gevent may patch them even after
this module was imported.
"""

from __future__ import annotations

import select
import socket
import time
from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Final

from raftkv.client._registry import fork_sensitive
from raftkv.rpc.causes import TEXT_CLOSED_AFTER_TLS, TEXT_CONNECT_TIMEOUT, TEXT_NOT_GRPC, TEXT_TLS_EOF
from raftkv.rpc.codes import Code, RpcError
from raftkv.rpc.deadlines import Deadlines
from raftkv.rpc.grpc.client_call import ClientCall, UnaryCall
from raftkv.rpc.grpc.client_connection import ClientConnection
from raftkv.rpc.limits import Limits
from raftkv.rpc.stats import Stats

if TYPE_CHECKING:
    from raftkv.client._endpoints import Endpoint
    from raftkv.rpc.grpc.client_call import Metadata
    from raftkv.rpc.grpc.request_heads import RequestHeads
    from raftkv.rpc.tls.contexts import Tls

READ_BYTES: Final = 16 * 1024
"""Size of the first read. Allocating a larger buffer would cost more than the whole call."""
LONG_READ_BYTES: Final = 256 * 1024
"""Size of further reads of a large response."""

_LIMITS: Final = Limits(keepalive_interval_s=10.0, keepalive_timeout_s=5.0)
_KEEPALIVE: Final = {
    getattr(socket, name): value
    for name, value in (("TCP_KEEPIDLE", 30), ("TCP_KEEPALIVE", 30), ("TCP_KEEPINTVL", 10), ("TCP_KEEPCNT", 3))
    if hasattr(socket, name)  # macOS has TCP_KEEPALIVE instead of TCP_KEEPIDLE
}
_SOCKET_MODULES: Final = (__name__, "socket", "ssl", "gevent", "eventlet")


class _CallOwner:
    """The little that calls need from a channel. Callers keep their own deadlines."""

    limits: Final = _LIMITS
    deadlines: Final = Deadlines(lambda: None)

    def on_call_ended(self) -> None:
        """No call waits for a free stream."""

    def on_callback_error(self, path: bytes, error: Exception) -> None:
        """Raised by a signal handler of the program, for example to interrupt the call."""
        raise error


CALL_OWNER: Final = _CallOwner()


class Connection:
    """Only one thread at a time may use a connection."""

    def __init__(self, endpoint: Endpoint, tls: Tls | None, heads: RequestHeads, timeout_s: float) -> None:
        """Connects. Raises OSError, which includes ssl.SSLError and TimeoutError."""
        self._heads: Final = heads
        self._outcome: tuple[Code, str, bytes] = (Code.UNKNOWN, "", b"")
        self._is_ready = False
        self._has_output = False
        self._timeout_s = -1.0
        self._uses_tls: Final = tls is not None
        self.socket: Final = _connect(endpoint, tls, timeout_s)
        try:
            fork_sensitive.add(self)
            self._has_input: Final = _input_check(self.socket)
            self.http2: Final = ClientConnection(_LIMITS, Stats(), self._on_output, self._on_ready, time.monotonic())
            self._wait_for_settings(timeout_s)
        except BaseException:
            self.socket.close()
            raise

    @property
    def is_usable(self) -> bool:
        """Whether it accepts another call. First processes what has arrived since the last one, such as a GOAWAY."""
        try:
            while self.http2.usable and self._has_input():
                self.read_available()
        except OSError as error:
            if is_from_signal_handler(error):
                raise
            return False
        return self.http2.usable

    def unary(self, path: bytes, message: bytes, timeout_s: float, metadata: Metadata) -> bytes:
        """Raises RpcError. After any other exception the connection must be closed."""
        deadline = time.monotonic() + timeout_s
        call = UnaryCall(CALL_OWNER, path, metadata, None, message, Connection.keep, self)
        self.open(call, timeout_s)
        self.write(timeout_s)
        self._read(READ_BYTES, timeout_s)
        while not call.done:  # the response, or the window updates for the request, need several reads
            left_s = deadline - time.monotonic()
            if left_s <= 0:
                raise TimeoutError
            self.write(left_s)
            self._read(LONG_READ_BYTES, left_s)
        self.write(timeout_s)
        code, text, response = self._outcome
        if code is not Code.OK:
            raise RpcError(code, text)
        return response

    def keep(self, code: Code, text: str, response: bytes) -> None:
        self._outcome = (code, text, response)

    def open(self, call: ClientCall, timeout_s: float | None) -> None:
        """The request is sent with the next `write`."""
        self.http2.open(call, self._heads.block(self.http2.writer, call.path, call.metadata, timeout_s))

    def write(self, timeout_s: float) -> None:
        """Send all queued output. Raises OSError."""
        while self._has_output:
            self._has_output = False
            if data := self.http2.take_output():
                self._set_timeout(timeout_s)
                self.socket.sendall(data)

    def read_available(self) -> None:
        """Read once from a readable socket. Raises OSError."""
        try:
            self._read(LONG_READ_BYTES, 0.001)
        except TimeoutError as error:  # only part of a TLS record arrived, or a record without data
            if is_from_signal_handler(error):
                raise

    def shut_down(self) -> None:
        """Wake the thread that waits for this connection. Any thread may call it."""
        # SSLSocket's own method first turns TLS off, so the other thread could send plaintext.
        kind = socket.socket if isinstance(self.socket, socket.socket) else type(self.socket)
        try:
            kind.shutdown(self.socket, socket.SHUT_RDWR)
        except OSError:
            pass  # already closed

    def close(self) -> None:
        """Close this process's descriptor. Nothing is sent, so a parent process can go on using its own."""
        self.socket.close()

    reset_after_fork = close

    # --- internal

    def _on_output(self) -> None:
        self._has_output = True

    def _on_ready(self) -> None:
        self._is_ready = True

    def _wait_for_settings(self, timeout_s: float) -> None:
        deadline = time.monotonic() + timeout_s
        self.write(timeout_s)
        while not self._is_ready:
            self._read(READ_BYTES, timeout_s)
            if not self._is_ready and (not self.http2.usable or time.monotonic() > deadline):
                raise ConnectionError(TEXT_CLOSED_AFTER_TLS if self._uses_tls else TEXT_NOT_GRPC)
        self.write(timeout_s)

    def _set_timeout(self, timeout_s: float) -> None:
        if timeout_s != self._timeout_s:  # saves a system call
            self._timeout_s = timeout_s
            self.socket.settimeout(timeout_s)

    def _read(self, size: int, timeout_s: float) -> None:
        self._set_timeout(timeout_s)
        if data := self.socket.recv(size):
            self.http2.receive_data(data, time.monotonic())
        else:
            self.http2.connection_lost()


def readable(sockets: Sequence[socket.socket], timeout_s: float) -> list[socket.socket]:
    """Wait until some of the sockets have data, or were closed by the peer. Raises OSError."""
    if any(each.fileno() < 0 for each in sockets):
        raise ConnectionError("the connection was closed")
    if not hasattr(select, "poll"):  # eventlet removes it
        return select.select(sockets, (), (), timeout_s)[0]
    poll = select.poll()
    for each in sockets:
        poll.register(each, select.POLLIN)
    ready = dict(poll.poll(timeout_s * 1000))
    return [each for each in sockets if each.fileno() in ready]


def _input_check(connected: socket.socket) -> Callable[[], object]:
    """A faster `readable` for the check before each call: it never waits, and reuses one poll object."""
    if not hasattr(select, "poll"):
        return partial(readable, (connected,), 0)
    poll = select.poll()
    poll.register(connected, select.POLLIN)
    return partial(poll.poll, 0)


def _connect(endpoint: Endpoint, tls: Tls | None, timeout_s: float) -> socket.socket:
    if endpoint.path:
        plain = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        try:
            plain.settimeout(timeout_s)
            plain.connect(endpoint.path)
        except BaseException:
            plain.close()
            raise
    else:
        plain = _connect_tcp(endpoint, timeout_s)
        plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        # TCP keepalive for pooled connections, so that a write does not go to a dead one.
        plain.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        for option, seconds in _KEEPALIVE.items():
            plain.setsockopt(socket.IPPROTO_TCP, option, seconds)
    if tls is None:
        return plain
    try:
        return tls.current().context.wrap_socket(plain, server_hostname=endpoint.host or "localhost")
    except BaseException:
        plain.close()
        raise


def _connect_tcp(endpoint: Endpoint, timeout_s: float) -> socket.socket:
    """Try each address in order. An unreachable one never responds, so each gets an equal share of the timeout."""
    found = socket.getaddrinfo(endpoint.host, endpoint.port, type=socket.SOCK_STREAM)
    failure = OSError("host name has no addresses")
    for *_, address in found:
        # As text, with the zone that a link-local address needs.
        host, port = socket.getnameinfo(address, socket.NI_NUMERICHOST | socket.NI_NUMERICSERV)
        try:
            return socket.create_connection((host, int(port)), timeout_s / len(found))
        except OSError as error:
            if is_from_signal_handler(error):
                raise
            failure = error
    raise failure


def is_from_signal_handler(error: OSError) -> bool:
    """Whether a signal handler raised the error to interrupt the call. Handlers usually raise TimeoutError, as sockets
    do, so the module that raised it decides."""
    trace = error.__traceback__ if isinstance(error, TimeoutError) else None
    while trace is not None and trace.tb_next is not None:
        trace = trace.tb_next
    if trace is None:
        return False
    module = trace.tb_frame.f_globals.get("__name__", "")
    return module not in _SOCKET_MODULES and module.partition(".")[0] not in _SOCKET_MODULES


def reason_of(error: OSError) -> str:
    import ssl  # only failed connections need it here

    if isinstance(error, ssl.SSLCertVerificationError):
        return f"TLS: {error.verify_message}"
    if isinstance(error, ssl.SSLError) and error.reason:
        return f"TLS: {error.reason.lower().replace('_', ' ')}"
    if isinstance(error, ssl.SSLEOFError | ssl.SSLZeroReturnError):  # without a reason on Debian 12's Python
        return f"TLS: {TEXT_TLS_EOF}"
    if isinstance(error, TimeoutError):
        return TEXT_CONNECT_TIMEOUT
    return error.strerror or str(error)
