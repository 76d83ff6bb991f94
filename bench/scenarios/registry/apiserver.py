"""One API server as its store sees it: a connection for each resource, watches, and calls in sequences."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from time import perf_counter
from typing import Final, Protocol

from bench.harness.errors import LoadError
from bench.load.meter import close, connect
from bench.load.requests import RANGE_PATH, TXN_PATH, WATCH_PATH
from bench.scenarios.registry import messages
from bench.scenarios.registry.sequences import PREFIXES, WATCHED, Call, EventLeases, Resource, Sequence
from raftkv.pb import rpc_pb2
from raftkv.rpc.channel import CHANNEL_LIMITS, Channel
from raftkv.rpc.codes import Code, RpcError

CALL_TIMEOUT_S: Final = 60.0
_LIMITS: Final = CHANNEL_LIMITS._replace(recv_window_bytes=16 << 20)
"""The window of Go's gRPC client grows to this size during a list."""
CONFLICT: Final = "an object changed since its last write"
_NUMBERS: Final[dict[bytes, Callable[[bytes], int]]] = {
    TXN_PATH: messages.written_revision,
    RANGE_PATH: messages.read_revision,
    messages.GRANT_PATH: messages.granted_lease,
    messages.REVOKE_PATH: lambda _response: 0,
}
"""Method -> a function that extracts the number that a sequence needs from the response."""


class Listener(Protocol):
    """Records responses, events and errors."""

    def on_response(self, call: Call, due_s: float, number: int) -> None:
        """`number`: the revision or lease id in the response."""

    def on_event(self, revision: int) -> None: ...

    def on_error(self, code: Code, text: str) -> None: ...


OnEnd = Callable[[bool], None]
"""Called with False if a call has failed."""


class ApiServer:
    def __init__(self, channels: Iterable[Channel], listener: Listener) -> None:
        """`channels`: one for each resource."""
        self.leases: Final = EventLeases()
        self._channels: Final = list(channels)
        self._listener: Final = listener
        self._watches: Final[dict[Resource, _Watch]] = {}

    @classmethod
    async def connect(cls, host: str, port: int, listener: Listener) -> ApiServer:
        """Raises LoadError if the server does not respond."""
        return cls(await connect(host, port, len(Resource), limits=_LIMITS), listener)

    def close(self) -> None:
        close(self._channels)

    def run(self, sequence: Sequence, due_s: float, on_end: OnEnd) -> None:
        """Makes the calls of the sequence. The first was due at `due_s`, by perf_counter."""
        _Running(self._channels, self._listener, sequence, on_end).make(next(sequence), due_s)

    def stream_list(self, resource: Resource, on_end: OnEnd) -> None:
        """Reads all objects in one stream, as an API server does when it starts."""
        _StreamedList(self._channels[resource], resource, self._listener, on_end)

    async def watch(self, revision: int) -> None:
        """Watches all changes from this revision on. Raises LoadError."""
        for resource in WATCHED:
            self._watches[resource] = _Watch(self._channels[resource], resource, revision, self._listener)
        await asyncio.gather(*(watch.created for watch in self._watches.values()))

    def request_progress(self) -> None:
        """Requests a progress notification for pods, as a consistent list from the watch cache does."""
        self._watches[Resource.PODS].request_progress()

    def watched(self, resource: Resource) -> int:
        """Number of events received."""
        return self._watches[resource].events

    async def call(self, path: bytes, message: bytes, timeout_s: float = CALL_TIMEOUT_S) -> bytes:
        """One call that is not measured. Raises LoadError."""
        try:
            return await self._channels[Resource.NODES].unary_future(path, message, timeout_s)
        except RpcError as error:
            raise LoadError(f"{path.decode()} failed: {error}") from None


class _Running:
    """Executes a sequence, making each call after the response to the previous one."""

    __slots__ = ("_call", "_channels", "_due_s", "_listener", "_on_end", "_sequence")

    def __init__(self, channels: list[Channel], listener: Listener, sequence: Sequence, on_end: OnEnd) -> None:
        self._channels = channels
        self._listener = listener
        self._sequence = sequence
        self._on_end = on_end

    def make(self, call: Call, due_s: float) -> None:
        self._call = call
        self._due_s = due_s
        self._channels[call.resource].unary(call.path, call.message, self._on_done, None, CALL_TIMEOUT_S)

    def _on_done(self, _ctx: object, code: Code, text: str, response: bytes) -> None:
        if code is not Code.OK:
            self._fail(code, text)
            return
        call = self._call
        try:
            number = _NUMBERS[call.path](response)
        except messages.ConflictError:
            self._fail(Code.FAILED_PRECONDITION, CONFLICT)
            return
        self._listener.on_response(call, self._due_s, number)
        try:
            following = self._sequence.send(number)
        except StopIteration:
            self._on_end(True)
        else:
            self.make(following, perf_counter())

    def _fail(self, code: Code, text: str) -> None:
        self._listener.on_error(code, text)
        self._on_end(False)


class _StreamedList:
    def __init__(self, channel: Channel, resource: Resource, listener: Listener, on_end: OnEnd) -> None:
        self._listener: Final = listener
        self._on_end: Final = on_end
        call = channel.stream(messages.STREAM_PATH, self, timeout_s=CALL_TIMEOUT_S)
        call.send(messages.whole_list(PREFIXES[resource]))
        call.half_close()

    def on_message(self, message: bytes) -> None:
        """Only the time of the whole list counts."""

    def on_writable(self) -> None:
        """Nothing to do: only one request is sent."""

    def on_closed(self, code: Code, text: str) -> None:
        if code is not Code.OK:
            self._listener.on_error(code, text)
        self._on_end(code is Code.OK)


class _Watch:
    def __init__(self, channel: Channel, resource: Resource, revision: int, listener: Listener) -> None:
        self.events = 0
        self.created: Final[asyncio.Future[None]] = asyncio.get_running_loop().create_future()
        self._listener: Final = listener
        self._call: Final = channel.stream(WATCH_PATH, self, (("hasleader", "true"),))
        self._call.send(messages.watch(PREFIXES[resource], revision))

    def request_progress(self) -> None:
        self._call.send(messages.PROGRESS_REQUEST)

    def on_message(self, message: bytes) -> None:
        response = rpc_pb2.WatchResponse.FromString(message)
        for event in response.events:
            self.events += 1
            self._listener.on_event(event.kv.mod_revision)
        if response.canceled:
            self.on_closed(Code.CANCELLED, response.cancel_reason)
        elif response.created:
            self.created.set_result(None)

    def on_writable(self) -> None:
        """Nothing to do: only small requests are sent."""

    def on_closed(self, code: Code, text: str) -> None:
        if self.created.done():
            self._listener.on_error(code, f"a watch was closed: {text}")
        else:
            self.created.set_exception(LoadError(f"a watch could not be created: {code.name}: {text}"))
