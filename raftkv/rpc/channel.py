"""The client: calls to one address over one HTTP/2 connection, with reconnects.

Handles connecting, backoff, and calls that wait for a connection. Results are delivered by callback, or through the
future of `unary_future`. Knows nothing of the methods being called.
"""

from __future__ import annotations

import asyncio
import ipaddress
import logging
import random
from collections import deque
from collections.abc import Callable, Collection, Coroutine
from enum import Enum
from ssl import SSLError
from typing import TYPE_CHECKING, Any, Final, cast

from raftkv.rpc.causes import TEXT_CONNECT_TIMEOUT, Cause, cause_of, not_sent
from raftkv.rpc.codes import Code, RpcError
from raftkv.rpc.deadlines import TICK_S, Deadlines
from raftkv.rpc.grpc.client_call import ClientCall, Metadata, OnDone, StreamCall, StreamClient, UnaryCall
from raftkv.rpc.grpc.client_connection import TEXT_CLOSING, ClientConnection
from raftkv.rpc.grpc.request_heads import RequestHeads
from raftkv.rpc.limits import Limits
from raftkv.rpc.resolver import running_resolver
from raftkv.rpc.stats import Stats

if TYPE_CHECKING:
    from raftkv.rpc.tls.contexts import Tls
    from raftkv.rpc.tls.layer import TlsLayer

logger = logging.getLogger(__name__)

HOUSEKEEPING_S: Final = 1.0
LOOKUP_TIMEOUT_S: Final = 30.0
"""The system's resolver gives up earlier, unless it tries many search domains."""
MAX_PENDING_CALLS: Final = 10_000
"""Default limit on calls waiting for a connection or a free stream. Further calls fail immediately with UNAVAILABLE."""

CHANNEL_LIMITS: Final = Limits(keepalive_interval_s=10.0, keepalive_timeout_s=5.0)
"""Defaults for a channel. Its pings detect a dead peer while calls wait for it."""


class ChannelState(Enum):
    IDLE = "idle"
    CONNECTING = "connecting"
    READY = "ready"
    BACKING_OFF = "backing_off"
    """The last connection attempt failed: calls fail immediately until the next attempt."""
    CLOSED = "closed"


