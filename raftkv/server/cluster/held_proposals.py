"""Keeps what other members have proposed for their clients, while the leadership is being moved.

A leader that hands over refuses proposals, and for a moment it does not know the next leader. No member would send them
again, so the clients would wait for the request timeout.
"""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    import asyncio
    from collections.abc import Callable

    from raftkv.raft import Message

AGAIN_S: Final = 0.005
MAX_BYTES: Final = 16 << 20
"""Of entries. Further proposals are lost."""


class HeldProposals:
    def __init__(self, loop: asyncio.AbstractEventLoop, is_proposed: Callable[[Message], bool], keep_s: float) -> None:
        """`is_proposed(message)` gives it to the core. False: the core refuses it for now. `keep_s`: for how long it is
        tried again."""
        self._loop = loop
        self._is_proposed = is_proposed
        self._keep_s = keep_s
        self._kept: deque[tuple[float, Message]] = deque()
        """(until when, message), oldest first."""
        self._size_bytes = 0

    def add(self, message: Message) -> None:
        size_bytes = _size_of(message)
        if self._size_bytes + size_bytes <= MAX_BYTES:
            self._size_bytes += size_bytes
            self._kept.append((self._loop.time() + self._keep_s, message))
            if len(self._kept) == 1:
                self._loop.call_later(AGAIN_S, self._try_again)

    def _try_again(self) -> None:
        """If the core refuses one, it refuses the later ones too. There may be thousands."""
        now = self._loop.time()
        while self._kept:
            until_s, message = self._kept[0]
            if now < until_s and not self._is_proposed(message):
                self._loop.call_later(AGAIN_S, self._try_again)
                return
            self._kept.popleft()
            self._size_bytes -= _size_of(message)


def _size_of(message: Message) -> int:
    return sum(each.size_bytes() for each in message.entries)
