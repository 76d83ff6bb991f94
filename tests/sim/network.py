"""The simulated network: TCP-like connections that carry gRPC calls instead of bytes.

A connection delivers everything in order, or breaks. While a link is cut, messages wait, as TCP would retransmit them.
A machine's connections to its peers may share an `Uplink`.
In addition, Raft messages may be lost, duplicated or reordered: the protocol must tolerate that on any transport.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any, Final
from zlib import crc32

from raftkv.raft.types import MessageType
from raftkv.rpc.causes import Cause, not_sent
from raftkv.rpc.channel import ChannelState, settle_call
from raftkv.rpc.codes import Code
from raftkv.rpc.service import TEXT_CANCELLED, TEXT_DEADLINE, Method, MethodKind, Routes
from raftkv.scheduler import Flow, Scheduler
from raftkv.server.transport.bulk import BulkConnection
from raftkv.server.transport.link import Link
from tests.sim.uplink import Uplink

if TYPE_CHECKING:
    import asyncio

    from tests.sim.process import Process
    from tests.sim.world import World

Metadata = tuple[tuple[str, str | bytes], ...]
OnDone = Callable[[Any, Code, str, bytes], None]
Send = Callable[..., None]

_TYPE_AT: Final = 5
"""Offset of the type in a sealed Raft message."""
_NEVER_TWICE: Final = int(MessageType.PROP)
"""A link never resends, and within its term a duplicate would be a second proposal. See `writes.LateProposals`."""
MAX_UNREAD: Final = 2
"""A stream applies backpressure with this many messages in flight, so that watchers often have to wait."""
FARTHEST_S: Final = 0.2
_NEVER_LOST: Final = int(MessageType.SNAP)
"""Lost only with the connection, because a leader waits half a minute before it offers a snapshot again."""
REPEATED_S: Final = 0.3
"""The average delay of a duplicate."""
RETRANSMIT_S: Final = (0.2, 0.3)
"""TCP's first retransmission timeout, which differs by connection. Each further one is twice as long."""
HEADER_BYTES: Final = 64
"""What a message takes of an uplink besides its content."""


