"""Request rate limits by user or certificate name (docs/operations/quotas.md, "Rate limits").

The handlers are wrapped at startup, and only if a limit is set. A wrapper runs after admission has identified the
caller, so nobody can use up another's limit.
"""

from __future__ import annotations

from collections import Counter, OrderedDict
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any, Final

from raftkv.api.errors import TOO_MANY_REQUESTS, reject
from raftkv.api.token_bucket import TokenBucket
from raftkv.rpc.service import MethodKind

if TYPE_CHECKING:
    from raftkv.api.context import Handler
    from raftkv.api.methods import MethodRow
    from raftkv.rpc.service import Call, StreamHandler, StreamReceiver

MAX_BUCKETS: Final = 10_000
"""Beyond this, the client that has been idle longest is forgotten, and starts with a full bucket."""


class RateLimiter:
    def __init__(
        self, default: int, overrides: Mapping[str, int], now: Callable[[], float], rejected: Counter[str]
    ) -> None:
        """Rates are per second, and 0 is no limit. `rejected` counts by the kind of limit, because /metrics shows no
        names."""
        self._default = default
        self._overrides = overrides
        self._now = now
        self._rejected = rejected
        self._buckets: OrderedDict[tuple[str, str], TokenBucket] = OrderedDict()
        rejected.update(default=0, override=0, anonymous=0)

    def admits(self, call: Call) -> bool:
        """Charges one request to the caller, unless that would exceed its limit."""
        identity = call.identity
        name = (identity.user if identity is not None else "") or call.tls_common_name
        if not name:
            limit, name, rate = "anonymous", call.peer.rpartition(":")[0], self._default
        elif name in self._overrides:
            limit, rate = "override", self._overrides[name]
        else:
            limit, rate = "default", self._default
        if not rate or self._take((limit, name), rate):
            return True
        self._rejected[limit] += 1
        return False

    def _take(self, client: tuple[str, str], rate: int) -> bool:
        buckets, now_s = self._buckets, self._now()
        if client in buckets:
            buckets.move_to_end(client)
        else:
            if len(buckets) >= MAX_BUCKETS:
                buckets.popitem(last=False)
            buckets[client] = TokenBucket(rate, rate, now_s)
        return buckets[client].take(1, now_s)

    def limited(self, row: MethodRow, handler: Any) -> Handler | StreamHandler:
        """The same handler, which charges each request."""

        def handle(call: Call, request: Any, message: bytes) -> None:
            if self.admits(call):
                handler(call, request, message)
            else:
                reject(call, TOO_MANY_REQUESTS)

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
