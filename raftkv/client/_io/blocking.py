"""Connections, waiting and background work for threads.

A call is driven by the thread that makes it: no event loop and no other thread takes part. Each connection serves one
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
"""Connections to one member that stay open between calls, so that a burst does not use up file descriptors for good."""
READ_BYTES: Final = 16 * 1024
"""Asked for at first. A larger buffer would cost more than the whole call."""
LONG_READ_BYTES: Final = 256 * 1024
"""Asked for when an answer is long."""
QUICK_S: Final = 0.001
"""Most answers come in this time. After it a read waits with `poll`. That takes a system call more, but ends in time
also if signals come all the while: with each of them the socket's own timeout begins anew."""
TICK_S: Final = 5.0
"""How often a stream that waits looks whether its connection still lives."""

_LIMITS: Final = Limits(keepalive_interval_s=10.0, keepalive_timeout_s=5.0)
_TIMEVAL: Final = struct.Struct("@ll")
_KEEPALIVE: Final = {socket.TCP_KEEPIDLE: 30, socket.TCP_KEEPINTVL: 10, socket.TCP_KEEPCNT: 3}


class Connection:
    """One socket with HTTP/2 on it. Only one thread at a time may use it."""

    def __init__(self, endpoint: Endpoint, tls: Tls | None, heads: RequestHeads, timeout_s: float) -> None:
        """Connects. Raises OSError, which includes ssl.SSLError and TimeoutError."""
        # What calls use of their channel: see CallOwner.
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
        """Whether it takes another call. Looks at what came since the last one, such as the server's farewell."""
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
            self._go_on(call, time.monotonic() + timeout_s)
        code, text, answer = self._outcome
        if code is not Code.OK:
            raise RpcError(code, text)
        return answer

    def open_stream(self, path: bytes, client: Stream, metadata: Metadata) -> StreamCall:
        """It leaves with what is written next."""
        call = StreamCall(self, path, metadata, None, client)
        self._http2.open(call, self._heads.block(self._http2.writer, path, metadata, None))
        return call

    def wait(self, timeout_s: float) -> bool:
        """Whether there is something to read. What a signal handler raises meanwhile does no harm to the connection."""
        return bool(self._poll.poll(timeout_s * 1000))

    def read(self, timeout_s: float) -> None:
        """Once, after `wait`. Raises OSError."""
        self._set_timeout(timeout_s)
        try:
            self._read(LONG_READ_BYTES)
        except TimeoutError as error:
            if not self._is_tls or _is_of_handler(error):
                raise
            # It was a part of a TLS record, or a record without data.

    def tick(self) -> None:
        """Ping a silent server, or give it up."""
        self._http2.on_tick(time.monotonic())
        self._write()

    def shut_down(self) -> None:
        """Wake the thread that waits for this connection. Any thread may call it."""
        try:
            self._socket.shutdown(socket.SHUT_RDWR)
        except OSError:
            pass  # it is closed already

    def close(self) -> None:
        self._socket.close()
        self._http2.connection_lost()

    def on_call_ended(self) -> None:
        """Nothing waits for a free stream: one call at a time uses the connection."""

    def on_callback_error(self, path: bytes, error: Exception) -> None:
        """A signal handler of the program has raised it, for example to end the call."""
        raise error

    def keep(self, code: Code, text: str, answer: bytes) -> None:
        self._outcome = (code, text, answer)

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
                raise ConnectionError("the server does not answer as a gRPC server does")

    def _go_on(self, call: UnaryCall, deadline: float) -> None:
        """The answer, or what the server allows to send, comes in several parts."""
        while not call.done:
            left_s = deadline - time.monotonic()
            if left_s <= 0:
                raise TimeoutError
            self._set_timeout(left_s)
            self._read(LONG_READ_BYTES)

    def _set_timeout(self, timeout_s: float) -> None:
        """Of one read or write."""
        if timeout_s == self._timeout_s:
            return
        self._timeout_s = timeout_s
        if self._is_tls:
            self._socket.settimeout(timeout_s)
            return
        # Python's own timeout would cost a system call more for each read.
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


def _keep(connection: Connection, code: Code, text: str, answer: bytes) -> None:
    connection.keep(code, text, answer)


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
        plain = _reach(endpoint, timeout_s)
        plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        # The kernel looks after connections that wait in the pool, so that a write does not go to a dead one.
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


def _reach(endpoint: Endpoint, timeout_s: float) -> socket.socket:
    """Try the addresses of the host in turn. One that is cut off never answers, so each has its part of the time."""
    found = socket.getaddrinfo(endpoint.host, endpoint.port, type=socket.SOCK_STREAM)
    failure = OSError("the name has no address")
    for *_, address in found:
        # As text, with the zone that a link-local address needs.
        host, port = socket.getnameinfo(address, socket.NI_NUMERICHOST | socket.NI_NUMERICSERV)
        try:
            return socket.create_connection((host, int(port)), timeout_s / len(found))
        except OSError as error:
            if _is_of_handler(error):
                raise
            failure = error
    raise failure