class Network:
    def __init__(self, world: World) -> None:
        self.world = world
        self.delay_s = (0.0001, 0.001)
        self.slow: dict[tuple[str, str], float] = {}
        """(from, to) -> additional delay."""
        self.uplinks: dict[str, Uplink] = {}
        """By machine, if its bandwidth is limited. Its clients have another network."""
        self.cut: set[tuple[str, str]] = set()
        """(from, to): nothing gets through."""
        self.refusing: set[tuple[str, str]] = set()
        """(from, to): a proxy between them is down, or cannot reach the member: see `Channel.refused`."""
        self.resetting: set[tuple[str, str]] = set()
        """(from, to): connections complete their handshake, and are then reset."""
        self.stale: dict[str, str] = {}
        """Name -> the machine that now has its last known address."""
        self.lost = self.repeated = self.overtaken = 0.0
        """Probabilities for each Raft message."""
        self._rng = world.rng("network")
        self._listening: dict[str, tuple[Process, Callable[[], Routes]]] = {}
        self.schedulers: dict[str, Scheduler | None] = {}
        """By address. Connections to a client address are flows of that member's scheduler."""
        self.connections: dict[Connection, None] = {}
        self.on_raft_message: Callable[[Process, bytes], None] = lambda _sender, _message: None

    def listen(
        self, address: str, process: Process, routes: Callable[[], Routes], scheduler: Scheduler | None = None
    ) -> None:
        self.schedulers[address] = scheduler
        self._listening[address] = (process, routes)
        process.on_end.append(lambda: self._on_process_end(process))

    def listener(self, address: str) -> tuple[Process, Callable[[], Routes]] | None:
        found = self._listening.get(address)
        return None if found is None or found[0].ended else found

    def close(self, address: str) -> None:
        """Stop listening on the address and close its connections."""
        process, _ = self._listening.pop(address)
        for each in list(self.connections):
            if each.server is process and each.address == address:
                each.break_(process)

    def discard_input(self, server: Process) -> None:
        """The server reads nothing more from the connections that it has accepted."""
        for each in self.connections:
            if each.server is server:
                each.to_server.is_read = False

    def _on_process_end(self, process: Process) -> None:
        """The kernel closes its connections. After a power cut both directions are cut, so nothing is sent."""
        for each in list(self.connections):
            if process in (each.client, each.server):
                each.break_(process)

    def reset(self, links: set[tuple[str, str]]) -> None:
        """Reset the open connections from the first of each pair to the second. Both ends notice."""
        for each in list(self.connections):
            if (each.client.name, each.server.name) in links:
                each.reset()

    def delay(self, sender: str, receiver: str) -> float:
        shortest_s, longest_s = self.delay_s
        return shortest_s + (longest_s - shortest_s) * self._rng.random() ** 4 + self.slow.get((sender, receiver), 0.0)

    def distance(self) -> float:
        """The additional latency of a client's connection. A few clients are far away."""
        return FARTHEST_S * self._rng.random() ** 6

    def limit(self, name: str, bytes_per_s: float) -> None:
        self.uplinks.setdefault(name, Uplink(self.world, bytes_per_s))

    def lift_limit(self, name: str) -> None:
        if name in self.uplinks:
            self.uplinks.pop(name).flush()

    def heal(self) -> None:
        for name in list(self.uplinks):
            self.lift_limit(name)
        self.cut.clear()
        self.slow.clear()
        self.refusing.clear()
        self.resetting.clear()
        self.stale.clear()
        self.lost = self.repeated = self.overtaken = 0.0
        self.on_healed()

    def on_healed(self) -> None:
        for each in list(self.connections):
            each.release()

    def retransmit(self) -> None:
        """Like `on_healed`, but each connection resumes only when its retransmission timer expires."""
        for each in self.connections:
            for direction in (each.to_server, each.to_client):
                direction.retransmit(self._rng.uniform(*RETRANSMIT_S))

    @property
    def is_lossy(self) -> bool:
        return bool(self.lost or self.repeated or self.overtaken)

    def copy_delays(self) -> list[float]:
        """The delay of each copy of a Raft message; empty if it is lost. Later messages overtake a delayed copy."""
        rng = self._rng
        dice = rng.random()
        if dice < self.lost:
            return []
        late_s = 20 * self.delay_s[1] * rng.random() if rng.random() < self.overtaken else 0.0
        return [late_s, rng.expovariate(1 / REPEATED_S)] if dice < self.lost + self.repeated else [late_s]


class _Direction:
    """One direction of a connection."""

    __slots__ = (
        "_connection",
        "_held",
        "_held_s",
        "_last_s",
        "_network",
        "_receiver",
        "_sender",
        "is_read",
        "received_s",
    )

    def __init__(self, connection: Connection, network: Network, sender: Process, receiver: Process) -> None:
        self._connection = connection
        self._network = network
        self._sender = sender
        self._receiver = receiver
        self.is_read = True
        self.received_s = 0.0
        """When something last arrived, by the receiver's clock."""
        self._last_s = 0.0
        self._held: list[tuple[Callable[..., object], tuple[Any, ...]]] = []
        self._held_s = 0.0
        """When the first of them was sent."""

    def send(self, action: Callable[..., object], *arguments: Any, late_s: float = 0.0) -> None:
        uplink = self._network.uplinks.get(self._sender.name)
        if uplink is None or self._receiver.disk is None:
            self._propagate(action, arguments, late_s)
        else:
            size_bytes = HEADER_BYTES + sum(len(each) for each in arguments if type(each) is bytes)
            uplink.send(self, size_bytes, partial(self._propagate, action, arguments, late_s))

    @property
    def is_arriving(self) -> bool:
        """A message is partly through the sender's uplink."""
        network, names = self._network, (self._sender.name, self._receiver.name)
        return names[0] in network.uplinks and self in network.uplinks[names[0]] and names not in network.cut

    def discard_unsent(self) -> None:
        if (uplink := self._network.uplinks.get(self._sender.name)) is not None:
            uplink.discard(self)

    def _propagate(self, action: Callable[..., object], arguments: tuple[Any, ...], late_s: float = 0.0) -> None:
        network, names = self._network, (self._sender.name, self._receiver.name)
        if self._held or names in network.cut:
            if not self._held:
                self._held_s = network.world.now_s
            self._held.append((action, arguments))
            return
        world = network.world
        arrives_s = world.now_s + network.delay(*names) + self._connection.far_s
        if late_s:
            arrives_s += late_s
        else:
            arrives_s = self._last_s = max(arrives_s, self._last_s + 1e-7)
        world.at(arrives_s, self._arrive, action, arguments)

    def release(self) -> None:
        held, self._held = self._held, []
        for action, arguments in held:
            self._propagate(action, arguments)

    def retransmit(self, timeout_s: float) -> None:
        if self._held:
            world, at_s = self._network.world, self._held_s
            while at_s < world.now_s:
                at_s, timeout_s = at_s + timeout_s, 2 * timeout_s
            world.at(at_s, self.release)

    def _arrive(self, action: Callable[..., object], arguments: tuple[Any, ...]) -> None:
        if self._connection.is_open and not self._receiver.ended:
            content = next((crc32(each) for each in reversed(arguments) if type(each) is bytes), 0)
            self._network.world.trace(f"{self._sender.name} {self._receiver.name} {action.__name__} {content}")
            self._receiver.loop.deliver(self._deliver, action, arguments)

    def _deliver(self, action: Callable[..., object], arguments: tuple[Any, ...]) -> None:
        if self._connection.is_open and self.is_read:
            self.received_s = self._receiver.clock()
            action(*arguments)


