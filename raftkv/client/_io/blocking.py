"""Connections, waiting and background work for threads.

A call is driven by the thread that makes it: no event loop or other thread is involved. Each connection serves one
thread at a time, and waits in a pool between calls.
"""

from __future__ import annotations

import os
import select
import socket
import struct
import threading
import time
import weakref
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Final, Protocol, TypeVar

from raftkv.client._errors import TEXT_NOT_SENT
from raftkv.rpc.codes import Code, RpcError
from raftkv.rpc.deadlines import Deadlines
from raftkv.rpc.grpc.client_call import StreamCall, UnaryCall
from raftkv.rpc.grpc.client_connection import ClientConnection
from raftkv.rpc.grpc.request_heads import RequestHeads
from raftkv.rpc.limits import Limits
from raftkv.rpc.service import TEXT_DEADLINE
from raftkv.rpc.stats import Stats

if TYPE_CHECKING:
    from raftkv.client._endpoints import Endpoint
    from raftkv.rpc.grpc.client_call import Metadata
    from raftkv.rpc.tls.contexts import Tls

T = TypeVar("T")

sleep: Final = time.sleep
Signal: Final = threading.Event

MAX_IDLE: Final = 64
"""Idle connections kept per member, so that a burst does not hold file descriptors forever."""
READ_BYTES: Final = 16 * 1024
"""Size of the first read. Allocating a larger buffer would cost more than the whole call."""
LONG_READ_BYTES: Final = 256 * 1024
"""Size of further reads of a large response."""
QUICK_S: Final = 0.001
"""Most responses arrive within this time. After it, a read waits with `poll`. That costs an extra system call, but
times out even under a stream of signals, each of which restarts the socket's own timeout."""
TICK_S: Final = 5.0
"""How often a waiting stream checks that its connection is alive."""

_LIMITS: Final = Limits(keepalive_interval_s=10.0, keepalive_timeout_s=5.0)
_TIMEVAL: Final = struct.Struct("@ll")
_KEEPALIVE: Final = {socket.TCP_KEEPIDLE: 30, socket.TCP_KEEPINTVL: 10, socket.TCP_KEEPCNT: 3}


