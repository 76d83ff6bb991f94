"""A machine's limited bandwidth to its peers."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from tests.sim.world import World

ROUNDING_BYTES: Final = 1e-3


@dataclass(slots=True)
class _Message:
    left_bytes: float
    on_sent: Callable[[], None]


class Uplink:
    """As with TCP, the connections that have data share the bandwidth equally, and each sends its messages in order."""

    def __init__(self, world: World, bytes_per_s: float) -> None:
        self._world = world
        self._bytes_per_s = bytes_per_s
        self._queues: dict[object, deque[_Message]] = {}
        """By connection. None is empty."""
        self._updated_s = world.now_s
        self._timer = 0
        """The number of the only timer that is still valid."""

    def __contains__(self, connection: object) -> bool:
        """Whether the connection is sending."""
        return connection in self._queues

    def send(self, connection: object, size_bytes: int, on_sent: Callable[[], None]) -> None:
        """Call `on_sent` when the last byte has left."""
        if connection in self._queues:
            self._queues[connection].append(_Message(size_bytes, on_sent))
            return
        self._update()
        self._queues[connection] = deque([_Message(size_bytes, on_sent)])
        self._set_timer()

    def discard(self, connection: object) -> None:
        """Drop what a closed connection has not sent."""
        self._update()
        self._queues.pop(connection, None)
        self._set_timer()

    def flush(self) -> None:
        """Send everything now, because the limit has ended."""
        queues, self._queues = self._queues, {}
        for queue in queues.values():
            for message in queue:
                message.on_sent()

    def _update(self) -> None:
        sent_bytes = (self._world.now_s - self._updated_s) * self._bytes_per_s
        self._updated_s = self._world.now_s
        for queue in self._queues.values():
            queue[0].left_bytes -= sent_bytes / len(self._queues)

    def _set_timer(self) -> None:
        self._timer += 1
        if self._queues:
            left_bytes = min(queue[0].left_bytes for queue in self._queues.values())
            self._world.after(left_bytes * len(self._queues) / self._bytes_per_s, self._on_timer, self._timer)

    def _on_timer(self, timer: int) -> None:
        if timer != self._timer:
            return
        self._update()
        for connection, queue in list(self._queues.items()):
            if queue[0].left_bytes < ROUNDING_BYTES:
                queue.popleft().on_sent()
                if not queue:
                    del self._queues[connection]
        self._set_timer()
