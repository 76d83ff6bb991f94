"""Delivers new events to watchers, and serves unsynced watchers from the store in steps between other work."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from raftkv.scheduler import Rank

if TYPE_CHECKING:
    from collections.abc import Sequence

    from raftkv.scheduler import Job, Scheduler
    from raftkv.state.mvcc.long_writer import Span
    from raftkv.state.mvcc.watch.events import RevisionEvents
    from raftkv.state.mvcc.watch.hub import WatchHub
    from raftkv.storage.backend.backend import Backend

EVENTS_PER_STEP: Final = 500
"""A few milliseconds' work."""


class WatchCatchUp:
    def __init__(self, hub: WatchHub, backend: Backend, scheduler: Scheduler) -> None:
        self._hub = hub
        self._backend = backend
        self._scheduler = scheduler
        self._running = False

    def publish(self, events: Sequence[RevisionEvents]) -> None:
        if self._hub.publish(events, self._backend.read()):
            self.wake()

    def publish_spans(self, revision: int, spans: Sequence[Span]) -> None:
        """A long entry has changed keys in these intervals. Their watchers read its events from the store."""
        self._hub.publish_spans(revision, spans)
        self.wake()

    def wake(self) -> None:
        """A watcher has history to read."""
        if not self._running:
            self._running = True
            self._scheduler.add_first(self._catch_up(), Rank.READ_EVENTS)

    def _catch_up(self) -> Job:
        while self._hub.catch_up(self._backend.read(), EVENTS_PER_STEP):
            yield None
        self._running = False