class Connection:
    """One HTTP/2 socket. Only one thread at a time may use it."""

    def __init__(self, endpoint: Endpoint, tls: Tls | None, heads: RequestHeads, timeout_s: float) -> None:
        """Connects. Raises OSError, which includes ssl.SSLError and TimeoutError."""
        # The CallOwner interface.
        self.limits: Final = _LIMITS
        self.deadlines: Final = Deadlines(_nothing)
        self.max_message_bytes: Final = 2**31 - 1

        self._heads: Final = heads
        self._is_tls: Final = tls is not None
        self._outcome: tuple[Code, str, bytes] = (Code.UNKNOWN, "", b"")
        self._is_ready = False
        self._has_output = False
        self._timeout_s = -1.0
        self._socket: Final = _connect(endpoint, tls, timeout_s)
        try:
            self._poll: Final = select.poll()
            self._poll.register(self._socket, select.POLLIN)
            self._http2: Final = ClientConnection(_LIMITS, Stats(), self._on_output, self._on_ready, time.monotonic())
            self._wait_for_settings(timeout_s)
        except BaseException:
            self._socket.close()
            raise

    @property
    def is_usable(self) -> bool:
        """Whether it accepts another call. First processes what has arrived since the last one, such as a GOAWAY."""
        while self._http2.usable and self._poll.poll(0):
            self._set_timeout(0.001)
            try:
                self._read()
            except TimeoutError:
                pass
            except OSError:
                return False
        return self._http2.usable

    def unary(self, path: bytes, message: bytes, timeout_s: float, metadata: Metadata) -> bytes:
        """Raises RpcError. After any other exception the connection must be closed."""
        call = UnaryCall(self, path, metadata, None, message, _keep, self)
        http2 = self._http2
        http2.open(call, self._heads.block(http2.writer, path, metadata, timeout_s))
        if timeout_s != self._timeout_s:
            self._set_timeout(timeout_s)
        self._write()
        self._read()
        if not call.done:
            self._read_rest(call, time.monotonic() + timeout_s)
        code, text, response = self._outcome
        if code is not Code.OK:
            raise RpcError(code, text)
        return response

    def open_stream(self, path: bytes, client: Stream, metadata: Metadata) -> StreamCall:
        """The request is sent with the next write."""
        call = StreamCall(self, path, metadata, None, client)
        self._http2.open(call, self._heads.block(self._http2.writer, path, metadata, None))
        return call

    def wait(self, timeout_s: float) -> bool:
        """Whether there is something to read. An exception from a signal handler leaves the connection intact."""
        return bool(self._poll.poll(timeout_s * 1000))

    def read(self, timeout_s: float) -> None:
        """Read once, after `wait`. Raises OSError."""
        self._set_timeout(timeout_s)
        try:
            self._read(LONG_READ_BYTES)
        except TimeoutError as error:
            if not self._is_tls or _is_from_signal_handler(error):
                raise
            # Only part of a TLS record arrived, or a record without data.

    def tick(self) -> None:
        """Ping an idle server, or disconnect if it has not responded."""
        self._http2.on_tick(time.monotonic())
        self._write()

    def shut_down(self) -> None:
        """Wake the thread that waits for this connection. Any thread may call it."""
        try:
            self._socket.shutdown(socket.SHUT_RDWR)
        except OSError:
            pass  # already closed

    def close(self) -> None:
        self._socket.close()
        self._http2.connection_lost()

    def on_call_ended(self) -> None:
        """Nothing waits for a free stream: one call at a time uses the connection."""

    def on_callback_error(self, path: bytes, error: Exception) -> None:
        """Raised by a signal handler of the program, for example to interrupt the call."""
        raise error

    def keep(self, code: Code, text: str, response: bytes) -> None:
        self._outcome = (code, text, response)

    # --- internal

    def _on_output(self) -> None:
        self._has_output = True

    def _on_ready(self) -> None:
        self._is_ready = True

    def _wait_for_settings(self, timeout_s: float) -> None:
        deadline = time.monotonic() + timeout_s
        self._set_timeout(timeout_s)
        self._write()
        while not self._is_ready:
            self._read()
            if not self._is_ready and (not self._http2.usable or time.monotonic() > deadline):
                raise ConnectionError("the server did not respond as a gRPC server")

    def _read_rest(self, call: UnaryCall, deadline: float) -> None:
        """Keep reading: the response, or the window updates for the request, need several reads."""
        while not call.done:
            left_s = deadline - time.monotonic()
            if left_s <= 0:
                raise TimeoutError
            self._set_timeout(left_s)
            self._read(LONG_READ_BYTES)

    def _set_timeout(self, timeout_s: float) -> None:
        """Set the timeout of each read and write."""
        if timeout_s == self._timeout_s:
            return
        self._timeout_s = timeout_s
        if self._is_tls:
            self._socket.settimeout(timeout_s)
            return
        # Python's own timeout would cost an extra system call for each read.
        self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVTIMEO, _timeval(min(timeout_s, QUICK_S)))
        self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_SNDTIMEO, _timeval(timeout_s))

    def _write(self) -> None:
        while self._has_output:
            self._has_output = False
            data = self._http2.take_output()
            if data:
                try:
                    self._socket.sendall(data)
                except BlockingIOError:
                    raise TimeoutError from None

    def _read(self, size: int = READ_BYTES) -> None:
        try:
            data = self._socket.recv(size)
        except BlockingIOError:
            left_s = self._timeout_s - QUICK_S
            if left_s <= 0 or not self._poll.poll(left_s * 1000):
                raise TimeoutError from None
            data = self._socket.recv(size)
        if data:
            self._http2.receive_data(data, time.monotonic())
            if self._has_output:
                self._write()
        else:
            self._http2.connection_lost()


def _keep(connection: Connection, code: Code, text: str, response: bytes) -> None:
    connection.keep(code, text, response)


