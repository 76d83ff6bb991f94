"""Holds proposals forwarded by followers during a leadership transfer.

A leader rejects proposals while it transfers leadership. If the transfer succeeds, their proposers retry them in the
new term. But no member would resend them if it is abandoned, so their clients would wait for the request timeout.
"""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    import asyncio
    from collections.abc import Callable

    from raftkv.raft.types import Message

RETRY_S: Final = 0.005
MAX_BYTES: Final = 16 << 20
"""Total size of the held entries. Further proposals are dropped."""


class HeldProposals:
    def __init__(self, loop: asyncio.AbstractEventLoop, try_propose: Callable[[Message], bool], keep_s: float) -> None:
        """`try_propose(message)` passes it to the core, and returns False if the core rejects it for now. `keep_s`: how
        long to retry."""
        self._loop = loop
        self._try_propose = try_propose
        self._keep_s = keep_s
        self._held: deque[tuple[float, Message]] = deque()
        """(deadline, message), oldest first."""
        self._size_bytes = 0

    def add(self, message: Message) -> None:
        size_bytes = _size_of(message)
        if self._size_bytes + size_bytes <= MAX_BYTES:
            self._size_bytes += size_bytes
            self._held.append((self._loop.time() + self._keep_s, message))
            if len(self._held) == 1:
                self._loop.call_later(RETRY_S, self._retry)

    def _retry(self) -> None:
        """If the core rejects one, it rejects the later ones too. There may be thousands."""
        now = self._loop.time()
        while self._held:
            until_s, message = self._held[0]
            if now < until_s and not self._try_propose(message):
                self._loop.call_later(RETRY_S, self._retry)
                return
            self._held.popleft()
            self._size_bytes -= _size_of(message)


def _size_of(message: Message) -> int:
    return sum(each.size_bytes() for each in message.entries)
