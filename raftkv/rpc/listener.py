"""The server's sockets: accepts connections, detects HTTP/2 or HTTP/1.1, and writes once per loop iteration.

Owns transports and timers. The protocol logic is in the connection objects, which receive bytes and the time
from here. Works on uvloop and asyncio.
"""

from __future__ import annotations

import asyncio
import fcntl
import logging
import socket
import termios
from collections import deque
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final, Protocol, cast

from raftkv.observability.limit_hits import HITS, Limit
from raftkv.rpc.addresses import address_of
from raftkv.rpc.agenda import Agenda
from raftkv.rpc.deadlines import TICK_S
from raftkv.rpc.grpc.server_connection import ServerConnection
from raftkv.rpc.grpc.server_context import ServerContext
from raftkv.rpc.http1.connection import Http1Connection
from raftkv.rpc.http2.frames import PREFACE
from raftkv.rpc.http2.in_flight import BytesInFlight
from raftkv.rpc.http_exchange import HttpHandler
from raftkv.rpc.limits import DEFAULT_LIMITS, Limits
from raftkv.rpc.opening import Opening
from raftkv.rpc.probes import probe_context
from raftkv.rpc.service import Routes
from raftkv.rpc.stats import Stats
from raftkv.rpc.tls.names import ALPN_HTTP2, common_name_in
from raftkv.scheduler import Flow, Rank, Scheduler
from raftkv.steps import Steps

if TYPE_CHECKING:
    from raftkv.rpc.tls.contexts import Tls
    from raftkv.rpc.tls.handshakes import Handshakes

logger = logging.getLogger(__name__)

HOUSEKEEPING_S: Final = 1.0
"""Interval between checks of the connections that are not idle: keepalive, incomplete frames, draining."""
BACKLOG: Final = 1024
TCP_KEEPALIVE_S: Final = 30
"""The kernel probes an idle connection this often, as in etcd, and closes it after nine failed probes."""
SPARE_CONNECTIONS: Final = 32
"""Beyond Limits.max_connections, for probes. The newest ones are kept, so that idle clients cannot hold them."""
WRITE_HIGH_BYTES: Final = 512 * 1024
"""A transport that buffers more than this pauses its connection."""


class _Connection(Protocol):
    """The connection object of a socket, whichever protocol it speaks."""

    @property
    def finished(self) -> bool: ...

    @property
    def is_interrupted(self) -> bool:
        """The client may still be sending when `finished`."""

    @property
    def has_backlog(self) -> bool:
        """It has stopped before the end of its input, and continues when `receive_data` is called without data."""

    @property
    def idle_until(self) -> float:
        """Before this time `on_tick` has nothing to do, unless there is input, output or a `drain`."""

    def receive_data(self, data: bytes, now: float) -> None: ...
    def take_parts(self) -> list[bytes | memoryview]: ...
    def connection_lost(self) -> None: ...
    def on_tick(self, now: float) -> None: ...
    def drain(self, now: float) -> None: ...
    def pause(self) -> None: ...
    def resume(self) -> None: ...


