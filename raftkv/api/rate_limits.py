"""Request rate limits by user or certificate name (docs/operations/quotas.md, "Rate limits").

The handlers are wrapped at startup, and only if a limit is set. A wrapper runs after admission has identified the
caller, so nobody can use up another's limit.

What etcd's Go client does by itself after a reconnect must not fail for good. So new watchers wait for their turn, and
a login fails with a status that the client retries.
"""

from __future__ import annotations

from collections import Counter, OrderedDict
from collections.abc import Callable, Mapping
from functools import partial
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from raftkv.api.errors import TOO_MANY_REQUESTS, for_login, reject
from raftkv.api.identity import NAMELESS
from raftkv.api.token_bucket import TokenBucket
from raftkv.pb import rpc_pb2
from raftkv.rpc.service import MethodKind

if TYPE_CHECKING:
    from raftkv.api.context import Handler
    from raftkv.api.methods import MethodRow
    from raftkv.rpc.service import Call, StreamHandler, StreamReceiver

MAX_BUCKETS: Final = 10_000
"""Beyond this, the client that has been idle longest is forgotten, and starts with a full bucket."""


class _Client(NamedTuple):
    """The owner of a bucket."""

    limit: str
    name: str
    rate: int
    for_watchers: bool
    """Watchers have a bucket of their own: those that wait take every token, and would starve the other requests."""


class RateLimiter:
    def __init__(
        self, default: int, overrides: Mapping[str, int], now: Callable[[], float], exceeded: Counter[str]
    ) -> None:
        """Rates are per second, and 0 is no limit. `exceeded` counts rejected and delayed requests by the kind of
        limit, because /metrics shows no names."""
        self._default = default
        self._overrides = overrides
        self._now = now
        self._exceeded = exceeded
        self._buckets: OrderedDict[_Client, TokenBucket] = OrderedDict()
        self._delayed: dict[_Client, OrderedDict[Callable[[], None], None]] = {}
        """At most one for each Watch stream, so a client's streams take turns."""
        exceeded.update(default=0, override=0, anonymous=0)

    def admits(self, call: Call) -> bool:
        """Charges one request to the caller, unless that would exceed its limit."""
        client = self._client_of(call, for_watchers=False)
        if self._take(client):
            return True
        self._exceeded[client.limit] += 1
        return False

    def delay_watcher(self, call: Call, on_admitted: Callable[[], None]) -> Callable[[], object] | None:
        """Charges one new watcher to the caller. Returns None if it may be created now. Otherwise `on_admitted` is
        called later, unless the returned function is called first."""
        client = self._client_of(call, for_watchers=True)
        if not self._delayed.get(client) and self._take(client):
            return None
        self._exceeded[client.limit] += 1
        queue = self._delayed.setdefault(client, OrderedDict())
        queue[on_admitted] = None
        return partial(queue.pop, on_admitted, None)

    def on_tick(self, _now: float) -> None:
        """Admits the delayed watchers whose turn has come."""
        for client, queue in list(self._delayed.items()):
            while queue and self._take(client):
                queue.popitem(last=False)[0]()
            if not queue:
                del self._delayed[client]

    def _client_of(self, call: Call, *, for_watchers: bool) -> _Client:
        identity = call.identity
        name = (identity.user if identity is not None else "") or call.tls_common_name
        if not name or name == NAMELESS:
            return _Client("anonymous", call.peer.rpartition(":")[0], self._default, for_watchers)
        if name in self._overrides:
            return _Client("override", name, self._overrides[name], for_watchers)
        return _Client("default", name, self._default, for_watchers)

    def _take(self, client: _Client) -> bool:
        if not client.rate:
            return True
        buckets, now_s = self._buckets, self._now()
        if client in buckets:
            buckets.move_to_end(client)
        else:
            if len(buckets) >= MAX_BUCKETS:
                buckets.popitem(last=False)
            buckets[client] = TokenBucket(client.rate, client.rate, now_s)
        return buckets[client].take(1, now_s)

    def limited(self, row: MethodRow, handler: Any) -> Handler | StreamHandler:
        """The same handler, which charges each request."""
        status = for_login(TOO_MANY_REQUESTS) if row.request is rpc_pb2.AuthenticateRequest else TOO_MANY_REQUESTS

        def handle(call: Call, request: Any, message: bytes) -> None:
            if self.admits(call):
                handler(call, request, message)
            else:
                reject(call, status)

        def open_stream(call: Call) -> StreamReceiver:
            return _LimitedStream(self, call, handler(call))

        wrapper: Handler | StreamHandler = handle if row.kind is MethodKind.UNARY else open_stream
        return wrapper if row.is_charged else handler


class _LimitedStream:
    """Fails the stream at the first message that exceeds the limit."""

    __slots__ = ("_call", "_is_rejected", "_limiter", "_receiver", "on_closed", "on_writable")

    def __init__(self, limiter: RateLimiter, call: Call, receiver: StreamReceiver) -> None:
        self._limiter = limiter
        self._call = call
        self._receiver = receiver
        self._is_rejected = False
        self.on_closed = receiver.on_closed
        self.on_writable = receiver.on_writable

    def on_message(self, message: bytes) -> None:
        if self._is_rejected:
            return
        if self._limiter.admits(self._call):
            self._receiver.on_message(message)
        else:
            self._is_rejected = True
            reject(self._call, TOO_MANY_REQUESTS)

    def on_half_close(self) -> None:
        if not self._is_rejected:
            self._receiver.on_half_close()