class Connection:
    def __init__(self, network: Network, channel: Channel, address: str, server: Process, routes: Routes) -> None:
        self.client = channel.process
        self.server = server
        self.routes = routes
        scheduler = network.schedulers[address]
        self.flow = None if scheduler is None else Flow(scheduler)
        self.is_open = True
        self.calls: dict[ClientCall, ServerCall] = {}
        """The calls in flight on the server."""
        self.address = address
        self.far_s = network.distance() if channel.process.disk is None else 0.0
        """Additional delay of each message."""
        self._network = network
        self._channel = channel
        self.to_server = _Direction(self, network, self.client, server)
        self.to_client = _Direction(self, network, server, self.client)
        network.connections[self] = None

    def carries(self, stream_of: type) -> bool:
        return any(isinstance(call._client, stream_of) for call in self.calls)

    def release(self) -> None:
        self.to_server.release()
        self.to_client.release()

    def break_(self, by: Process) -> None:
        """One side closes the connection or exits. The other side notices only if the link is up."""
        if not self.is_open:
            return
        if by is self.client:
            self.to_server.discard_unsent()
            self.to_server.send(self._lost_by_server)
        else:
            self.to_client.discard_unsent()
            self.to_client.send(self._lost_by_client)

    def reset(self) -> None:
        """Something between the two ends closes the connection. Messages in flight are lost."""
        self.is_open = False
        for process, lost in ((self.client, self._lost_by_client), (self.server, self._lost_by_server)):
            if not process.ended:
                process.loop.deliver(lost)

    def _close(self) -> None:
        self.is_open = False
        self._network.connections.pop(self, None)
        self.to_server.discard_unsent()
        self.to_client.discard_unsent()

    def _lost_by_server(self) -> None:
        self._close()
        for call in list(self.calls.values()):
            call.on_reset()

    def _lost_by_client(self) -> None:
        self._close()
        self._channel.on_lost(self)


# --- the client's side ------------------------------------------------------------------------------------------------


