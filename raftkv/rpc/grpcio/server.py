"""Serves the same routes with a stock grpcio server, as a reference and an alternative (`--rpc-server=grpcio`).

Needs `async def`, unlike the rest of rpc, because grpc.aio has no callbacks. grpcio is an optional dependency: it is
imported when a server is created.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final, cast
from urllib.parse import unquote

from raftkv.rpc.codes import Code
from raftkv.rpc.limits import DEFAULT_LIMITS, Limits
from raftkv.rpc.service import (
    TEXT_DEADLINE,
    Method,
    MethodKind,
    Release,
    Routes,
    StreamHandler,
    StreamReceiver,
    UnaryHandler,
    UnaryWaiter,
    fail_after_exception,
    unimplemented_text,
)
from raftkv.rpc.stats import Stats

if TYPE_CHECKING:
    from raftkv.rpc.grpcio.tls import GrpcioTls
    from raftkv.rpc.tls.contexts import Tls


MAX_PENDING_REQUESTS: Final = 50_000
"""Default of grpcio: 1000."""


def server_options(limits: Limits, *, reuse_port: bool = False) -> list[tuple[str, int]]:
    """Channel arguments that make grpcio behave like etcd."""
    pings = limits.keepalive_interval_s > 0 and limits.keepalive_timeout_s > 0
    interval_ms = int(limits.keepalive_interval_s * 1000) if pings else 2**31 - 1
    return [
        ("grpc.max_receive_message_length", limits.max_message_bytes),
        ("grpc.max_send_message_length", -1),
        ("grpc.http2.min_recv_ping_interval_without_data_ms", int(limits.keepalive_min_time_s * 1000)),
        ("grpc.http2.max_ping_strikes", 2),
        ("grpc.keepalive_time_ms", interval_ms),
        ("grpc.keepalive_timeout_ms", int(limits.keepalive_timeout_s * 1000)),
        ("grpc.max_concurrent_streams", min(limits.max_concurrent_streams, 2**31 - 1)),
        ("grpc.so_reuseport", int(reuse_port)),
        # Above the first limit grpcio drops waiting calls at random, which must not happen in a burst.
        ("grpc.server.max_pending_requests", MAX_PENDING_REQUESTS),
        ("grpc.server.max_pending_requests_hard_limit", 2 * MAX_PENDING_REQUESTS),
    ]


class GrpcioServer:
    """Serves routes with grpc.aio in the running event loop. Its ports do not serve HTTP/1.1."""

    def __init__(
        self, routes: Routes, limits: Limits = DEFAULT_LIMITS, stats: Stats | None = None, *, reuse_port: bool = False
    ) -> None:
        import grpc

        self._routes: Final = routes
        self.limits: Final = limits
        self.stats: Final = stats if stats is not None else Stats()
        self._server: Final = grpc.aio.server(options=server_options(limits, reuse_port=reuse_port))
        self._server.add_generic_rpc_handlers((_make_generic_handler(self),))
        self._tls: GrpcioTls | None = None
        self._watching: asyncio.Task[None] | None = None

    def add_port(self, address: str, tls: Tls | None = None) -> int:
        """Bind `host:port` or `unix:path`, and return the port. Raises RuntimeError if that fails."""
        if tls is None:
            return int(self._server.add_insecure_port(address))
        # Imported lazily: it takes 12 MB of memory, which a server without TLS does not need.
        from raftkv.rpc.grpcio.tls import GrpcioTls

        self._tls = self._tls or GrpcioTls(tls)
        port = int(self._server.add_secure_port(address, self._tls.credentials()))
        self._tls.listening.add(address.removeprefix("unix:") if address.startswith("unix:") else port)
        return port

    @property
    def has_tls(self) -> bool:
        return self._tls is not None

    def rejection(self, peer: str, auth_context: Mapping[str, Sequence[bytes]]) -> str | None:
        """Why the client's certificate is rejected, or None."""
        return None if self._tls is None else self._tls.rejection(peer, auth_context)

    async def start(self) -> None:
        await self._server.start()
        if self._tls is not None:
            self._watching = asyncio.create_task(self._tls.watch())

    async def drain(self) -> None:
        """Stop accepting, let open calls finish, and cancel what is still open after drain_timeout_s."""
        await self._stop(self.limits.drain_timeout_s)

    async def close(self) -> None:
        await self._stop(None)

    async def _stop(self, grace_s: float | None) -> None:
        if self._watching is not None:
            self._watching.cancel()
        await self._server.stop(grace_s)

    def handler_for(self, path: str) -> Any:
        """The grpcio method handler of a path. For an unknown path it rejects the call."""
        import grpc

        method = self._routes.get(path.encode())
        if method is None:
            return grpc.stream_stream_rpc_method_handler(self._rejection(path))
        if method.kind is MethodKind.UNARY:
            return grpc.unary_unary_rpc_method_handler(self._unary(method))
        if method.kind is MethodKind.SERVER_STREAM:
            return grpc.unary_stream_rpc_method_handler(self._server_stream(method))
        return grpc.stream_stream_rpc_method_handler(self._bidi(method))

    def _rejection(self, path: str) -> Callable[[Any, Any], Awaitable[None]]:
        async def reject(requests: Any, context: Any) -> None:
            self.stats.calls_rejected += 1
            await context.abort(_status(Code.UNIMPLEMENTED), unimplemented_text(self._routes, path.encode()))

        return reject

    def _unary(self, method: Method) -> Callable[[bytes, Any], Awaitable[bytes]]:
        handler = cast(UnaryHandler, method.handler)

        async def serve(request: bytes, context: Any) -> bytes:
            call = _GrpcioCall(self, method, context)
            call.stats.received += 1
            try:
                if call.admitted():
                    call.guard(handler, call, request)
                await call.wait_ended()
                await call.abort_if_failed(context)
                return call.take_reply()
            finally:
                call.on_over(context)

        return serve

    def _server_stream(self, method: Method) -> Callable[[bytes, Any], Awaitable[None]]:
        async def serve(request: bytes, context: Any) -> None:
            async def one() -> AsyncIterator[bytes]:
                yield request

            await _serve_stream(_GrpcioCall(self, method, context), context, one())

        return serve

    def _bidi(self, method: Method) -> Callable[[AsyncIterator[bytes], Any], Awaitable[None]]:
        async def serve(requests: AsyncIterator[bytes], context: Any) -> None:
            await _serve_stream(_GrpcioCall(self, method, context), context, requests)

        return serve


