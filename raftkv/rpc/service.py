"""The interfaces of services and calls, shared by the native server and the grpcio server.

A service is a table from path to handler. Handlers run to completion on the event loop and get messages as bytes. Knows
nothing of frames, sockets or either server's classes.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from enum import Enum
from typing import Any, Final, NamedTuple, Protocol, TypeAlias

from raftkv.rpc.codes import Code
from raftkv.rpc.stats import Stats
from raftkv.scheduler import Flow

TEXT_DEADLINE: Final = "context deadline exceeded"
TEXT_CANCELLED: Final = "context canceled"
"""The texts that Go clients know for an expired and a cancelled context. They compare them, so never change them."""

Release: TypeAlias = Callable[[int], None]
"""release(size_bytes): this many more bytes of a budgeted message no longer take memory here, because the kernel has
them or because they will never be sent. May be called while the message is still being sent, even before
`reply_in_parts` or `send_counted` returns. The calls add up to the size of the message, plus perhaps its framing."""


class MethodKind(Enum):
    UNARY = "unary"
    SERVER_STREAM = "server_stream"
    """One request, many responses. The server checks that there is exactly one request."""
    BIDI = "bidi"


class Call(Protocol):
    """One request being served. Both servers give handlers an object with this interface.

    Once the call is over, for whatever reason, `reply`, `fail`, `send` and `finish` do nothing: a handler that responds
    late need not check first.
    """

    identity: Any
    """The caller's identity, set by the layers above. None at first."""

    @property
    def method(self) -> Method: ...

    @property
    def peer(self) -> str:
        """`host:port` of the client, or the empty string on a Unix socket."""

    @property
    def tls_common_name(self) -> str | None:
        """Common name of the verified client certificate, empty if it has none. None without a certificate."""

    @property
    def flow(self) -> Flow | None:
        """The connection's share of the event loop. None if its work is never deferred, as that of a peer."""

    @property
    def deadline(self) -> float | None:
        """In the event loop's time. None if the client set no deadline."""

    @property
    def cancelled(self) -> bool:
        """True once the client no longer waits for the response: it reset the call, the deadline passed, or the
        connection was lost."""

    @property
    def queued_bytes(self) -> int:
        """Stream messages accepted by `send` that the connection has not yet taken."""

    def metadata(self, key: str) -> str | None:
        """The first value of a lower-case key, or None.

        Bytes that are not UTF-8 appear as lone surrogates (`surrogateescape`), so that a handler can recognise them.
        """

    def when_closed(self, callback: Callable[[], None]) -> None:
        """For a unary handler that responds later: call `callback` once if the call ends without a `reply`, or
        immediately if it is already over.

        A stream has its receiver for that. If the handler itself ends the call, the callback runs inside `fail`.
        """

    def reply(self, message: bytes) -> None:
        """Respond to a unary call with OK."""

    def reply_in_parts(self, parts: list[bytes], release: Release) -> None:
        """Like `reply`, for a large message in parts, each of which is freed as soon as it is sent. The call takes
        ownership of the list and empties it.

        Fields must be in field number order. A part holds whole fields, or else only the beginning of one field with a
        message, which ends with a later part. The same rules hold inside that message.
        """

    def fail(self, code: Code, text: str) -> None:
        """Fail the call with an error."""

    def send(self, message: bytes) -> bool:
        """Queue one stream message. False: the queue is above the high watermark; stop until `on_writable`."""

    def send_counted(self, message: bytes, release: Release) -> bool:
        """Like `send`, for a message whose bytes count towards a memory budget."""

    def cut_off(self) -> None:
        """Drop a client that does not read. The first call resets the stream, the second closes the connection."""

    def finish(self) -> None:
        """Finish a stream with OK, after everything queued."""


class CallContext:
    """Base class of what waits for Raft on behalf of a call, if that needs more than the call itself."""

    __slots__ = ("call",)

    call: Call

    @property
    def cancelled(self) -> bool:
        return self.call.cancelled


class StreamReceiver(Protocol):
    """The handler's side of a stream."""

    def on_message(self, message: bytes) -> None: ...

    def on_half_close(self) -> None:
        """The client will send nothing more."""

    def on_closed(self) -> None:
        """The call is over: reset, deadline, connection lost, or ended by us. Called exactly once.

        If the handler itself ends the call, this runs inside `finish` or `fail`.
        """

    def on_writable(self) -> None:
        """The queue fell below the low watermark after `send` had returned False."""


