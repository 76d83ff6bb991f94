"""What the watch streams of one connection may hold together (docs/reference/limits.md)."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from raftkv.rpc.limits import DEFAULT_LIMITS

if TYPE_CHECKING:
    from collections.abc import Callable

    from raftkv.state.mvcc.watch.range_index import Interval

WATCHER_BYTES: Final = 1024
"""About the memory of one watcher. Keys and waiting requests count as one more for each of these."""
MAX_ENDED: Final = 250_000
"""Ids of watchers that the member has ended, which are kept until the client cancels them too: as many as a connection
may have by default. Some clients never cancel them, so they do not count as watchers."""


class WatchUsage:
    __slots__ = (
        "_max_queued_bytes",
        "_max_watchers",
        "_unread_bytes",
        "_unread_streams",
        "ended",
        "is_congested",
        "paused",
        "watchers",
    )

    def __init__(self, max_watchers: int, max_queued_bytes: int = DEFAULT_LIMITS.max_queued_bytes) -> None:
        """`max_watchers`: 0 for no limit. `max_queued_bytes`: the connection fails calls when it has queued more than
        this besides its longest queue, so events must wait before that."""
        self._max_queued_bytes = max_queued_bytes
        self._max_watchers = max_watchers
        self.watchers = 0
        """Also streams, and requests that wait until their caller is identified or for the rate limit."""
        self.ended = 0
        """Ids of ended watchers that the streams keep: at most MAX_ENDED."""
        self._unread_bytes = 0
        """Size of the responses that have filled their streams' queues, one for each of `_unread_streams`."""
        self._unread_streams = 0
        self.is_congested = False
        """Only responses that pass `has_room` may be sent. The events of others wait in the store."""
        self.paused: dict[Callable[[], None], int] = {}
        """Callback -> size of its response. Called in order, once there is room for that."""

    @property
    def is_exceeded(self) -> bool:
        return 0 < self._max_watchers < self.watchers

    @property
    def reason(self) -> str:
        return (
            f"raftkv: a connection may have at most {self._max_watchers} watchers; cancel some, use another "
            "connection, or raise --max-watchers-per-connection"
        )

    def add(self, interval: Interval) -> bool:
        """Count a new watcher, unless there cannot be another."""
        self.watchers += _weight_of(interval)
        if self.is_exceeded:
            self.remove(interval)
            return False
        return True

    def remove(self, interval: Interval) -> None:
        self.watchers -= _weight_of(interval)

    def has_room(self, size_bytes: int) -> bool:
        """Whether a stream whose queue is not full may take a response of this size.

        Streams that are not read must not silence the others, so there is always room for small responses. The n-th
        unread stream can add 1/n of a fixed amount, which sums to a third of the limit for 65,536 streams."""
        if not self.is_congested:
            return True
        if self._unread_streams == 1:  # the longer of the two queues is exempt from the connection's limit
            return min(size_bytes, self._unread_bytes) <= self._max_queued_bytes // 2
        return size_bytes * self._unread_streams <= self._max_queued_bytes // 32

    def on_unread(self, size_bytes: int) -> None:
        """A response has filled the queue of its stream."""
        self._count(1, size_bytes)

    def on_read(self, size_bytes: int) -> None:
        """Undo `on_unread`, and resume the streams that have room now."""
        self._count(-1, -size_bytes)
        for resume in [resume for resume, wanted_bytes in self.paused.items() if self.has_room(wanted_bytes)]:
            del self.paused[resume]
            resume()

    def _count(self, streams: int, size_bytes: int) -> None:
        self._unread_streams += streams
        self._unread_bytes += size_bytes
        self.is_congested = self._unread_bytes >= self._max_queued_bytes // 4


def weight(size_bytes: int) -> int:
    return 1 + size_bytes // WATCHER_BYTES


def _weight_of(interval: Interval) -> int:
    return weight(len(interval[0]) + len(interval[1] or b""))