def _nothing() -> None: ...


def _timeval(seconds: float) -> bytes:
    whole = int(seconds)
    return _TIMEVAL.pack(whole, max(int((seconds - whole) * 1e6), 1))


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
        plain.settimeout(None)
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
            if _is_from_signal_handler(error):
                raise
            failure = error
    raise failure


def _is_from_signal_handler(error: OSError) -> bool:
    """Whether a signal handler raised the error to interrupt the call. Handlers usually raise TimeoutError, as sockets
    do, so the module that raised it decides."""
    trace = error.__traceback__ if isinstance(error, TimeoutError) else None
    while trace is not None and trace.tb_next is not None:
        trace = trace.tb_next
    return trace is not None and trace.tb_frame.f_globals.get("__name__") not in (__name__, "socket", "ssl")


class Member:
    """One endpoint, with its pool of idle connections."""

    def __init__(self, endpoint: Endpoint, tls: Tls | None, connect_timeout_s: float) -> None:
        self.endpoint: Final = endpoint
        self._tls: Final = tls if endpoint.is_tls else None
        self._connect_timeout_s: Final = connect_timeout_s
        authority = "localhost" if endpoint.path else str(endpoint).partition("://")[2]
        self._heads: Final = RequestHeads(authority, "raftkv-client", is_tls=endpoint.is_tls)
        self._idle: list[Connection] = []
        self._closed = 0
        """How many times `close` was called."""
        _fork_sensitive.add(self)

    def unary(self, path: bytes, message: bytes, timeout_s: float, metadata: Metadata) -> bytes:
        """Raises RpcError. Its text starts with TEXT_NOT_SENT if the request has not left this process."""
        closed = self._closed
        connection = self._borrow(timeout_s)
        try:
            response = connection.unary(path, message, timeout_s, metadata)
        except RpcError:
            self._release(connection, closed)
            raise
        except TimeoutError as error:
            connection.close()
            if _is_from_signal_handler(error):
                raise
            raise RpcError(Code.DEADLINE_EXCEEDED, TEXT_DEADLINE) from None
        except OSError as error:
            connection.close()
            raise RpcError(Code.UNAVAILABLE, f"error reading from server: {error.strerror or error}") from error
        except BaseException:
            connection.close()
            raise
        self._release(connection, closed)
        return response

    def stream(self, path: bytes, metadata: Metadata) -> Stream:
        """Raises RpcError."""
        return Stream(self._connect(self._connect_timeout_s), path, metadata)

    def reset_after_fork(self) -> None:
        self._close_idle()

    def close(self) -> None:
        """Close the idle connections. Threads close the others after their calls."""
        self._closed += 1
        self._close_idle()

    def _borrow(self, timeout_s: float) -> Connection:
        """An idle connection, or a new one. Raises RpcError."""
        while (connection := self._take()) is not None:
            if connection.is_usable:
                return connection
            connection.close()
        return self._connect(timeout_s)

    def _release(self, connection: Connection, closed: int) -> None:
        """Return a connection to the pool. `closed`: the value of `_closed` before the call."""
        self._idle.append(connection)
        if len(self._idle) > MAX_IDLE and (surplus := self._take()) is not None:
            surplus.close()
        if closed != self._closed:
            self._close_idle()

    def _close_idle(self) -> None:
        while (connection := self._take()) is not None:
            connection.close()

    def _take(self) -> Connection | None:
        try:
            return self._idle.pop()
        except IndexError:
            return None

    def _connect(self, timeout_s: float) -> Connection:
        """Raises RpcError."""
        try:
            return Connection(self.endpoint, self._tls, self._heads, min(timeout_s, self._connect_timeout_s))
        except OSError as error:
            if _is_from_signal_handler(error):
                raise
            why = f"connecting to {self.endpoint}: {_reason(error)}"
            raise RpcError(Code.UNAVAILABLE, f"{TEXT_NOT_SENT}: {why}") from error


