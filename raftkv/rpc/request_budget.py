"""Limits how many bytes of large writes a server has in memory, by flow control (docs/reference/limits.md).

A large write waits only while bytes that have arrived fill one half of the budget, the *pool*. It gets one small window
at a time, so what it has only announced costs others nothing. Incomplete writes could fill the pool and wait for each
other. So they also take turns in the other half, the *reserve*, where a write counts whole and is received at once.

A write counts until its call ends. The rest of one that waits stays with its client, and the other streams of its
connection continue. Nothing is rejected. This module only does the accounting.
"""

from __future__ import annotations

from collections import Counter, OrderedDict
from collections.abc import Callable
from typing import Final

FIRST_WINDOW_BYTES: Final = 64 << 10
"""What a stream may send before it is granted more. A smaller request never waits."""
CONNECTION_DIVISOR: Final = 4
"""A connection may hold the reserve divided by this, or one request."""


class RequestShare:
    __slots__ = ("connection", "is_reserved", "on_granted", "pooled_bytes", "received_bytes", "size_bytes")

    def __init__(self, connection: object, size_bytes: int, on_granted: Callable[[bool], None]) -> None:
        """`on_granted(is_reserved)` opens the window: fully, or else to FIRST_WINDOW_BYTES."""
        self.connection = connection
        self.size_bytes = size_bytes
        self.on_granted = on_granted
        self.received_bytes = 0
        """Kept up to date by the call."""
        self.pooled_bytes = 0
        self.is_reserved = False


class RequestBudget:
    def __init__(self, limit_bytes: int) -> None:
        self._half_bytes = limit_bytes // 2
        self.pooled_bytes = self.reserved_bytes = 0
        self._reserved_by: Counter[object] = Counter()
        self._waiting: OrderedDict[RequestShare, None] = OrderedDict()
        """Those that need a window."""
        self._turns: OrderedDict[object, OrderedDict[RequestShare, None]] = OrderedDict()
        """Those in line for the reserve, by connection. The next connection comes first. None is empty."""
        self._arriving: dict[RequestShare, int] = {}
        """The incomplete ones in the reserve -> `received_bytes` at the last tick."""

    def request_window(self, share: RequestShare) -> None:
        """Calls `on_granted`, now or later, for a share that is not in the reserve."""
        self._waiting[share] = None
        self._turns.setdefault(share.connection, OrderedDict())[share] = None
        self._grant()

    def on_received(self, share: RequestShare) -> None:
        """Counts a complete request, whether or not it fits: it is in memory."""
        self._move(share, 0 if share.is_reserved else share.size_bytes, is_reserved=share.is_reserved)

    def release(self, share: RequestShare) -> None:
        self._move(share, 0, is_reserved=False)
        self._grant()

    def on_tick(self) -> None:
        """Ends the turns of frozen clients, from which nothing has arrived since the last call, a second ago."""
        for share, before_bytes in list(self._arriving.items()):
            self._arriving[share] = share.received_bytes
            if share.received_bytes == before_bytes:
                self._move(share, share.received_bytes, is_reserved=False)
        self._grant()

    def _grant(self) -> None:
        while (share := self._next_turn()) and _fits(self.reserved_bytes, share, self._half_bytes):
            self._turns.move_to_end(share.connection)
            self._move(share, 0, is_reserved=True)
            self._arriving[share] = -1  # the next tick may come before the client could react
            share.on_granted(True)
        while self._waiting and self.pooled_bytes < self._half_bytes:
            share = self._waiting.popitem(last=False)[0]
            self._pool(share, share.received_bytes)
            share.on_granted(False)

    def _next_turn(self) -> RequestShare | None:
        """The first share of the first connection that may hold more. Only a few can be at their limit."""
        for connection, shares in self._turns.items():
            if _fits(
                self._reserved_by[connection], share := next(iter(shares)), self._half_bytes // CONNECTION_DIVISOR
            ):
                return share
        return None

    def _pool(self, share: RequestShare, pooled_bytes: int) -> None:
        self.pooled_bytes += pooled_bytes - share.pooled_bytes
        share.pooled_bytes = pooled_bytes

    def _move(self, share: RequestShare, pooled_bytes: int, *, is_reserved: bool) -> None:
        """Sets what the share counts in each half, and takes it out of all queues."""
        self._pool(share, pooled_bytes)
        more_bytes = (is_reserved - share.is_reserved) * share.size_bytes
        share.is_reserved = is_reserved
        self.reserved_bytes += more_bytes
        if own_bytes := self._reserved_by.pop(share.connection, 0) + more_bytes:
            self._reserved_by[share.connection] = own_bytes
        self._waiting.pop(share, None)
        self._arriving.pop(share, None)
        if shares := self._turns.get(share.connection):
            shares.pop(share, None)
            if not shares:
                del self._turns[share.connection]


def _fits(held_bytes: int, share: RequestShare, limit_bytes: int) -> bool:
    return not held_bytes or held_bytes + share.size_bytes <= limit_bytes