class UnaryWaiter:
    """Stands in for the receiver of a unary call whose handler responds later: only `on_closed` can occur."""

    __slots__ = ("on_closed",)

    def __init__(self, on_closed: Callable[[], None]) -> None:
        self.on_closed = on_closed

    def on_message(self, message: bytes) -> None: ...

    def on_half_close(self) -> None: ...

    def on_writable(self) -> None: ...


UnaryHandler = Callable[[Call, bytes], None]
StreamHandler = Callable[[Call], StreamReceiver]

Admit = Callable[[Callable[[str], str | None]], tuple[Code, str] | None]
"""admit(metadata): why a call with this metadata (`Call.metadata`) is rejected, or None. It must depend on nothing
else, because the result is cached with the request head. Only UNAVAILABLE is decided again for each connection."""


class Method(NamedTuple):
    """`path` is `/package.Service/Method`. UNARY methods have a `UnaryHandler`, all others a `StreamHandler`."""

    path: str
    kind: MethodKind
    handler: UnaryHandler | StreamHandler
    admit: Admit | None = None
    """Called before the handler."""
    on_error: Callable[[Exception], tuple[Code, str] | None] | None = None
    """Gets what the handler raises, and returns the status for the call. None: the exception is a bug."""
    is_write: bool = False
    """Once it has a response, it may have changed something."""
    is_budgeted: bool = False
    """A large request waits for `Limits.request_budget_bytes`. Only for unary calls that end soon."""

    def undelivered(self, code: Code, text: str) -> tuple[Code, str]:
        """The status for a response that cannot be sent. For a write, it must not say that nothing has changed."""
        if self.is_write:
            return Code.UNKNOWN, f"the request was executed, but its response was dropped: {text}"
        return code, text

    def status_for(self, error: Exception) -> tuple[Code, str] | None:
        return None if self.on_error is None else self.on_error(error)


def fail_after_exception(call: Call, error: Exception, stats: Stats) -> None:
    """A handler has raised `error`. That is usually a bug, but must not affect other calls."""
    status = call.method.status_for(error)
    if status is None:
        import logging  # slow to load, and clients import this module too

        stats.handler_errors += 1
        fields = {"method": call.method.path, "peer": call.peer}
        logging.getLogger(__name__).error("request handler raised an exception", exc_info=error, extra={"kv": fields})
        status = (Code.INTERNAL, "internal error")
    call.fail(status[0], status[1])


Routes = Mapping[bytes, Method]
"""From the `:path` on the wire to the method."""


class Service:
    """A named group of methods, declared once: `Service("etcdserverpb.KV").unary("Put", kv.put)`."""

    def __init__(self, name: str) -> None:
        self.name: Final = name
        self.methods: Final[list[Method]] = []

    def unary(self, method: str, handler: UnaryHandler) -> Service:
        return self._add(method, MethodKind.UNARY, handler)

    def server_stream(self, method: str, handler: StreamHandler) -> Service:
        return self._add(method, MethodKind.SERVER_STREAM, handler)

    def bidi(self, method: str, handler: StreamHandler) -> Service:
        return self._add(method, MethodKind.BIDI, handler)

    def _add(self, method: str, kind: MethodKind, handler: UnaryHandler | StreamHandler) -> Service:
        self.methods.append(Method(f"/{self.name}/{method}", kind, handler))
        return self


def build_routes(services: Iterable[Service]) -> Routes:
    """Merge services into one table. Raises ValueError when two claim the same path."""
    routes: dict[bytes, Method] = {}
    for service in services:
        for method in service.methods:
            if routes.setdefault(method.path.encode(), method) is not method:
                raise ValueError(f"path served twice: {method.path}")
    return routes


def unimplemented_text(routes: Routes, path: bytes) -> str:
    """grpc-go's text for a path that is not served."""
    text = path.decode("utf-8", "replace")
    service, slash, method = text.removeprefix("/").rpartition("/")
    if not slash or not text.startswith("/"):
        return f'malformed method name: "{text}"'
    prefix = f"/{service}/".encode()
    if any(known.startswith(prefix) for known in routes):
        return f"unknown method {method} for service {service}"
    return f"unknown service {service}"