class Listener:
    """Serves one set of routes on any number of sockets. `drain` lets calls finish, `close` does not."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        routes: Routes,
        http_handler: HttpHandler | None = None,
        limits: Limits = DEFAULT_LIMITS,
        stats: Stats | None = None,
        scheduler: Scheduler | None = None,
        endpoint: str = "client",
        must_wait: Callable[[Opening], bool] | None = None,
    ) -> None:
        """With a `scheduler`, connections take turns to receive and to send. Without one, nothing is deferred.
        `endpoint`: who connects here, for the logs. `must_wait`: gets what a new connection has sent. While it returns
        True the connection is *held*: it gets no response and has no time limit, until `switch`. Any other connection
        is drained after its first request, since its next one might have to wait."""
        self._endpoint: Final = endpoint
        self._loop: Final = loop
        self.scheduler = scheduler
        self.must_wait = must_wait
        self.is_retired = False
        self.unanswered_bytes = 0
        """Received on connections that have had no response yet. Bounded by Limits.max_partial_bytes."""
        self.limits: Final = limits
        self.stats: Final = stats if stats is not None else Stats()
        self._context = ServerContext(routes, http_handler, limits, self.stats, self._request_sweep)
        self._servers: list[asyncio.Server] = []
        self._sockets: dict[socket.socket, Callable[[], asyncio.Protocol]] = {}
        """The listening sockets, with their protocol factories."""
        self._accepting: list[asyncio.Future[Any]] = []
        """Keeps the tasks of `retire` alive."""
        self._protocols: dict[_ServerProtocol, None] = {}
        """Open connections that are past their TLS handshake, if any. Bounded by Limits.max_connections."""
        self.agenda: Final[Agenda[_ServerProtocol]] = Agenda()
        self._spares: dict[_ServerProtocol, None] = {}
        """Those of `_protocols` that are beyond the limit, oldest first."""
        self._probe_context = probe_context(self._context, self._request_sweep)
        self._handshakes: Handshakes | None = None
        """TLS handshakes in progress. None until a socket needs TLS."""
        self._with_output: deque[_ServerProtocol] = deque()
        """Connections to flush at the end of this loop iteration. Some may have nothing left by then."""
        self._is_flush_scheduled = False
        self._housekeeping: asyncio.TimerHandle | None = None
        self._sweep: asyncio.TimerHandle | None = None
        self._drained: asyncio.Future[None] | None = None
        self._drain_limit: asyncio.TimerHandle | None = None

    @property
    def connections(self) -> int:
        """Open connections, including those in a TLS handshake."""
        return len(self._protocols) + (len(self._handshakes) if self._handshakes is not None else 0)

    def start(
        self, sock: socket.socket, tls: Tls | None = None, *, allow_plaintext: bool = False
    ) -> asyncio.Future[asyncio.Server]:
        """Listen on a bound socket, with TLS if `tls` is given. With `allow_plaintext` as well, the first byte of each
        connection decides between TLS and plaintext. ALPN should offer `h2` and `http/1.1`."""
        if self._housekeeping is None:
            self._housekeeping = self._loop.call_later(HOUSEKEEPING_S, self._on_housekeeping)
        make_protocol: Callable[[], asyncio.Protocol] = (
            self._make_protocol if tls is None else self._tls_handshakes().factory(tls, allow_plaintext)
        )
        self._sockets[sock] = make_protocol
        _enable_keepalive(sock)  # accepted sockets inherit it
        if sock.family == socket.AF_UNIX:
            starting = cast(
                "Awaitable[asyncio.Server]",
                self._loop.create_unix_server(make_protocol, sock=sock, backlog=BACKLOG),
            )
        else:
            starting = self._loop.create_server(make_protocol, sock=sock, backlog=BACKLOG)
        started = asyncio.ensure_future(starting, loop=self._loop)
        started.add_done_callback(self._on_started)
        return started

    def switch(self, routes: Routes, http_handler: HttpHandler | None, scheduler: Scheduler | None) -> None:
        """Serve held and future connections with these routes. Those that have used the earlier ones are drained."""
        self.scheduler, self.must_wait = scheduler, None
        self._context = ServerContext(routes, http_handler, self.limits, self.stats, self._request_sweep)
        self._probe_context = probe_context(self._context, self._request_sweep)
        for protocol in list(self._protocols):
            protocol.switch(self._probe_context if protocol in self._spares else self._context)

    def retire(self) -> None:
        """Close the listening sockets, for another server to take their addresses. Connections that have had no
        response yet are served the calls that they have sent, and are told to reconnect for further ones."""
        self.is_retired = True
        for sock, make_protocol in self._sockets.items():
            sock.setblocking(False)
            with suppress(OSError):  # the kernel's queue is empty. It would reset the connections that are still there
                while True:
                    accepting = self._loop.connect_accepted_socket(make_protocol, sock.accept()[0])
                    self._accepting.append(asyncio.ensure_future(accepting, loop=self._loop))
        self._stop_accepting()

    def drain(self) -> asyncio.Future[None]:
        """Stop accepting, let open calls finish, and close what is still open after drain_timeout_s."""
        if self._drained is None:
            self._drained = self._loop.create_future()
            self._stop_accepting()
            now = self._loop.time()
            for protocol in list(self._protocols):
                protocol.drain(now)
            if self._handshakes is not None:
                self._handshakes.end("server is shutting down")
            self._drain_limit = self._loop.call_later(self.limits.drain_timeout_s, self.close)
            self._check_drained()
        return self._drained

    def close(self) -> None:
        """Close all sockets now. Open calls are cancelled."""
        self._stop_accepting()
        for timer in (self._housekeeping, self._sweep, self._drain_limit):
            if timer is not None:
                timer.cancel()
        for protocol in list(self._protocols):
            protocol.abort()
        if self._handshakes is not None:
            self._handshakes.end("server is shutting down")
        self._check_drained()

    # --- called by protocols

    def on_output(self, protocol: _ServerProtocol) -> None:
        """The connection has output: write it at the end of this loop iteration, in one write."""
        self._with_output.append(protocol)
        self._schedule_flush()

    def make_room(self) -> bool:
        """For a new connection. False if there are too many."""
        limits = self.limits
        if self.connections < limits.max_connections + (SPARE_CONNECTIONS if limits.probe_paths else 0):
            return True
        if not limits.probe_paths:
            self._count_refused()
            return False
        victim = next((each for each in self._spares if not each.has_request), None)
        if victim is None and self._handshakes is not None and self._handshakes.end_oldest("too many connections"):
            self._count_refused()
            return True
        victim = victim or next(iter(self._spares))
        self.on_gone(victim)
        victim.abort()
        return True

    def on_open(self, protocol: _ServerProtocol) -> ServerContext | None:
        """What the connection may use. None: there are too many connections."""
        if not self.make_room():
            return None
        self.stats.connections_accepted += 1
        is_spare = len(self._protocols) - len(self._spares) >= self.limits.max_connections
        self._protocols[protocol] = None
        self.agenda.add(protocol)
        if not is_spare:
            return self._context
        self._count_refused()
        self._spares[protocol] = None
        return self._probe_context

    def is_spare(self, protocol: _ServerProtocol) -> bool:
        return protocol in self._spares

    def on_gone(self, protocol: _ServerProtocol) -> None:
        self._spares.pop(protocol, None)
        if protocol in self._protocols:
            del self._protocols[protocol]
            self.agenda.discard(protocol)
            self.stats.connections_closed += 1
            self._check_drained()

    # --- internal

    def _count_refused(self) -> None:
        self.stats.connections_refused += 1
        HITS.add(Limit.CONNECTIONS)

    def _schedule_flush(self) -> None:
        """At most one flush is scheduled: each would write more of a long response in the same loop iteration."""
        if not self._is_flush_scheduled:
            self._is_flush_scheduled = True
            self._loop.call_soon(self._flush)

    def _flush(self) -> None:
        """Runs at the end of each loop iteration that has output."""
        self._is_flush_scheduled = False
        waiting = self._with_output
        try:
            for _ in range(len(waiting)):  # output that appears meanwhile is written in the next iteration
                waiting.popleft().flush()
        finally:
            if waiting:
                self._schedule_flush()

    def _make_protocol(self) -> _ServerProtocol:
        return _ServerProtocol(self, self._loop, self._context)

    def _tls_handshakes(self) -> Handshakes:
        if self._handshakes is None:
            # Imported lazily: it takes 12 MB of memory, which a server without TLS does not need.
            from raftkv.rpc.tls.handshakes import Handshakes

            self._handshakes = Handshakes(
                self._loop, self.limits, self.stats, self._make_protocol, self.make_room, self._endpoint
            )
        return self._handshakes

    def _on_started(self, started: asyncio.Future[asyncio.Server]) -> None:
        if not started.cancelled() and started.exception() is None:
            self._servers.append(started.result())

    def _stop_accepting(self) -> None:
        for server in self._servers:
            server.close()
        self._servers.clear()

    def _check_drained(self) -> None:
        if self._drained is not None and not self._protocols and not self._drained.done():
            self._drained.set_result(None)
            if self._drain_limit is not None:
                self._drain_limit.cancel()

    def _request_sweep(self) -> None:
        self._sweep = self._loop.call_later(TICK_S, self._on_sweep)

    def _on_sweep(self) -> None:
        self._context.deadlines.sweep(self._loop.time())

    def _on_housekeeping(self) -> None:
        self._housekeeping = self._loop.call_later(HOUSEKEEPING_S, self._on_housekeeping)
        now = self._loop.time()
        handshakes = self._handshakes
        if handshakes is not None and handshakes.on_tick(now):
            self.agenda.wake_all()
        for protocol in self.agenda.due(now):
            protocol.on_tick(now)
            is_accepted = handshakes is None or protocol.check_certificate(handshakes, now)
            if is_accepted and protocol.idle_until > now:
                self.agenda.rest(protocol, protocol.idle_until)
        self._context.request_budget.on_tick()


_NONE_IN_FLIGHT: Final = BytesInFlight()
"""For HTTP/1.1 connections: the gateway itself counts what it sends on them."""


class _ServerProtocol(asyncio.Protocol):
    """One socket: detects the protocol, then carries bytes between the transport and the connection object."""

    __slots__ = (
        "_accepted_at",
        "_connection",
        "_context",
        "_flow",
        "_flush_due",
        "_had_turn",
        "_in_flight",
        "_is_paused",
        "_is_rejected",
        "_is_scheduled",
        "_is_spare",
        "_listener",
        "_loop",
        "_opening",
        "_transport",
        "_unread",
    )

    def __init__(self, listener: Listener, loop: asyncio.AbstractEventLoop, context: ServerContext) -> None:
        self._listener = listener
        self._loop = loop
        self._context = context
        self._transport: asyncio.Transport = cast(asyncio.Transport, None)
        self._connection: _Connection | None = None
        """None until the protocol is known from the first bytes."""
        self._opening = Opening()
        """The bytes received so far, while the connection is held or they are a prefix of the HTTP/2 preface."""
        self._accepted_at = loop.time()
        self._flush_due = False
        self._is_scheduled = False
        self._flow: Flow | None = None
        self._unread: deque[bytes] = deque()
        """Input that waits for the flow's turn. Reading pauses at the second item."""
        self._is_paused = False
        self._is_rejected = False
        self._had_turn = False
        """Since the last tick."""
        self._is_spare = False
        """It is beyond the limit on connections: it serves only probes, and not for long."""
        self._in_flight = _NONE_IN_FLIGHT
        """The part of the connection's output that counts towards a budget."""

    # --- asyncio.Protocol

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        context = self._listener.on_open(self)
        if context is None:
            self._transport.abort()
            return
        self._is_spare = self._listener.is_spare(self)
        self._use(context)
        self._transport.set_write_buffer_limits(high=WRITE_HIGH_BYTES)

    def data_received(self, data: bytes) -> None:
        self._listener.agenda.wake(self)
        connection = self._connection
        if connection is None:
            self._opening.data += data
            self._listener.unanswered_bytes += len(data)
            if not self._hold():
                self._begin()
            return
        if self._flow is None:
            connection.receive_data(data, self._loop.time())
            return
        self._unread.append(data)
        self._flow.receive(self._receive)
        if len(self._unread) > 1 and not self._is_paused and not self._transport.is_closing():
            self._is_paused = True
            self._transport.pause_reading()

    def eof_received(self) -> None:
        """The transport closes itself: half-closed connections are not supported."""

    def connection_lost(self, exc: Exception | None) -> None:
        connection, self._connection = self._connection, None
        self._unread.clear()
        self._take_opening()
        if connection is not None:
            connection.connection_lost()
        self._listener.on_gone(self)

    def pause_writing(self) -> None:
        if self._connection is not None:
            self._connection.pause()

    def resume_writing(self) -> None:
        if self._connection is not None:
            self._connection.resume()

    # --- called by the listener

    @property
    def has_request(self) -> bool:
        connection = self._connection
        return connection.last_peer_stream > 0 if isinstance(connection, ServerConnection) else connection is not None

    @property
    def idle_until(self) -> float:
        connection = self._connection
        if connection is None or connection.has_backlog or self._unread or self._is_spare or self._in_flight.size_bytes:
            return 0.0
        return connection.idle_until

    def on_tick(self, now: float) -> None:
        had_turn, self._had_turn = self._had_turn, False
        if self._is_spare and now - self._accepted_at > self._context.limits.handshake_timeout_s:
            self._transport.abort()
        elif self._unread and not had_turn:
            return  # we are late, not the client: what it seems to owe may be in that input
        elif self._connection is not None:
            self._settle_in_flight()
            self._connection.on_tick(now)
            self._close_if_finished()
        elif self._opening.data and self._listener.must_wait is not None:
            self.data_received(b"")  # it may have to wait no longer
        elif now - self._accepted_at > self._context.limits.handshake_timeout_s:
            self._context.stats.handshake_timeouts += 1
            self._transport.abort()

    def switch(self, context: ServerContext) -> None:
        now = self._loop.time()
        if self._connection is not None:
            self.drain(now)
            self._loop.call_later(context.limits.drain_timeout_s, self.abort)
            return
        self._use(context)
        self._accepted_at = now
        if self._opening.data:
            self.data_received(b"")

    def drain(self, now: float) -> None:
        self._listener.agenda.wake(self)
        if self._connection is not None:
            self._connection.drain(now)
            self._close_if_finished()
        else:
            self._transport.close()

    def check_certificate(self, handshakes: Handshakes, now: float) -> bool:
        """Ends the connection if its client is no longer accepted. Returns whether that is settled in its favour.

        Calls in flight get until the next tick, so that a client that has renewed its certificate loses none.
        """
        if self._is_rejected:
            self._transport.abort()
        elif handshakes.is_rejected(self._transport):
            self._is_rejected = True
            self.drain(now)
        return not self._is_rejected and not handshakes.needs_recheck(self._transport)

    def abort(self) -> None:
        self._transport.abort()

    # --- internal

    def _use(self, context: ServerContext) -> None:
        scheduler = self._listener.scheduler
        self._context = context
        self._flow = None if scheduler is None else Flow(scheduler)

    def _hold(self) -> bool:
        """Returns whether the connection gets no response now.

        A held one is still read, or the end of a client that has given up would go unnoticed behind its request. That
        could then run minutes later, over newer writes. So one that sends too much is closed, not paused.
        """
        listener, opening, limits = self._listener, self._opening, self._context.limits
        if self._transport.is_closing():
            return True
        if listener.must_wait is None or not listener.must_wait(opening):
            return False
        if (
            opening.has_cancelled
            or len(opening.data) > limits.max_http_body_bytes + limits.max_header_block_bytes
            or listener.unanswered_bytes > limits.max_partial_bytes
        ):
            self._take_opening()  # now, or its bytes would count against the others until it is gone
            self._transport.abort()
        return True

    def _begin(self) -> None:
        """Serve the connection, if its protocol is known by now."""
        connection = self._choose(self._opening.head)
        if connection is None:
            return
        if self._listener.is_retired:
            self._loop.call_soon(self.drain, self._loop.time())
        elif self._listener.must_wait is not None and isinstance(connection, Http1Connection):
            connection.drain(self._loop.time())  # now, so that the response announces it
        self.data_received(self._take_opening())

    def _take_opening(self) -> bytes:
        data = bytes(self._opening.data)
        self._opening = Opening()
        self._listener.unanswered_bytes -= len(data)
        return data

    def _receive(self) -> None:
        """Give input to the connection until the flow has used up its share."""
        flow, unread = self._flow, self._unread
        self._had_turn = True
        assert flow is not None, "only a flow defers input"
        if self._transport.is_closing():
            return  # a request would take effect, and get no response
        while (connection := self._connection) is not None and (connection.has_backlog or unread):
            try:
                connection.receive_data(b"" if connection.has_backlog else unread.popleft(), self._loop.time())
            except Exception:  # a bug. In deferred work it would stop the member, and any client could repeat it
                self._context.stats.handler_errors += 1
                logger.exception("closing connection after failure to process its input")
                self.abort()
                return
            if (connection.has_backlog or unread) and flow.is_exhausted():
                flow.receive(self._receive)
                return
        if self._is_paused and not self._transport.is_closing():
            self._is_paused = False
            self._transport.resume_reading()

    def _choose(self, first: bytes) -> _Connection | None:
        """The connection object for the protocol that ALPN negotiated or, in plain text, that the first bytes show.
        None while they could be either."""
        session: Any = self._transport.get_extra_info("ssl_object")
        if session is not None:
            is_http2 = session.selected_alpn_protocol() == ALPN_HTTP2
        elif not PREFACE.startswith(first[: len(PREFACE)]):
            is_http2 = False
        elif len(first) < len(PREFACE):
            return None
        else:
            is_http2 = True
        transport, context = self._transport, self._context
        # Probes use HTTP/2 only with TLS.
        if is_http2 and self._is_spare and session is None:
            transport.abort()
            return None
        peer, is_tls = address_of(transport.get_extra_info("peername")), session is not None
        common_name = _common_name(transport)
        now = self._loop.time()
        if is_http2:
            request_step = None if self._listener.scheduler is None else self._request_step
            connection = ServerConnection(context, peer, is_tls, common_name, self._wake, now, request_step, self._flow)
            self._in_flight = connection.outbox.in_flight
            self._connection = connection
        else:
            self._connection = Http1Connection(
                context.http_handler,
                context.limits,
                context.stats,
                peer,
                is_tls,
                common_name,
                self._wake,
                now,
                self._flow,
            )
        return self._connection

    def _wake(self) -> None:
        """The connection has output."""
        if not self._flush_due:
            self._flush_due = True
            self._listener.on_output(self)

    def _request_step(self) -> None:
        flow = self._flow
        assert flow is not None, "steps are only requested with a scheduler"
        if self._is_scheduled:
            return
        self._is_scheduled = True
        if flow.watch_streams:
            flow.scheduler.add_first(self._send_in_steps(), Rank.SEND_EVENTS)
        else:
            flow.scheduler.add(self._send_in_steps(), flow)

    def _send_in_steps(self) -> Steps[None]:
        """Each step sends more of what the connection has queued."""
        while isinstance(self._connection, ServerConnection):
            outbox = self._connection.outbox
            outbox.begin_step()
            self.flush()
            if not outbox.waits_for_step:
                break
            yield
        self._is_scheduled = False

    def flush(self) -> None:
        self._flush_due = False
        self._listener.agenda.wake(self)
        connection = self._connection
        if connection is None:
            return
        if self._is_spare and not self.has_request:
            return  # a gRPC client waits for our SETTINGS, and meanwhile sends its calls to other members
        if self._listener.must_wait is not None and self.has_request:
            connection.drain(self._loop.time())
        self._settle_in_flight()
        parts = connection.take_parts()
        if parts:
            self._transport.writelines(parts)
            if self._in_flight.size_bytes:  # the transport may write only at the end of this loop iteration
                self._loop.call_soon(self._settle_in_flight)
        if connection.has_backlog and self._flow is not None:  # a response has unblocked pipelined requests
            self._flow.receive(self._receive)
        self._close_if_finished()

    def _settle_in_flight(self) -> None:
        if self._in_flight.size_bytes:
            self._in_flight.settle(self._transport.get_write_buffer_size())

    def _close_if_finished(self) -> None:
        if self._connection is not None and self._connection.finished and not self._flush_due:
            self._end(self._connection)

    def _end(self, connection: _Connection) -> None:
        transport = self._transport
        if self._in_flight.is_abandoned:
            transport.abort()
        elif connection.is_interrupted and not transport.is_closing():
            until = self._loop.time() + self._context.limits.handshake_timeout_s
            self._connection = _LingeringClose(connection, transport, until)
            try:
                transport.write_eof()
            except OSError:  # the client has reset the connection, and the event loop has not noticed yet
                transport.abort()
        else:
            transport.close()


