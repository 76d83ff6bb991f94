"""Limits how many bytes of large writes a server has in memory, by flow control (docs/reference/limits.md).

A stream starts with a small window. A write that needs more takes a share of the budget, gets its window once the
share is granted, and holds it until the call ends. Until then the rest of the message stays with the client, and the
other streams of its connection continue. Nothing is rejected.

This module only does the accounting.
"""

from __future__ import annotations

from collections import Counter, OrderedDict
from collections.abc import Callable
from typing import Final

FIRST_WINDOW_BYTES: Final = 64 << 10
"""What a stream may send before it is granted more. A smaller request never waits."""
CONNECTION_DIVISOR: Final = 4
"""A connection may hold the budget divided by this, or one request."""
MAX_ARRIVING_BYTES: Final = 2 << 20
"""Of one connection, or one request. More would only share its bandwidth, and hold the budget for longer."""
MIN_PROGRESS_BYTES: Final = 16 << 10
"""A request of which less arrives between two ticks is stalled."""


class RequestShare:
    __slots__ = ("connection", "is_counted", "on_granted", "received_bytes", "size_bytes")

    def __init__(self, connection: object, size_bytes: int, on_granted: Callable[[], None]) -> None:
        self.connection = connection
        self.size_bytes = size_bytes
        self.on_granted = on_granted
        self.received_bytes = 0
        """Kept up to date by the call."""
        self.is_counted = False


class RequestBudget:
    def __init__(self, limit_bytes: int) -> None:
        self._limit_bytes = limit_bytes
        self.held_bytes = 0
        self._by_connection: Counter[object] = Counter()
        self._arriving_bytes: Counter[object] = Counter()
        """The part of `_by_connection` that is in `_arriving`."""
        self._queues: OrderedDict[object, OrderedDict[RequestShare, None]] = OrderedDict()
        """The connections take turns: the next one comes first. None is empty."""
        self._arriving: dict[RequestShare, int] = {}
        """Granted shares whose request is incomplete -> `received_bytes` at the last tick."""

    def acquire(self, connection: object, size_bytes: int, on_granted: Callable[[], None]) -> RequestShare:
        """`on_granted` is called at most once, possibly synchronously."""
        share = RequestShare(connection, size_bytes, on_granted)
        self._queues.setdefault(connection, OrderedDict())[share] = None
        self._admit()
        return share

    def is_waiting(self, share: RequestShare) -> bool:
        return share in self._queues.get(share.connection, ())

    def on_received(self, share: RequestShare) -> None:
        """The request is complete. It is in memory, so it counts even if it was not granted."""
        self._remove(share)
        self._count(share, is_counted=True)
        self._admit()

    def release(self, share: RequestShare) -> None:
        self._remove(share)
        self._admit()

    def on_tick(self) -> None:
        """Call it about once a second. A request does not count while it is stalled, so that frozen clients cannot keep
        others waiting. A slow one does: granting more would only make all of them slower."""
        for share, mark_bytes in self._arriving.items():
            self._count(share, is_counted=share.received_bytes - mark_bytes >= MIN_PROGRESS_BYTES)
            self._arriving[share] = share.received_bytes
        self._admit()

    def _remove(self, share: RequestShare) -> None:
        self._count(share, is_counted=False)
        self._arriving.pop(share, None)
        if self.is_waiting(share):
            queue = self._queues[share.connection]
            del queue[share]
            if not queue:
                del self._queues[share.connection]

    def _count(self, share: RequestShare, *, is_counted: bool) -> None:
        more_bytes = (is_counted - share.is_counted) * share.size_bytes
        share.is_counted = is_counted
        self.held_bytes += more_bytes
        _add(self._by_connection, share.connection, more_bytes)
        if share in self._arriving:
            _add(self._arriving_bytes, share.connection, more_bytes)

    def _admit(self) -> None:
        while (share := self._next()) and _fits(self.held_bytes, share, self._limit_bytes):
            self._queues.move_to_end(share.connection)
            self._remove(share)
            self._arriving[share] = -MIN_PROGRESS_BYTES  # the next tick may come before the client could react
            self._count(share, is_counted=True)
            share.on_granted()

    def _next(self) -> RequestShare | None:
        """The first share of the first connection that may hold more. Only a few can be at their limit."""
        max_bytes = self._limit_bytes // CONNECTION_DIVISOR
        for connection, queue in self._queues.items():
            share = next(iter(queue))
            held_bytes, arriving_bytes = self._by_connection[connection], self._arriving_bytes[connection]
            if _fits(held_bytes, share, max_bytes) and _fits(arriving_bytes, share, MAX_ARRIVING_BYTES):
                return share
        return None


def _add(counts: Counter[object], connection: object, more_bytes: int) -> None:
    if total_bytes := counts.pop(connection, 0) + more_bytes:
        counts[connection] = total_bytes


def _fits(held_bytes: int, share: RequestShare, limit_bytes: int) -> bool:
    return not held_bytes or held_bytes + share.size_bytes <= limit_bytes
