"""What the watch streams of one connection may hold together (docs/reference/limits.md)."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Callable

    from raftkv.state.mvcc.watch.range_index import Interval

MAX_STREAMS: Final = 10_000
MAX_WATCHERS: Final = 100_000
MAX_OVERLAPPING: Final = 20_000
"""Watchers of ranges, and of keys that the connection already watches. This bounds the work for one event."""
MAX_KEY_BYTES: Final = 64 << 20
"""Keys of watchers, and requests that wait until their caller is identified."""
MAX_UNREAD_BYTES: Final = 64 << 20
"""Responses that have filled their streams' queues. Beyond this, events for the other streams wait in the store."""


class WatchUsage:
    __slots__ = ("_keys", "_watchers", "key_bytes", "paused", "streams", "unread_bytes")

    def __init__(self) -> None:
        self.streams = 0
        self.key_bytes = 0
        self.unread_bytes = 0
        self.paused: dict[Callable[[], None], None] = {}
        """Called in order once `unread_bytes` is within its limit again."""
        self._watchers = 0
        self._keys: dict[bytes, int] = {}
        """Watched single key -> its number of watchers."""

    def add(self, interval: Interval) -> str | None:
        """Count a new watcher, or return why there cannot be another."""
        key, size_bytes = _single_key(interval), _size_bytes(interval)
        if self._watchers >= MAX_WATCHERS:
            return _reason(f"{MAX_WATCHERS} watchers")
        if (key is None or key in self._keys) and self._watchers - len(self._keys) >= MAX_OVERLAPPING:
            return _reason(f"{MAX_OVERLAPPING} watchers of ranges or repeated keys")
        if self.key_bytes + size_bytes > MAX_KEY_BYTES:
            return _reason(f"{MAX_KEY_BYTES >> 20} MiB of watched keys")
        self._watchers += 1
        self.key_bytes += size_bytes
        if key is not None:
            self._keys[key] = self._keys.get(key, 0) + 1
        return None

    def remove(self, interval: Interval) -> None:
        self._watchers -= 1
        self.key_bytes -= _size_bytes(interval)
        key = _single_key(interval)
        if key is not None and (others := self._keys.pop(key) - 1):
            self._keys[key] = others

    @property
    def is_congested(self) -> bool:
        return self.unread_bytes >= MAX_UNREAD_BYTES

    def on_read(self, size_bytes: int) -> None:
        self.unread_bytes -= size_bytes
        if self.paused and not self.is_congested:
            paused, self.paused = self.paused, {}
            for resume in paused:
                resume()


def _single_key(interval: Interval) -> bytes | None:
    low, high = interval
    return low if high == low + b"\x00" else None


def _size_bytes(interval: Interval) -> int:
    return len(interval[0]) + len(interval[1] or b"")


def _reason(limit: str) -> str:
    return f"raftkv: a connection may have at most {limit}; cancel some, or use another connection"
