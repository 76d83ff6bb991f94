"""Turns the JSON that clients send into encoded messages, in steps on the connection's flow.

JSON costs a hundred times as much per byte as protobuf. So work is counted in JSON values, credentials are checked
before a large text is parsed, and only a few long requests are in memory as values at a time.
"""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable, Generator, Mapping
from contextlib import closing
from typing import TYPE_CHECKING, Final, TypeAlias, TypeVar

from raftkv.api.errors import TOO_MANY_REQUESTS, status_of
from raftkv.api.gateway.values import MalformedJSON, next_value
from raftkv.api.identity import token_in
from raftkv.api.long_call import called_back
from raftkv.fair_queue import FairQueue
from raftkv.rpc.codes import Code, RpcError
from raftkv.rpc.grpc.protocol import message_too_large
from raftkv.rpc.service import MethodKind
from raftkv.scheduler import Signal
from raftkv.state.auth.errors import AuthError
from raftkv.state.auth.identity import NO_IDENTITY

if TYPE_CHECKING:
    from raftkv.api.gateway.call import GatewayCall
    from raftkv.api.gateway.paths import Binding
    from raftkv.api.gateway.values import Work
    from raftkv.rpc.http_exchange import HttpExchange
    from raftkv.rpc.service import StreamHandler, StreamReceiver
    from raftkv.rpc.stats import Stats
    from raftkv.scheduler import Job
    from raftkv.server.node import Node
    from raftkv.state.auth.identity import Identity

_log = logging.getLogger(__name__)

VALUES_PER_STEP: Final = 768
MESSAGES_PER_STEP: Final = 64
"""One step delivers at most this many messages of a stream, even if they are empty."""
MIN_MAX_VALUES: Final = 1 << 17
MESSAGE_BYTES_PER_VALUE: Final = 3
"""A body may be twice as long as a message, and a Txn takes more than six characters for each value."""
MAX_ANONYMOUS_CHARS: Final = 64 << 10
"""With authentication enabled, a longer text is parsed only for a valid token. For a shorter one, as in etcd, an error
in the request takes precedence over a missing login."""
LONG_REQUESTS: Final = 4
"""Requests of more than one step that are parsed at a time, one per connection. Each may take 100 MB as values."""
MAX_WAITING_REQUESTS: Final = 10_000
MAX_WAITING_TEXTS: Final = 1000
"""Messages that may queue on a WebSocket whose client sends faster than it reads. More fail the call."""
MAX_WAITING_CHARS: Final = 16 << 20
"""No further message is queued once this much text is waiting."""

_TOO_FAST: Final = "too many queued messages: read the responses before sending more"

T = TypeVar("T")
Reading: TypeAlias = Generator[int | Signal, None, T]
"""`Work` that may also wait. Raises MalformedJSON and RpcError."""