class _LingeringClose:
    """Replaces a connection whose last bytes are written, until the client closes its side too.

    It discards what the client still sends. If the socket were closed, the kernel would respond with a reset, and the
    client would lose what it has not read yet.

    An idle client may neither read nor close for hours, so we stop waiting for a silent client once its kernel has
    acknowledged all our output.
    """

    def __init__(self, connection: _Connection, transport: asyncio.Transport, until: float) -> None:
        self._connection = connection
        self._transport = transport
        self._until = until
        self._is_silent = True
        self.finished = False
        self.is_interrupted = False
        self.has_backlog = False
        self.idle_until = 0.0

    def receive_data(self, data: bytes, now: float) -> None:
        self._is_silent = False

    def take_parts(self) -> list[bytes | memoryview]:
        return []

    def connection_lost(self) -> None:
        self._connection.connection_lost()

    def on_tick(self, now: float) -> None:
        self.finished = now > self._until or (self._is_silent and _is_delivered(self._transport))

    def drain(self, now: float) -> None: ...

    def pause(self) -> None: ...

    def resume(self) -> None: ...


def _enable_keepalive(sock: socket.socket) -> None:
    if sock.family != socket.AF_UNIX:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, TCP_KEEPALIVE_S)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, TCP_KEEPALIVE_S)


def _is_delivered(transport: asyncio.Transport) -> bool:
    """The client's kernel has acknowledged everything that was written."""
    if transport.get_write_buffer_size():
        return False
    sock: Any = transport.get_extra_info("socket")
    return sock.family == socket.AF_UNIX or fcntl.ioctl(sock.fileno(), termios.TIOCOUTQ, bytes(4)) == bytes(4)


def _common_name(transport: asyncio.Transport) -> str | None:
    certificate: dict[str, Any] | None = transport.get_extra_info("peercert")
    return (common_name_in(certificate) or "") if certificate else None
