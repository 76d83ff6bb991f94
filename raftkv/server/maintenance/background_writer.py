"""Base class of the compactor and the storage format converter: pausable jobs that write between apply batches."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from raftkv.scheduler import Signal

if TYPE_CHECKING:
    from collections.abc import Callable

    from raftkv.scheduler import Job
    from raftkv.storage.backend import Backend, WriteTxn

HELD_RETRY_S: Final = 0.01
"""Retry interval while an entry that is applied in several steps holds the write transaction (`Backend.hold`)."""


class BackgroundWriter:
    __slots__ = ("_backend", "_paused", "_resumed")

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._paused = False
        self._resumed = Signal()

    def pause(self) -> None:
        self._paused = True

    async def settled(self) -> None:
        """A step is never interrupted, so there is nothing to wait for."""

    def resume(self) -> None:
        self._paused = False
        self._resumed.notify()

    def _wait_for_store(self) -> Job:
        """Must come before each step that touches the store."""
        while self._paused or self._backend.is_held:
            yield self._resumed if self._paused else HELD_RETRY_S

    def _write(self, pages: int, change: Callable[[WriteTxn], None]) -> None:
        """Run `change` in the open transaction. Raises NoSpaceError before it if there is no space for `pages`."""
        self._backend.reserve_batch(0, pages)
        try:
            change(self._backend.begin_write())
        except Exception as failure:
            self._backend.poison(failure)
            raise