class ClientCall:
    """`raftkv.rpc.grpc.client_call.StreamCall`, and unary calls too."""

    __slots__ = ("_channel", "_client", "_ended", "_first", "_timer", "queued_bytes")

    cause = Cause.NONE

    def __init__(self, channel: Channel, client: Any, timeout_s: float | None) -> None:
        self._channel = channel
        self._client = client
        self._ended = False
        self.queued_bytes = 0
        self._first: list[tuple[Callable[..., object], tuple[Any, ...]]] = []
        """Messages queued until the connection is established."""
        self._timer = None if timeout_s is None else channel.loop.call_later(timeout_s, self._expire)

    def begin(self, path: bytes, metadata: Metadata, message: bytes | None, timeout_s: float | None) -> None:
        self._to_server(_serve, self, path, metadata, message, timeout_s)

    def _to_server(self, action: Callable[..., object], *arguments: Any, late_s: float = 0.0) -> None:
        connection = self._channel.connection
        if connection is None:
            self._first.append((action, arguments))
        else:
            connection.to_server.send(action, connection, *arguments, late_s=late_s)

    def on_connected(self) -> None:
        first, self._first = self._first, []
        for action, arguments in first:
            self._to_server(action, *arguments)

    def send(self, message: bytes) -> bool:
        network = self._channel.network
        copies = [0.0]
        if isinstance(self._client, Link | BulkConnection):
            network.on_raft_message(self._channel.process, message)
            if network.is_lossy:
                copies = network.copy_delays()
                if message[_TYPE_AT] == _NEVER_TWICE:
                    del copies[1:]
                elif message[_TYPE_AT] == _NEVER_LOST:
                    copies = copies or [0.0]
        for late_s in copies:
            self._to_server(_on_message, self, message, late_s=late_s)
        return True

    def half_close(self) -> None:
        self._to_server(_on_half_close, self)

    @property
    def id(self) -> int:
        """0: it has not been sent."""
        return 0 if self._first else 1

    def accepts_more(self) -> bool:
        return True

    def cancel(self) -> None:
        if not self._ended:
            self._to_server(_on_reset, self)
            self.end(Code.CANCELLED, TEXT_CANCELLED)

    def _expire(self) -> None:
        if not self._ended:
            self._to_server(_on_reset, self)
            self.end(Code.DEADLINE_EXCEEDED, TEXT_DEADLINE)

    # callbacks for the server's responses

    def on_message(self, message: bytes) -> None:
        if not self._ended:
            self._client.on_message(message)

    def on_reply(self, message: bytes) -> None:
        self.on_message(message)
        self.end(Code.OK, "")

    def end(self, code: Code, text: str) -> None:
        if self._ended:
            return
        self._ended = True
        self._channel.calls.pop(self, None)
        if self._timer is not None:
            self._timer.cancel()
        self._client.on_closed(code, text)


class _Unary:
    __slots__ = ("_context", "_on_done", "_response")

    def __init__(self, on_done: OnDone, context: Any) -> None:
        self._on_done = on_done
        self._context = context
        self._response = b""

    def on_message(self, message: bytes) -> None:
        self._response = message

    def on_closed(self, code: Code, text: str) -> None:
        self._on_done(self._context, code, text, self._response)


