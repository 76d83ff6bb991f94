"""Bytes that still count towards a memory budget after they have left a stream's queue.

The transport buffers what it is given. Only the owner of the transport knows how much of it the kernel has taken, so
it calls `settle`.
"""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from raftkv.rpc.service import Release


class BytesInFlight:
    __slots__ = ("_parts", "is_abandoned", "size_bytes")

    def __init__(self) -> None:
        self._parts: deque[tuple[Release, int]] = deque()
        self.size_bytes = 0
        """Sum of `_parts`. 0 for a connection that carries small messages."""
        self.is_abandoned = False
        """When the connection closes, do not wait until these bytes are sent."""

    def add(self, release: Release, size_bytes: int) -> None:
        self._parts.append((release, size_bytes))
        self.size_bytes += size_bytes

    def settle(self, unsent_bytes: int) -> None:
        """The kernel has all but the last `unsent_bytes`: release the others, oldest first."""
        parts = self._parts
        while parts and self.size_bytes > unsent_bytes:
            release, size_bytes = parts.popleft()
            sent_bytes = min(size_bytes, self.size_bytes - unsent_bytes)
            if sent_bytes < size_bytes:
                parts.appendleft((release, size_bytes - sent_bytes))
            self.size_bytes -= sent_bytes
            release(sent_bytes)