def _is_of_handler(error: OSError) -> bool:
    """Whether a signal handler of the program has raised it, to end the call. The usual exception for that is also what
    sockets raise, but not in the handler's module."""
    trace = error.__traceback__ if isinstance(error, TimeoutError) else None
    while trace is not None and trace.tb_next is not None:
        trace = trace.tb_next
    return trace is not None and trace.tb_frame.f_globals.get("__name__") not in (__name__, "socket", "ssl")


class Member:
    """One endpoint, with the connections to it that no thread uses now."""

    def __init__(self, endpoint: Endpoint, tls: Tls | None, connect_timeout_s: float) -> None:
        self.endpoint: Final = endpoint
        self._tls: Final = tls if endpoint.is_tls else None
        self._connect_timeout_s: Final = connect_timeout_s
        authority = "localhost" if endpoint.path else str(endpoint).partition("://")[2]
        self._heads: Final = RequestHeads(authority, "raftkv-client", is_tls=endpoint.is_tls)
        self._idle: list[Connection] = []
        self._closed = 0
        """How often `close` was called."""
        _of_this_process.add(self)

    def unary(self, path: bytes, message: bytes, timeout_s: float, metadata: Metadata) -> bytes:
        """Raises RpcError. Its text begins with TEXT_NOT_SENT if the request has not left this process."""
        closed = self._closed
        connection = self._borrow(timeout_s)
        try:
            answer = connection.unary(path, message, timeout_s, metadata)
        except RpcError:
            self._give_back(connection, closed)
            raise
        except TimeoutError as error:
            connection.close()
            if _is_of_handler(error):
                raise
            raise RpcError(Code.DEADLINE_EXCEEDED, TEXT_DEADLINE) from None
        except OSError as error:
            connection.close()
            raise RpcError(Code.UNAVAILABLE, f"error reading from server: {error.strerror or error}") from error
        except BaseException:
            connection.close()
            raise
        self._give_back(connection, closed)
        return answer

    def stream(self, path: bytes, metadata: Metadata) -> Stream:
        """Raises RpcError."""
        return Stream(self._connect(self._connect_timeout_s), path, metadata)

    def forget(self) -> None:
        self._close_idle()

    def close(self) -> None:
        """Close what no thread uses now. Threads close the others after their calls."""
        self._closed += 1
        self._close_idle()

    def _borrow(self, timeout_s: float) -> Connection:
        """An idle connection, or a new one. Raises RpcError."""
        while (connection := self._take()) is not None:
            if connection.is_usable:
                return connection
            connection.close()
        return self._connect(timeout_s)

    def _give_back(self, connection: Connection, closed: int) -> None:
        """`closed`: as it was before the call."""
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
            if _is_of_handler(error):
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
    def forget(self) -> None:
        """After a fork: the sockets belong to the parent process, and its other threads are not here."""


_of_this_process: Final[weakref.WeakSet[_Inherited]] = weakref.WeakSet()


def _after_fork() -> None:
    for each in list(_of_this_process):
        each.forget()


os.register_at_fork(after_in_child=_after_fork)


class Stream:
    """A stream in both directions, on a connection of its own. The thread that receives drives it."""

    def __init__(self, connection: Connection, path: bytes, metadata: Metadata) -> None:
        self._connection: Final = connection
        self._messages: deque[bytes] = deque()
        self._end: RpcError | None = None
        self._call: Final = connection.open_stream(path, self, metadata)
        _of_this_process.add(self)

    def send(self, message: bytes) -> None:
        self._call.send(message)
        self._drive(self._connection._write)

    def half_close(self) -> None:
        self._call.half_close()
        self._drive(self._connection._write)

    def receive(self, timeout_s: float | None = None) -> bytes | None:
        """The next message, or None if none came in time.

        Raises RpcError when the stream has ended, with the code OK if the server ended it without an error."""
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
        """End the stream. Whoever waits for a message gets an RpcError. Any thread may call it."""
        self._connection.shut_down()

    def close(self) -> None:
        self._connection.close()

    forget = close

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
            self._give_up(f"error reading from server: {error.strerror or error}")
            if _is_of_handler(error):
                raise
        except BaseException:
            # A signal handler has raised it, and what was just read may be lost.
            self._give_up("interrupted")
            raise

    def _give_up(self, why: str) -> None:
        self._connection.close()
        if self._end is None:
            self._end = RpcError(Code.UNAVAILABLE, why)


class Mutex:
    """One thread at a time."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        _of_this_process.add(self)

    def forget(self) -> None:
        self._lock = threading.Lock()

    def acquire(self, timeout_s: float) -> bool:
        """False if it is not free in time."""
        return self._lock.acquire(timeout=timeout_s)

    def release(self) -> None:
        self._lock.release()


def to_the_end(work: Callable[[], None]) -> None:
    """Do this work. A thread cannot be cancelled."""
    work()


def in_thread(work: Callable[[], T]) -> T:
    """Do this work. Here the caller is a thread already."""
    return work()


class Background:
    """Work that goes on beside the caller's, until it ends by itself."""

    def __init__(self, work: Callable[[], None], name: str) -> None:
        self._thread: Final = threading.Thread(target=work, name=name, daemon=True)
        self._thread.start()

    def cancel(self) -> None:
        """The caller has told the work to end. A thread cannot be interrupted: it notices when its call returns."""