class Channel:
    """`raftkv.rpc.channel.Channel`."""

    def __init__(
        self,
        network: Network,
        process: Process,
        address: str,
        connect_timeout_s: float = 2.0,
        backoff_s: float = 0.3,
        allow_stale: bool = False,
    ) -> None:
        self.network = network
        self.process = process
        self.loop = process.loop
        self.address = address
        self.state = ChannelState.IDLE
        self.failure = ""
        self.cause = Cause.NONE
        self.refused = False
        self.connection: Connection | None = None
        self.calls: dict[ClientCall, None] = {}
        self._connect_timeout_s = connect_timeout_s
        self._backoff_s = backoff_s
        self._allow_stale = allow_stale
        self._attempt = 0

    def stream(self, path: bytes, client: Any, metadata: Metadata = (), timeout_s: float | None = None) -> ClientCall:
        return self._start(path, client, metadata, None, timeout_s)

    def unary(
        self,
        path: bytes,
        message: bytes,
        on_done: OnDone,
        ctx: object = None,
        timeout_s: float | None = None,
        metadata: Metadata = (),
    ) -> ClientCall:
        return self._start(path, _Unary(on_done, ctx), metadata, message, timeout_s)

    def unary_future(
        self, path: bytes, message: bytes, timeout_s: float | None = None, metadata: Metadata = ()
    ) -> asyncio.Future[bytes]:
        future: asyncio.Future[bytes] = self.loop.create_future()
        call = self.unary(path, message, settle_call, future, timeout_s, metadata)
        future.add_done_callback(lambda done: call.cancel() if done.cancelled() else None)
        return future

    def _start(
        self, path: bytes, client: Any, metadata: Metadata, message: bytes | None, timeout_s: float | None
    ) -> ClientCall:
        call = ClientCall(self, client, timeout_s)
        self.calls[call] = None
        if self.state in (ChannelState.BACKING_OFF, ChannelState.CLOSED):
            closed = self.state is ChannelState.CLOSED
            code = Code.CANCELLED if closed else Code.UNAVAILABLE
            self.loop.call_soon(call.end, code, not_sent(self.failure))
            return call
        call.begin(path, metadata, message, timeout_s)
        if self.state is ChannelState.IDLE:
            self._connect()
        return call

    async def look_up(self) -> None: ...

    def flush(self) -> None: ...

    def close(self) -> None:
        if self.state is ChannelState.CLOSED:
            return
        self.state = ChannelState.CLOSED
        self._attempt += 1
        connection, self.connection = self.connection, None
        for call in list(self.calls):
            call.end(Code.CANCELLED, "the channel is closing")
        if connection is not None:
            connection.break_(self.process)

    # --- connecting ---------------------------------------------------------------------------------------------------

    def _connect(self) -> None:
        self.state, self.refused = ChannelState.CONNECTING, False
        self._attempt += 1
        self.loop.call_later(self._connect_timeout_s, self._on_failure, self._attempt, "timed out")
        network, here, there = self.network, self.process.name, self.address.partition(":")[0]
        if (here, there) not in network.cut and (there, here) not in network.cut:
            trip_s = network.delay(here, there) + network.delay(there, here)
            network.world.after(trip_s, self._on_response, self._attempt)

    def _on_response(self, attempt: int) -> None:
        if not self.process.ended:
            self.loop.call_soon(self._on_connected, attempt)

    def _on_connected(self, attempt: int) -> None:
        if attempt != self._attempt or self.state is not ChannelState.CONNECTING:
            return
        host, _, port = self.address.partition(":")
        if self._allow_stale:
            host = self.network.stale.get(host, host)
        address, link = f"{host}:{port}", (self.process.name, host)
        found = self.network.listener(address)
        self.refused = found is None or link in self.network.refusing
        if found is None or self.refused or link in self.network.resetting:
            self._on_failure(attempt, "connection refused" if self.refused else "connection reset")
            return
        server, routes = found
        self.state, self.failure = ChannelState.READY, ""
        self.connection = Connection(self.network, self, address, server, routes())
        for call in list(self.calls):
            call.on_connected()

    def _on_failure(self, attempt: int, why: str) -> None:
        if attempt != self._attempt or self.state is not ChannelState.CONNECTING:
            return
        self.failure = f"connecting to {self.address}: {why}"
        self.state = ChannelState.BACKING_OFF
        self.loop.call_later(self._backoff_s, self._on_backed_off)
        for call in list(self.calls):
            call.end(Code.UNAVAILABLE, not_sent(self.failure))

    def _on_backed_off(self) -> None:
        if self.state is ChannelState.BACKING_OFF:
            self.state = ChannelState.IDLE

    def on_lost(self, connection: Connection) -> None:
        if self.connection is not connection:
            return
        self.connection = None
        self.state = ChannelState.IDLE
        for call in list(self.calls):
            call.end(Code.UNAVAILABLE, "error reading from server: connection lost")


# --- the server's side ------------------------------------------------------------------------------------------------


def _serve(
    connection: Connection,
    client: ClientCall,
    path: bytes,
    metadata: Metadata,
    message: bytes | None,
    timeout_s: float | None,
) -> None:
    method = connection.routes.get(path) or Method(path.decode(), MethodKind.UNARY, _unimplemented)
    call = ServerCall(connection, client, method, metadata, timeout_s)
    connection.calls[client] = call
    if method.handler is _unimplemented:
        call.handle(method.handler, call, b"")  # a real server does not wait for a message either
    elif method.kind is MethodKind.UNARY:
        if message is not None:  # a hedged read is opened as a stream, and sends it later
            _on_message(connection, client, message)
    else:
        call.receiver = call.handle(method.handler, call)
        if not call.ended and message is not None:
            _on_message(connection, client, message)
            _on_half_close(connection, client)
        elif call.ended and call.receiver is not None:
            call.receiver.on_closed()


def _unimplemented(call: Any, _message: bytes) -> None:
    call.fail(Code.UNIMPLEMENTED, "unknown method")