class Channel:
    """Calls to `host:port`, or to the Unix socket `path`. Connects at the first call, and again at the first call after
    the connection was lost.

    With `tls` the connection is TLS, and the server's certificate must be for `server_hostname`, or else for `host`.
    `allow_stale`: if `host` does not resolve, its last address is used. Then the caller must verify whom it has
    reached.
    """

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        host: str,
        port: int,
        *,
        path: str = "",
        tls: Tls | None = None,
        allow_stale: bool = False,
        server_hostname: str | None = None,
        user_agent: str = "raftkv",
        limits: Limits = CHANNEL_LIMITS,
        connect_timeout_s: float = 5.0,
        backoff_first_s: float = 0.1,
        backoff_max_s: float = 3.0,
        max_pending: int = MAX_PENDING_CALLS,
    ) -> None:
        self._loop: Final = loop
        self._host: Final = host
        self._port: Final = port
        self._path: Final = path
        self._tls: Final = tls
        self._allow_stale: Final = allow_stale
        self._server_hostname: Final = server_hostname or host or "localhost"
        self.limits: Final = limits
        self.stats: Final = Stats()
        self.deadlines: Final = Deadlines(self._request_sweep)
        self._connect_timeout_s: Final = connect_timeout_s
        self._backoff_first_s: Final = backoff_first_s
        self._backoff_max_s: Final = backoff_max_s
        self._max_pending: Final = max_pending
        self._backoff_s = backoff_first_s
        self.on_stream_limit: Callable[[int], None] | None = None
        """Called with the number of open streams that the server allows, before waiting calls start."""
        self.state = ChannelState.IDLE
        self.failure = ""
        """Why the last connection attempt failed. Empty if it succeeded."""
        self.cause = Cause.NONE
        """The same for programs."""
        self.refused = False
        """The last connection attempt found the host, but nothing listening there. A TCP proxy shows that by
        accepting the connection, and closing it before the handshake is complete."""
        self._target: Final = path or (f"[{host}]:{port}" if ":" in host else f"{host}:{port}")
        authority = "localhost" if path else self._target
        self._heads: Final = RequestHeads(authority, user_agent, is_tls=tls is not None)
        self._pending: deque[ClientCall] = deque()
        self._protocol: _ClientProtocol | None = None
        """The connection for new calls: ready, or being set up. Older ones close when their calls have finished."""
        self._protocols: dict[_ClientProtocol, None] = {}
        """All open connections: after a GOAWAY, the old one stays open alongside the new one until its calls finish."""
        self._connecting: asyncio.Future[object] | None = None
        self._looked_up: list[tuple[str, int]] = []
        """The result of `look_up`, until the next connection attempt."""
        self._layer: TlsLayer | None = None
        """The TLS handshake of the connection that is being set up."""
        self._timers: dict[str, asyncio.TimerHandle] = {}

    async def look_up(self) -> None:
        """Resolve the host name for the next connection attempt, so that a slow name server uses up neither its timeout
        nor those of the calls. Raises RpcError."""
        if self._path or not _is_name(self._host):
            return
        try:
            async with asyncio.timeout(LOOKUP_TIMEOUT_S):
                self._looked_up = await self._addresses()
        except (OSError, UnicodeError) as error:
            text = not_sent(f"connecting to {self._target}: {str(error) or TEXT_CONNECT_TIMEOUT}")
            raise RpcError(Code.UNAVAILABLE, text, cause_of(error)) from error

    def unary(
        self,
        path: bytes,
        message: bytes,
        on_done: OnDone,
        ctx: object = None,
        timeout_s: float | None = None,
        metadata: Metadata = (),
    ) -> UnaryCall:
        """Call a unary method. `on_done(ctx, code, text, response)` is called once, never from within this function.
        Cancelling the returned call runs the callback immediately."""
        call = UnaryCall(self, path, metadata, timeout_s, message, on_done, ctx)
        self._start(call)
        return call

    def unary_future(
        self, path: bytes, message: bytes, timeout_s: float | None = None, metadata: Metadata = ()
    ) -> asyncio.Future[bytes]:
        """Like `unary`, but returns a future that raises RpcError. Cancelling the future cancels the call."""
        future: asyncio.Future[bytes] = self._loop.create_future()

        def settle(_: None, code: Code, text: str, response: bytes) -> None:
            settle_call(future, code, text, response, unsettled.pop().cause)

        call = self.unary(path, message, settle, None, timeout_s, metadata)
        unsettled = [call]  # emptied by `settle`, or a cycle would keep the response until the next collection
        future.add_done_callback(lambda done: call.cancel() if done.cancelled() else None)
        return future

    def stream(
        self,
        path: bytes,
        client: StreamClient,
        metadata: Metadata = (),
        timeout_s: float | None = None,
    ) -> StreamCall:
        """Open a stream. `client.on_closed(code, text)` is called once, never from within this function. Cancelling the
        returned call runs it immediately."""
        call = StreamCall(self, path, metadata, timeout_s, client)
        self._start(call)
        return call

    def withdraw(self, calls: Collection[StreamCall]) -> None:
        """Give up calls that still wait and have no timeout, so that another channel can `adopt` them."""
        self._pending = deque(call for call in self._pending if call not in calls)

    def adopt(self, call: StreamCall) -> None:
        """Start a call that was withdrawn from another channel to the same server."""
        call.channel = self
        self._start(call)

    def flush(self) -> None:
        """Write queued output now instead of at the end of this loop iteration."""
        if self._protocol is not None:
            self._protocol.flush()

    def close(self) -> None:
        """Fail every call with CANCELLED and close the connection."""
        if self.state is ChannelState.CLOSED:
            return
        self.state = ChannelState.CLOSED
        for timer in self._timers.values():
            timer.cancel()
        if self._connecting is not None:
            self._connecting.cancel()
        self._abort_handshake()
        self._fail_pending(Code.CANCELLED, TEXT_CLOSING)
        for protocol in list(self._protocols):
            protocol.close()

    # --- starting calls

    def _start(self, call: ClientCall) -> None:
        timeout_s = call.timeout_s
        if timeout_s is not None:
            now = self._loop.time()
            call.deadline = now + timeout_s
            call.tick = self.deadlines.add(call, call.deadline, now)
        protocol = self._protocol
        if (
            self.state is ChannelState.READY
            and protocol is not None
            and not self._pending
            and protocol.connection.usable
            and protocol.connection.has_capacity
        ):
            self._open(protocol.connection, call, timeout_s)
        else:
            self._wait_for_connection(call)

    def _open(self, connection: ClientConnection, call: ClientCall, timeout_s: float | None) -> None:
        connection.open(call, self._heads.block(connection.writer, call.path, call.metadata, timeout_s))

    def _wait_for_connection(self, call: ClientCall) -> None:
        if self.state in (ChannelState.BACKING_OFF, ChannelState.CLOSED) or len(self._pending) >= self._max_pending:
            closed = self.state is ChannelState.CLOSED
            code = Code.CANCELLED if closed else Code.UNAVAILABLE
            text = TEXT_CLOSING if closed else self._unavailable_text()
            self._loop.call_soon(call.fail_unsent, code, text, Cause.NONE if closed else self.cause)
            return
        self._pending.append(call)
        if self._protocol is not None and self.state is ChannelState.READY and not self._protocol.connection.usable:
            self.leave(self._protocol)
        if self.state is ChannelState.IDLE:
            self._connect()

    def _unavailable_text(self) -> str:
        return not_sent(self.failure or "too many pending calls")

    def _start_pending(self) -> None:
        """Start waiting calls in order, as many as the server allows."""
        protocol = self._protocol
        while self._pending and protocol is not None and self.state is ChannelState.READY:
            if self._pending[0].done:  # cancelled or expired while it waited
                self._pending.popleft()
                continue
            connection = protocol.connection
            if not connection.usable or not connection.has_capacity:
                return
            call = self._pending.popleft()
            left_s = None if call.deadline is None else max(call.deadline - self._loop.time(), 0.0)
            self._open(connection, call, left_s)

    def _fail_pending(self, code: Code, text: str, cause: Cause = Cause.NONE) -> None:
        pending, self._pending = self._pending, deque()
        for call in pending:
            call.fail_unsent(code, text, cause)

    def on_call_ended(self) -> None:
        """A call has freed its stream."""
        if self._pending:
            self._start_pending()

    def on_callback_error(self, path: bytes, error: Exception) -> None:
        self.stats.handler_errors += 1
        logger.error("RPC callback raised an exception", exc_info=error, extra={"kv": {"path": path.decode()}})

    # --- connecting

    def _connect(self) -> None:
        self.refused = False
        self.state = ChannelState.CONNECTING
        self._timers["connect"] = self._loop.call_later(self._connect_timeout_s, self._on_connect_timeout)
        make = self._make_protocol if self._tls is None else self._make_layer
        connecting: Coroutine[Any, Any, object]
        if self._path:
            connecting = self._loop.create_unix_connection(make, self._path)
        elif _is_name(self._host):
            connecting = self._connect_by_name(make)
        else:
            connecting = self._loop.create_connection(make, self._host, self._port)
        self._connecting = cast("asyncio.Future[object]", asyncio.ensure_future(connecting, loop=self._loop))
        self._connecting.add_done_callback(self._on_connected)

    async def _connect_by_name(self, make: Callable[[], asyncio.Protocol]) -> None:
        """Try each address in order. An unreachable one never responds, so each gets an equal share of the timeout."""
        found = self._looked_up or await self._addresses()
        self._looked_up = []
        failure = OSError("host name has no addresses")
        for host, port in found:
            try:
                async with asyncio.timeout(self._connect_timeout_s / len(found)):
                    await self._loop.create_connection(make, host, port)
                return
            except OSError as error:
                failure = error
        raise failure

    async def _addresses(self) -> list[tuple[str, int]]:
        return await running_resolver().addresses(self._host, self._port, allow_stale=self._allow_stale)

    def _make_protocol(self) -> asyncio.Protocol:
        return _ClientProtocol(self, self._loop)

    def _make_layer(self) -> asyncio.Protocol:
        # Imported lazily: it takes 12 MB of memory, which a channel without TLS does not need.
        from raftkv.rpc.tls.layer import TlsLayer

        assert self._tls is not None
        name = self._server_hostname
        self._layer = TlsLayer(self._loop, self, self._make_protocol(), self._tls, server_hostname=name)
        return self._layer

    def _on_connected(self, connecting: asyncio.Future[object]) -> None:
        if self._connecting is connecting:
            self._connecting = None
        if connecting.cancelled():
            return
        error = connecting.exception()
        if error is not None:
            self.refused = isinstance(error, ConnectionRefusedError | ConnectionResetError)
            self._on_failure(str(error) or type(error).__name__, cause_of(error))

    def _on_connect_timeout(self) -> None:
        if self._connecting is not None:
            self._connecting.cancel()
        self._on_failure(TEXT_CONNECT_TIMEOUT, Cause.TIMED_OUT)

    def _on_failure(self, text: str, cause: Cause) -> None:
        """The connection attempt failed. Back off exponentially, and fail calls in the meantime."""
        if self.state is not ChannelState.CONNECTING:
            return
        self._timers.pop("connect").cancel()
        self.failure, self.cause = f"connecting to {self._target}: {text}", cause
        self.state = ChannelState.BACKING_OFF
        self._abort_handshake()
        if self._protocol is not None:
            protocol, self._protocol = self._protocol, None
            protocol.close()
        wait_s = self._backoff_s * random.uniform(0.8, 1.2)
        self._backoff_s = min(self._backoff_s * 1.6, self._backoff_max_s)
        self._timers["backoff"] = self._loop.call_later(wait_s, self._end_backoff)
        self._fail_pending(Code.UNAVAILABLE, self._unavailable_text(), cause)

    def _abort_handshake(self) -> None:
        layer, self._layer = self._layer, None
        if layer is not None:
            layer.reject("connection attempt aborted")

    def _end_backoff(self) -> None:
        self.state = ChannelState.IDLE

    # --- called by protocols

    def on_open(self, protocol: _ClientProtocol) -> bool:
        """False: the channel no longer wants this connection."""
        if self.state is not ChannelState.CONNECTING:
            return False
        self._protocol = protocol
        self._protocols[protocol] = None
        return True

    def on_ready(self, protocol: _ClientProtocol) -> None:
        """The server's first SETTINGS have arrived, or later ones that may allow more streams."""
        if self._protocol is protocol and self.state is ChannelState.CONNECTING:
            self._timers.pop("connect").cancel()
            self._backoff_s = self._backoff_first_s
            self.failure, self.cause = "", Cause.NONE
            self.state = ChannelState.READY
            if "housekeeping" not in self._timers:
                self._on_housekeeping()
        if self._protocol is protocol and self.on_stream_limit is not None:
            self.on_stream_limit(protocol.connection.max_streams)
        self._start_pending()

    def leave(self, protocol: _ClientProtocol, why: str = "connection lost", cause: Cause = Cause.DROPPED) -> None:
        """Start no new calls on this connection. The next call, or one that waits, opens another connection."""
        if self._protocol is not protocol:
            return
        if self.state is ChannelState.CONNECTING:
            self._on_failure(why, cause)
            return
        self._protocol = None
        if self.state is ChannelState.READY:
            self.state = ChannelState.IDLE
            if self._pending:
                self._connect()

    def on_gone(self, protocol: _ClientProtocol, exc: Exception | None) -> None:
        self._protocols.pop(protocol, None)
        if isinstance(exc, SSLError):
            # A server rejects a client's certificate only after the client has finished its part of the handshake.
            self.leave(protocol, f"TLS: {(exc.reason or str(exc)).lower().replace('_', ' ')}", cause_of(exc))
            return
        if self._protocol is protocol and self.state is ChannelState.CONNECTING:
            self.refused = self._tls is None  # otherwise the server itself has completed the TLS handshake
        self.leave(protocol)

    # --- called by the TLS layer

    def on_layer(self, layer: TlsLayer) -> bool:
        return self._layer is layer

    def on_handshake_due(self, layer: TlsLayer) -> None:
        layer.do_handshake()

    def on_secured(self, layer: TlsLayer) -> None:
        if self._layer is layer:
            self._layer = None

    def on_plain(self, layer: TlsLayer) -> None:
        raise AssertionError("only servers accept both TLS and plain text")

    def on_handshake_failed(self, layer: TlsLayer, why: str) -> None:
        if self._layer is layer:
            self._layer = None
            self.refused = layer.was_dropped
            self._on_failure(f"TLS: {why}", layer.cause)

    # --- timers

    def _request_sweep(self) -> None:
        self._timers["sweep"] = self._loop.call_later(TICK_S, self._on_sweep)

    def _on_sweep(self) -> None:
        self.deadlines.sweep(self._loop.time())

    def _on_housekeeping(self) -> None:
        if not self._protocols:
            self._timers.pop("housekeeping", None)
            return
        self._timers["housekeeping"] = self._loop.call_later(HOUSEKEEPING_S, self._on_housekeeping)
        now = self._loop.time()
        for protocol in list(self._protocols):
            protocol.on_tick(now)