class RequestParser:
    def __init__(self, node: Node, stats: Stats) -> None:
        self._node = node
        self._stats = stats
        self._max_message_bytes = node.config.max_recv_bytes
        self._max_values = max(self._max_message_bytes // MESSAGE_BYTES_PER_VALUE, MIN_MAX_VALUES)
        self._long_requests = FairQueue(LONG_REQUESTS, MAX_WAITING_REQUESTS, slots_per_flow=1)

    def start(self, exchange: HttpExchange, reading: Reading[None], fail: Callable[[Code, str], None]) -> None:
        """Run the first step now, and the others for as long as the client is connected."""
        self._node.scheduler.start(_in_steps(exchange, reading, fail, self._stats), exchange.flow)

    def check_credentials(self, exchange: HttpExchange, metadata: Mapping[str, str], size: int) -> Reading[None]:
        """For a text of this size, before it is parsed. The handler checks permissions later."""
        if size <= MAX_ANONYMOUS_CHARS or not self._node.auth.enabled:
            return
        found: Identity | Exception = NO_IDENTITY
        if (token := token_in(metadata.get)) is not None:
            identify = self._node.authenticator.identify
            _, found = yield from called_back(lambda then: identify(token, then, None, exchange))
        if isinstance(found, Exception):
            raise RpcError(*status_of(found))
        try:
            self._node.auth.check_authenticated(found)
        except AuthError as rejection:
            raise RpcError(*status_of(rejection)) from None

    def read(self, exchange: HttpExchange, binding: Binding, text: str, at: int) -> Reading[tuple[bytes, int] | None]:
        """The first object at or after position `at` as a message, and its end. None at the end of the text."""
        work = self._encode(binding, text, at)
        cost = 0
        try:
            while cost < VALUES_PER_STEP:
                cost += next(work)
        except StopIteration as end:
            found: tuple[bytes, int] | None = end.value
        else:
            with (yield from self._long_requests.wait(exchange)) as ticket:
                if not ticket.has_slot:
                    raise RpcError(*TOO_MANY_REQUESTS)
                yield cost
                return (yield from work)
        if cost:
            yield cost
        return found

    def _encode(self, binding: Binding, text: str, at: int) -> Work[tuple[bytes, int] | None]:
        found = yield from next_value(text, at, self._max_values)
        if found is None:
            return None
        message = binding.request()
        yield from binding.form.fill(message, found[0])
        encoded = message.SerializeToString()
        if len(encoded) > self._max_message_bytes:
            raise message_too_large(len(encoded), self._max_message_bytes)
        return encoded, found[1]


def _in_steps(exchange: HttpExchange, reading: Reading[None], fail: Callable[[Code, str], None], stats: Stats) -> Job:
    cost = 0
    try:
        with closing(reading):
            for each in reading:
                if isinstance(each, Signal):
                    yield each
                elif (cost := cost + each) >= VALUES_PER_STEP:
                    yield None
                else:
                    continue
                if exchange.cancelled:
                    return
                cost = 0
    except MalformedJSON as error:
        fail(Code.INVALID_ARGUMENT, str(error))
    except RpcError as rejection:
        fail(rejection.code, rejection.text)
    except Exception:  # a bug here must not stop the member, as an exception in a job would
        stats.handler_errors += 1
        _log.exception("failed to read JSON request", extra={"kv": {"peer": exchange.peer}})
        fail(Code.INTERNAL, "internal error")


class Feed:
    """Delivers a stream's requests, no faster than the client reads the responses."""

    __slots__ = (
        "_at",
        "_binding",
        "_call",
        "_exchange",
        "_is_last",
        "_is_running",
        "_metadata",
        "_parser",
        "_receiver",
        "_texts",
    )

    def __init__(
        self,
        parser: RequestParser,
        exchange: HttpExchange,
        binding: Binding,
        metadata: Mapping[str, str],
        call: GatewayCall,
    ) -> None:
        self._parser = parser
        self._exchange = exchange
        self._binding = binding
        self._metadata = metadata
        self._call = call
        self._receiver: StreamReceiver | None = None
        self._texts: deque[str] = deque()
        """The body, or messages of a WebSocket: at most MAX_WAITING_TEXTS, and MAX_WAITING_CHARS before the last."""
        self._at = 0
        """Position in the first of `_texts`."""
        self._is_last = False
        """Nothing comes after `_texts`."""
        self._is_running = False

    def attach(self, handler: StreamHandler) -> None:
        self._receiver = handler(self._call)
        self._call.attach(self._receiver, self._advance)

    def take_body(self, text: str, first: tuple[bytes, int] | None) -> None:
        """`first`: what `RequestParser.read` has found at its start."""
        if self._call.done:
            return
        self._is_last = True
        self._texts.append(text)
        self._deliver(first)
        self._advance()

    def take(self, text: str) -> None:
        """One message of a WebSocket."""
        if self._call.done or self._is_last:  # a server stream has one request
            return
        if len(self._texts) >= MAX_WAITING_TEXTS or sum(map(len, self._texts)) > MAX_WAITING_CHARS:
            self._call.fail(Code.RESOURCE_EXHAUSTED, _TOO_FAST)
            return
        self._texts.append(text)
        self._advance()

    def _advance(self) -> None:
        if self._texts and not self._is_running:
            self._is_running = True
            self._parser.start(self._exchange, self._read(), self._call.fail)

    def _read(self) -> Reading[None]:
        call, texts = self._call, self._texts
        while texts and not call.done and not call.full:
            if not self._at:
                yield from self._parser.check_credentials(self._exchange, self._metadata, len(texts[0]))
            found = yield from self._parser.read(self._exchange, self._binding, texts[0], self._at)
            if not call.done:
                self._deliver(found)
            if texts:
                yield VALUES_PER_STEP // MESSAGES_PER_STEP
        self._is_running = False

    def _deliver(self, found: tuple[bytes, int] | None) -> None:
        call, receiver = self._call, self._receiver
        assert receiver is not None, "only a stream that was opened is fed"
        if call.method.kind is not MethodKind.BIDI:
            self._texts.clear()  # a server stream has one request
            self._is_last = True
            call.guard(receiver.on_message, b"" if found is None else found[0])  # an empty body is an empty object
        elif found is None:
            self._texts.popleft()
            self._at = 0
        else:
            self._at = found[1]
            call.guard(receiver.on_message, found[0])
        if self._is_last and not self._texts and not call.done:
            call.guard(receiver.on_half_close)