def _reason(error: OSError) -> str:
    import ssl  # only failed connections need it here

    if isinstance(error, ssl.SSLCertVerificationError):
        return f"TLS: {error.verify_message}"
    if isinstance(error, ssl.SSLError) and error.reason:
        return f"TLS: {error.reason.lower().replace('_', ' ')}"
    if isinstance(error, TimeoutError):
        return "timed out"
    return error.strerror or str(error)


class _Inherited(Protocol):
    def reset_after_fork(self) -> None:
        """After a fork: the sockets belong to the parent process, and its other threads do not exist here."""


_fork_sensitive: Final[weakref.WeakSet[_Inherited]] = weakref.WeakSet()


def _after_fork() -> None:
    for each in list(_fork_sensitive):
        each.reset_after_fork()


os.register_at_fork(after_in_child=_after_fork)


class Stream:
    """A bidirectional stream on its own connection, driven by the receiving thread."""

    def __init__(self, connection: Connection, path: bytes, metadata: Metadata) -> None:
        self._connection: Final = connection
        self._messages: deque[bytes] = deque()
        self._end: RpcError | None = None
        self._call: Final = connection.open_stream(path, self, metadata)
        _fork_sensitive.add(self)

    def send(self, message: bytes) -> None:
        self._call.send(message)
        self._drive(self._connection._write)

    def half_close(self) -> None:
        self._call.half_close()
        self._drive(self._connection._write)

    def receive(self, timeout_s: float | None = None) -> bytes | None:
        """The next message, or None if none arrived in time.

        Raises RpcError when the stream has closed, with the code OK if the server closed it without an error."""
        deadline = None if timeout_s is None else time.monotonic() + timeout_s
        left_s = TICK_S if timeout_s is None else min(timeout_s, TICK_S)
        while not self._messages:
            if self._end is not None:
                raise self._end
            if left_s < 0:
                return None
            if self._connection.wait(left_s):
                self._drive(partial(self._connection.read, max(left_s, QUICK_S)))
            else:
                self._drive(self._connection.tick)
            left_s = TICK_S if deadline is None else min(deadline - time.monotonic(), TICK_S)
        return self._messages.popleft()

    def cancel(self) -> None:
        """Cancel the stream from any thread. A pending `receive` raises RpcError."""
        self._connection.shut_down()

    def close(self) -> None:
        self._connection.close()

    reset_after_fork = close

    def on_message(self, message: bytes) -> None:
        self._messages.append(message)

    def on_writable(self) -> None:
        """Requests on streams are few and small."""

    def on_closed(self, code: Code, text: str) -> None:
        self._end = RpcError(code, text)

    def _drive(self, step: Callable[[], None]) -> None:
        try:
            step()
        except OSError as error:
            self._fail(f"error reading from server: {error.strerror or error}")
            if _is_from_signal_handler(error):
                raise
        except BaseException:
            # Raised by a signal handler; what was just read may be lost.
            self._fail("interrupted")
            raise

    def _fail(self, why: str) -> None:
        self._connection.close()
        if self._end is None:
            self._end = RpcError(Code.UNAVAILABLE, why)


class Mutex:
    """A lock that is reset after a fork."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        _fork_sensitive.add(self)

    def reset_after_fork(self) -> None:
        self._lock = threading.Lock()

    def acquire(self, timeout_s: float) -> bool:
        """False if it is not free in time."""
        return self._lock.acquire(timeout=timeout_s)

    def release(self) -> None:
        self._lock.release()


def run_to_completion(work: Callable[[], None]) -> None:
    """Run `work`. A thread cannot be cancelled, so it always completes."""
    work()


def in_thread(work: Callable[[], T]) -> T:
    """Run `work` directly: the caller is allowed to block."""
    return work()


class Background:
    """A background thread that runs until `work` returns."""

    def __init__(self, work: Callable[[], None], name: str) -> None:
        self._thread: Final = threading.Thread(target=work, name=name, daemon=True)
        self._thread.start()

    def cancel(self) -> None:
        """Nothing to do: the caller has signalled the thread to stop, and it notices when its call returns."""