def _is_name(host: str) -> bool:
    try:
        ipaddress.ip_address(host.partition("%")[0])
    except ValueError:
        return True
    return False


def settle_call(
    future: asyncio.Future[bytes], code: Code, text: str, response: bytes, cause: Cause = Cause.NONE
) -> None:
    """Resolve the future with the result of its call, unless it was cancelled."""
    if future.done():
        return
    if code is Code.OK:
        future.set_result(response)
    else:
        future.set_exception(RpcError(code, text, cause))


class _ClientProtocol(asyncio.Protocol):
    """One socket: carries bytes between the transport and the connection object."""

    __slots__ = ("_channel", "_flush_due", "_loop", "_transport", "connection")

    def __init__(self, channel: Channel, loop: asyncio.AbstractEventLoop) -> None:
        self._channel = channel
        self._loop = loop
        self._transport: asyncio.Transport | None = None
        self._flush_due = False
        self.connection = ClientConnection(channel.limits, channel.stats, self._wake, self._on_ready, loop.time())

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        if self._channel.on_open(self):
            self.flush()
        else:
            self._transport.abort()

    def data_received(self, data: bytes) -> None:
        self.connection.receive_data(data, self._loop.time())
        if not self.connection.usable:
            self._channel.leave(self)
            self._close_if_finished()

    def connection_lost(self, exc: Exception | None) -> None:
        self._channel.on_gone(self, exc)
        self.connection.connection_lost()

    def pause_writing(self) -> None:
        self.connection.pause()

    def resume_writing(self) -> None:
        self.connection.resume()

    def on_tick(self, now: float) -> None:
        self.connection.on_tick(now)
        self._close_if_finished()

    def close(self) -> None:
        """Close the connection. Open calls fail with CANCELLED."""
        self.connection.shut_down()
        self.flush()

    def _on_ready(self) -> None:
        self._channel.on_ready(self)

    def _wake(self) -> None:
        if not self._flush_due:
            self._flush_due = True
            self._loop.call_soon(self.flush)

    def flush(self) -> None:
        self._flush_due = False
        transport = self._transport
        if transport is None:
            return
        parts = self.connection.take_parts()
        if parts:
            transport.writelines(parts)
        self._close_if_finished()

    def _close_if_finished(self) -> None:
        if self._transport is not None and self.connection.finished and not self._flush_due:
            if self.connection.outbox.in_flight.is_abandoned:
                self._transport.abort()
            else:
                self._transport.close()
