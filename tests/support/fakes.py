"""Fakes that the unit tests of several packages share."""

from __future__ import annotations

import heapq
from collections.abc import Callable
from concurrent.futures import Future
from types import SimpleNamespace
from typing import Any

from raftkv.rpc.codes import Code


class FakeLoop:
    """An event loop with a manual clock. Callbacks run only in `run_once`, `run` and `advance`."""

    def __init__(self, now: float = 100.0) -> None:
        self.now = now
        self._count = 0
        self._timers: list[tuple[float, int, Callable[..., object], tuple[Any, ...]]] = []

    def time(self) -> float:
        return self.now

    def create_future(self) -> Future[Any]:
        return Future()

    def call_soon(self, callback: Callable[..., object], *args: Any) -> None:
        self.call_later(0, callback, *args)

    def call_later(self, delay_s: float, callback: Callable[..., object], *args: Any) -> SimpleNamespace:
        """Returns a handle with `cancel`."""
        self._count += 1
        timer = (self.now + delay_s, self._count, callback, args)
        heapq.heappush(self._timers, timer)
        return SimpleNamespace(cancel=lambda: self._cancel(timer))

    def _cancel(self, timer: object) -> None:
        self._timers = sorted(each for each in self._timers if each is not timer)

    @property
    def delays(self) -> list[float]:
        """Seconds until each pending callback is due, in order."""
        return sorted(due - self.now for due, *_ in self._timers)

    @property
    def idle(self) -> bool:
        return not self._timers

    def run_once(self) -> bool:
        """Run one loop iteration: the callbacks that are due, but not those they schedule. False if none was due."""
        due = []
        while self._timers and self._timers[0][0] <= self.now:
            due.append(heapq.heappop(self._timers))
        for _, _, callback, args in due:
            callback(*args)
        return bool(due)

    def run(self) -> None:
        """Run until no callback is due, without advancing the clock."""
        while self.run_once():
            pass

    def advance(self, seconds: float) -> None:
        self.now += seconds
        self.run()


class FakeCall:
    """A gRPC call that records its responses. `send` signals backpressure once `capacity` messages were sent."""

    peer = "192.0.2.1:4321"
    flow = None

    def __init__(self, capacity: int | None = None, **metadata: str) -> None:
        self.capacity = capacity
        self.cancelled = False
        self.finished = False
        self.deadline: float | None = None
        self.identity: Any = None
        self.tls_common_name: str | None = None
        self.replies: list[bytes] = []
        self.sent: list[bytes] = []
        self.failure: tuple[Code, str] | None = None
        self.holds_counted = False
        """If set, counted bytes stay in flight until the test calls the callbacks in `releases`."""
        self.releases: list[Callable[[int], None]] = []
        self.on_closed: Callable[[], None] = lambda: None
        self.disconnects = 0
        self._metadata = metadata

    @property
    def status(self) -> tuple[Code, str] | None:
        """The gRPC status; None while the call is open."""
        return (Code.OK, "") if self.replies or self.finished else self.failure

    def metadata(self, key: str) -> str | None:
        return self._metadata.get(key)

    def reply(self, message: bytes) -> None:
        self.replies.append(message)

    def reply_in_parts(self, parts: list[bytes], release: Callable[[int], None]) -> None:
        self.reply(b"".join(parts))
        self._count(sum(map(len, parts)), release)

    def send(self, message: bytes) -> bool:
        self.sent.append(message)
        return self.capacity is None or len(self.sent) < self.capacity

    def send_counted(self, message: bytes, release: Callable[[int], None]) -> bool:
        self._count(len(message), release)
        return self.send(message)

    def _count(self, size_bytes: int, release: Callable[[int], None]) -> None:
        if self.holds_counted:
            self.releases.append(release)
        else:
            release(size_bytes)

    def finish(self) -> None:
        self.finished = True
        self.on_closed()

    def fail(self, code: Code, text: str) -> None:
        self.failure = self.failure or (code, text)
        self.on_closed()

    def when_closed(self, callback: Callable[[], None]) -> None:
        self.on_closed = callback

    def cancel(self) -> None:
        """The client cancels the call."""
        self.cancelled = True
        self.on_closed()

    def cut_off(self) -> None:
        self.disconnects += 1
