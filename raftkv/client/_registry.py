"""Weak collections of live objects, and the hook that resets them in a forked child."""

from __future__ import annotations

import os
import sys
import weakref
from collections.abc import Iterator
from functools import partial
from typing import Final, Generic, Protocol, TypeVar

T = TypeVar("T")


class Registry(Generic[T]):
    """Like a WeakSet, but ordered, and safe to iterate while other threads add to it."""

    def __init__(self) -> None:
        self._entries: Final[dict[int, weakref.ref[T]]] = {}

    def add(self, entry: T) -> None:
        # The callback runs no Python code. A signal handler could run there, and its exception would be discarded.
        self._entries[id(entry)] = weakref.ref(entry, partial(self._entries.pop, id(entry)))

    def __iter__(self) -> Iterator[T]:
        return (entry for ref in self._entries.copy().values() if (entry := ref()) is not None)


class _Inherited(Protocol):
    def reset_after_fork(self) -> None:
        """Runs in the child: the sockets belong to the parent, and its other threads do not exist here."""


fork_sensitive: Final[Registry[_Inherited]] = Registry()


def _after_fork() -> None:
    for each in fork_sensitive:
        each.reset_after_fork()


if sys.platform == "win32":  # the first thing that the client would miss there is this hook
    raise ImportError("raftkv.client needs Linux or macOS. On Windows, use it in WSL or in a container")
os.register_at_fork(after_in_child=_after_fork)
