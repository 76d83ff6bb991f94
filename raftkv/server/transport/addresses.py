"""The URLs at which another member may listen, and which of them to try next.

`raftkv member update` may change the URLs in the member list long before the member moves. So its earlier URLs are
tried too, until it responds at one of the new ones, and so are the URLs that it advertises when it connects to this
member.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Iterable

MAX_OTHERS: Final = 4
"""In addition to the listed ones. Each wrong URL costs one attempt to connect."""


class Addresses:
    def __init__(self, listed: Iterable[str]) -> None:
        self.listed = tuple(listed)
        """The URLs in the member list. At least one."""
        self._others: tuple[str, ...] = ()
        self._position = 0

    @property
    def all(self) -> tuple[str, ...]:
        return (*self.listed, *self._others)

    @property
    def current(self) -> str:
        return self.all[self._position % len(self.all)]

    def try_next(self, failed: str) -> None:
        """The member does not respond at this URL. Ignored if the list has changed since: then its first URL is
        next."""
        if self.current == failed:
            self._position += 1

    def relist(self, listed: Iterable[str]) -> bool:
        """The member list has changed; new URLs are tried first. False: they are the same for this member."""
        listed = tuple(listed)
        if listed == self.listed:
            return False
        before = (*self._others, *self.listed)
        self.listed, self._others, self._position = listed, (), 0
        self.add(before)
        return True

    def add(self, urls: Iterable[str]) -> None:
        """Other URLs to try, before the ones known from earlier."""
        new = [each for each in dict.fromkeys((*urls, *self._others)) if each not in self.listed]
        self._others = tuple(new[:MAX_OTHERS])

    def found(self, url: str) -> None:
        """The member responds at this URL. If that is a listed one, the others are not needed any more."""
        if url in self.listed:
            self._position = self.listed.index(url)
            self._others = ()