def _on_message(connection: Connection, client: ClientCall, message: bytes) -> None:
    call = connection.calls.get(client)
    if call is None or call.ended:
        return
    if call.method.kind is MethodKind.UNARY:
        call.handle(call.method.handler, call, message)
    else:
        call.handle(call.receiver.on_message, message)


def _on_half_close(connection: Connection, client: ClientCall) -> None:
    call = connection.calls.get(client)
    if call is not None and not call.ended and call.method.kind is not MethodKind.UNARY:
        call.handle(call.receiver.on_half_close)


def _on_reset(connection: Connection, client: ClientCall) -> None:
    call = connection.calls.get(client)
    if call is not None:
        call.on_reset()


class ServerCall:
    """`raftkv.rpc.service.Call`."""

    __slots__ = (
        "_client",
        "_connection",
        "_metadata",
        "_unread",
        "_when_closed",
        "cancelled",
        "deadline",
        "ended",
        "flow",
        "identity",
        "method",
        "peer",
        "queued_bytes",
        "receiver",
        "tls_common_name",
    )

    def __init__(
        self, connection: Connection, client: ClientCall, method: Method, metadata: Metadata, timeout_s: float | None
    ) -> None:
        self._connection = connection
        self._client = client
        self._metadata = metadata
        self._unread = 0
        """The number of stream messages that the client has not yet received."""
        self._when_closed: Callable[[], None] | None = None
        self.method = method
        self.flow = connection.flow
        self.deadline = None if timeout_s is None else connection.server.clock() + timeout_s
        self.identity: Any = None
        self.peer = f"{connection.client.name}:1"
        self.tls_common_name = None
        self.cancelled = False
        self.ended = False
        self.queued_bytes = 0
        self.receiver: Any = None

    def handle(self, handler: Callable[..., Any], *arguments: Any) -> Any:
        """An exception fails the simulation, unless the method has a status for it."""
        try:
            return handler(*arguments)
        except Exception as error:
            if (status := self.method.status_for(error)) is None:
                raise
            self.fail(*status)
            return None

    @property
    def last_received_at(self) -> float:
        """It must also advance while a large message is arriving, or the bulk connection counts as stalled."""
        direction = self._connection.to_server
        return self._connection.server.clock() if direction.is_arriving else direction.received_s

    def metadata(self, key: str) -> Any:
        return next((value for name, value in self._metadata if name == key), None)

    def when_closed(self, callback: Callable[[], None]) -> None:
        if self.ended:
            callback()
        else:
            self._when_closed = callback

    def reply(self, message: bytes) -> None:
        self._when_closed = None  # as in the real one: what the handler holds is freed without the garbage collector
        if self._end():
            self._connection.to_client.send(self._client.on_reply, message)

    def reply_in_parts(self, parts: list[bytes], release: Callable[[int], None]) -> None:
        message = b"".join(parts)
        parts.clear()
        self.reply(message)
        release(len(message))

    def fail(self, code: Code, text: str) -> None:
        if self._end():
            self._connection.to_client.send(self._client.end, code, text)
            self._notify()

    def finish(self) -> None:
        self.fail(Code.OK, "")

    def send(self, message: bytes) -> bool:
        if self.ended:
            return True
        self._unread += 1
        self._connection.to_client.send(self._on_arrived, message)
        return self._unread < MAX_UNREAD

    def _on_arrived(self, message: bytes) -> None:
        self._connection.to_server.send(self._on_read)
        self._client.on_message(message)

    def _on_read(self) -> None:
        self._unread -= 1
        if self._unread == MAX_UNREAD - 1 and not self.ended:
            self.handle(self.receiver.on_writable)

    def send_counted(self, message: bytes, release: Callable[[int], None]) -> bool:
        self.send(message)
        release(len(message))
        return True

    def cut_off(self) -> None:
        self.fail(Code.RESOURCE_EXHAUSTED, "the client does not read")

    def on_reset(self) -> None:
        if self._end():
            self.cancelled = True
            self._notify()

    def _end(self) -> bool:
        was_open, self.ended = not self.ended, True
        self._connection.calls.pop(self._client, None)
        return was_open

    def _notify(self) -> None:
        when_closed, self._when_closed = self._when_closed, None
        if self.receiver is not None:
            self.receiver.on_closed()
        elif when_closed is not None:
            when_closed()