def _make_generic_handler(server: GrpcioServer) -> Any:
    import grpc

    class Handler(grpc.GenericRpcHandler):  # type: ignore[misc]  # grpcio is untyped
        def service(self, details: Any) -> Any:
            return server.handler_for(details.method)

    return Handler()


async def _serve_stream(call: _GrpcioCall, context: Any, requests: AsyncIterator[bytes]) -> None:
    """Pass requests to the receiver as they arrive, and messages to the client as fast as it reads them."""
    if call.admitted():
        call.set_receiver(call.guard(cast(StreamHandler, call.method.handler), call))
    reading = asyncio.ensure_future(_read_requests(call, requests))
    try:
        while (message := await call.next_message()) is not None:
            await context.write(message)
            call.on_written(len(message))
        await call.abort_if_failed(context)
    finally:
        reading.cancel()
        call.on_over(context)


async def _read_requests(call: _GrpcioCall, requests: AsyncIterator[bytes]) -> None:
    async for message in requests:
        if call.done or call.receiver is None:
            return
        call.stats.received += 1
        call.guard(call.receiver.on_message, message)
    if not call.done and call.receiver is not None:
        call.guard(call.receiver.on_half_close)


class _GrpcioCall:
    """A `raftkv.rpc.service.Call` based on a grpc.aio servicer context.

    It copies what it needs and does not keep the context. grpcio frees the call when its coroutine ends, and using the
    context after that is a segmentation fault. But a handler can outlive its call, as when a put commits too late.
    """

    flow = None
    """grpcio reads the sockets, so there is no input to defer."""

    def __init__(self, server: GrpcioServer, method: Method, context: Any) -> None:
        self._server = server
        self.method = method
        self._peer = str(context.peer())
        self._auth_context: Mapping[str, Sequence[bytes]] = context.auth_context() if server.has_tls else {}
        self._metadata: dict[str, str] = {}
        for name, value in context.invocation_metadata() or ():
            text = value if isinstance(value, str) else value.decode("utf-8", "surrogateescape")
            self._metadata.setdefault(name, text)
        self.stats = server.stats.of_method(method.path.encode(), self.metadata("client-api-version"))
        self.stats.started += 1
        self.receiver: StreamReceiver | None = None
        self.cancelled = False
        self.done = False
        """The status is decided."""
        self.queued_bytes = 0
        self.identity: Any = None
        left_s = context.time_remaining()
        self.deadline: float | None = None
        if left_s is not None:
            self.deadline = asyncio.get_running_loop().time() + left_s
        self._queue: deque[bytes] = deque()
        """Bounded by the handler: `send` returns False above the high watermark."""
        self._throttled = False
        self._release: Callable[[], None] | None = None
        """Returns the bytes of a large response to their budget."""
        self._failure: tuple[Code, str] | None = None
        self._changed = asyncio.Event()
        """A message was queued, or the handler finished the call."""

    # --- called by handlers

    @property
    def peer(self) -> str:
        family, _, address = unquote(self._peer).partition(":")
        return address if family in ("ipv4", "ipv6") else ""

    @property
    def tls_common_name(self) -> str | None:
        if "x509_pem_cert" not in self._auth_context:
            return None
        from raftkv.rpc.grpcio.tls import common_name_in

        return common_name_in(self._auth_context)

    def metadata(self, key: str) -> str | None:
        return self._metadata.get(key)

    def when_closed(self, callback: Callable[[], None]) -> None:
        if self.done:
            callback()
        else:
            self.receiver = UnaryWaiter(callback)

    def reply(self, message: bytes) -> None:
        if not self.done:
            self.receiver = None  # a UnaryWaiter, if any: it must not be called after a reply
            self._queue.append(message)
            self.stats.sent += 1
            self._settle(Code.OK)

    def reply_in_parts(self, parts: list[bytes], release: Release) -> None:
        size = sum(map(len, parts))
        if self.done:
            release(size)
        else:
            self._release = lambda: release(size)
            self.reply(b"".join(parts))
            parts.clear()

    def fail(self, code: Code, text: str) -> None:
        if not self.done:
            self._failure = (code, text)
            self._settle(code)

    def send(self, message: bytes) -> bool:
        if self.done:
            return True
        self._queue.append(message)
        self.queued_bytes += len(message)
        self.stats.sent += 1
        self._changed.set()
        if self.queued_bytes < self._server.limits.stream_high_bytes:
            return True
        self._throttled = True
        return False

    def send_counted(self, message: bytes, release: Release) -> bool:
        """Releases immediately: the high watermark bounds this queue, and grpcio does not report how much it
        buffers."""
        release(len(message))
        return self.send(message)

    def cut_off(self) -> None:
        """Not possible: grpcio keeps a response until the client has read it or disconnects."""

    def finish(self) -> None:
        if not self.done:
            self._settle(Code.OK)

    # --- called by the server

    def admitted(self) -> bool:
        """False if the client's certificate or the call's metadata is rejected, in which case the call has failed."""
        bad_certificate = self._server.rejection(self._peer, self._auth_context)
        if bad_certificate is not None:
            self.fail(Code.UNAUTHENTICATED, bad_certificate)
            return False
        admit = self.method.admit
        rejected = None if admit is None else admit(self.metadata)
        if rejected is None:
            return True
        self.fail(*rejected)
        return False

    def guard(self, function: Callable[..., Any], *args: Any) -> Any:
        """Call a handler. An exception from it is a bug, and fails only this call."""
        try:
            return function(*args)
        except Exception as error:
            fail_after_exception(self, error, self._server.stats)
            return None

    def set_receiver(self, receiver: StreamReceiver | None) -> None:
        """The stream's handler has returned its receiver. None: it raised an exception."""
        if not self.done:
            self.receiver = receiver
        elif receiver is not None:
            # The handler finished the call before it returned the receiver.
            self.guard(receiver.on_closed)

    async def wait_ended(self) -> None:
        while not self.done:
            await self._changed.wait()
            self._changed.clear()

    async def next_message(self) -> bytes | None:
        """The next queued message. None once the call has finished and the queue is empty."""
        while not self._queue:
            if self.done:
                return None
            await self._changed.wait()
            self._changed.clear()
        return self._queue.popleft()

    def take_reply(self) -> bytes:
        return self._queue.popleft()

    def on_written(self, size_bytes: int) -> None:
        self.queued_bytes -= size_bytes
        if self._throttled and self.queued_bytes < self._server.limits.stream_low_bytes:
            self._throttled = False
            if self.receiver is not None and not self.done:
                self.guard(self.receiver.on_writable)

    async def abort_if_failed(self, context: Any) -> None:
        if self._failure is not None:
            code, text = self._failure
            await context.abort(_status(code), text)

    def on_over(self, context: Any) -> None:
        """The last step of the call's coroutine, whether it returned or was cancelled."""
        if (release := self._release) is not None:
            context.add_done_callback(lambda _context: release())  # the response is still to be sent
        if not self.done:
            self.cancelled = True
            expired = self.deadline is not None and asyncio.get_running_loop().time() >= self.deadline
            if expired:
                self._server.stats.calls_expired += 1
            self.fail(*((Code.DEADLINE_EXCEEDED, TEXT_DEADLINE) if expired else (Code.CANCELLED, "")))

    def _settle(self, code: Code) -> None:
        self.done = True
        self.stats.handled[code] += 1
        self._changed.set()
        receiver, self.receiver = self.receiver, None
        if receiver is not None:
            self.guard(receiver.on_closed)


def _status(code: Code) -> Any:
    import grpc

    return next(status for status in grpc.StatusCode if status.value[0] == code)
