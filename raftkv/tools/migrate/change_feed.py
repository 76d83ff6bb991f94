"""Changes of the source, as they happen, for the conductor to apply."""

from __future__ import annotations

import asyncio
import time
from collections import deque
from collections.abc import Iterator
from itertools import groupby
from typing import TYPE_CHECKING, Final, NamedTuple

from raftkv.client import EtcdError, Unavailable
from raftkv.pb import kv_pb2
from raftkv.tools.key_history import QUIET_S
from raftkv.tools.migrate.errors import first_of
from raftkv.tools.migrate.side import RETRY_S
from raftkv.tools.migrate.writer import size_of

if TYPE_CHECKING:
    from raftkv.client import Event
    from raftkv.tools.migrate.side import Side
    from raftkv.tools.migrate.writer import Changes, Writer

PROBE_S: Final = 0.5
"""How often the source is asked for its newest revision."""
MAX_WAITING_BYTES: Final = 16 << 20
"""Of changes that are not applied yet. Beyond it the source has to wait."""
MAX_PROBES: Final = 1000
"""Answers that are kept. Beyond it later ones are left out: the oldest one says how far the import is behind."""


class Revision(NamedTuple):
    """All that changed at one revision."""

    number: int
    changes: Changes
    size: int


class Following:
    """The changes after `revision`, kept until they are taken."""

    def __init__(self, source: Side, revision: int, *, reports_progress: bool) -> None:
        """`reports_progress`: the source can say reliably up to which revision all changes were sent."""
        self._source: Final = source
        self._asks_for_progress: Final = reports_progress and bool(source.prefix)
        self._guesses: Final = not reports_progress and bool(source.prefix)
        """Without a prefix neither is needed, because every revision has a change."""
        self._watch: Final = source.client.watch(prefix=source.prefix, revision=revision + 1)
        self._waiting: Final[deque[Revision]] = deque()
        self._waiting_bytes = 0
        self._come: Final = asyncio.Event()
        self._room: Final = asyncio.Event()
        self._room.set()
        self._failure: BaseException | None = None
        self.taken = revision
        """All changes up to this revision were taken."""
        self._come_to = revision
        """All changes up to this revision have come."""
        self._last_change_at = time.monotonic()
        self.newest = revision
        """Of the source."""
        self._probes: Final[deque[tuple[float, int]]] = deque()
        """When the source was asked, and its revision, for those not yet reached."""

    # --- the lag ------------------------------------------------------------------------------------------------------

    @property
    def position(self) -> int:
        """Like `taken`, but it may be a guess."""
        if self._guesses and not self._waiting and time.monotonic() - self._last_change_at > QUIET_S:
            return max(self.taken, self.newest)
        return self.taken

    @property
    def lag(self) -> int:
        """In revisions."""
        return max(self.newest - self.position, 0)

    @property
    def lag_s(self) -> float:
        position = self.position
        while self._probes and self._probes[0][1] <= position:
            self._probes.popleft()
        return time.monotonic() - self._probes[0][0] if self._probes else 0.0

    # --- beside the conductor -----------------------------------------------------------------------------------------

    async def run(self) -> None:
        """Goes on until it is cancelled. `take` raises what makes it fail."""
        try:
            async with asyncio.TaskGroup() as group:
                group.create_task(self._probe())
                group.create_task(self._read())
        except* EtcdError as failures:
            self._failure = first_of(failures)
            self._come.set()
        finally:
            await self._watch.close()

    async def _probe(self) -> None:
        while True:
            asked_at = time.monotonic()
            self.newest = max(await self._source.newest(), self.newest)
            if self.newest > self.position:
                if len(self._probes) < MAX_PROBES:
                    self._probes.append((asked_at, self.newest))
                if self._asks_for_progress and self.newest > self._come_to:
                    self._watch.request_progress()
            await asyncio.sleep(PROBE_S)

    async def _read(self) -> None:
        while True:
            await self._room.wait()
            try:
                response = await self._watch.next_answer(PROBE_S)
            except Unavailable:
                await asyncio.sleep(RETRY_S)
                continue
            if response is None:
                continue
            for number, events in groupby(response.events, key=lambda event: event.revision):
                self._add(number, events)
            if not response.events:
                self._come_to = max(self._come_to, response.revision)
                self._come.set()

    def _add(self, number: int, events: Iterator[Event]) -> None:
        changes = {event.key: _kv(event) for event in events if event.key != self._source.reserved}
        size = sum(size_of(key, kv) for key, kv in changes.items())
        self._waiting.append(Revision(number, changes, size))
        self._waiting_bytes += size
        self._come_to = number
        self._last_change_at = time.monotonic()
        self._come.set()
        if self._waiting_bytes >= MAX_WAITING_BYTES:
            self._room.clear()

    # --- for the conductor --------------------------------------------------------------------------------------------

    async def take(self, writer: Writer, timeout_s: float) -> Changes:
        """The next changes that fit into one transaction, with at least one whole revision. `taken` says how far
        they go. Of several changes of one key the last one counts. Raises EtcdError, such as Compacted."""
        if not self._waiting and self._failure is None:
            self._come.clear()
            try:
                async with asyncio.timeout(timeout_s):
                    await self._come.wait()
            except TimeoutError:
                pass
        taken: dict[bytes, kv_pb2.KeyValue | None] = {}
        size = 0
        while self._waiting:
            revision = self._waiting[0]
            if taken and not writer.fits(len(taken) + len(revision.changes), size + revision.size):
                break
            self._waiting.popleft()
            self._waiting_bytes -= revision.size
            size += revision.size
            taken |= revision.changes
            self.taken = revision.number
        if not self._waiting:
            if self._failure is not None and not taken:
                raise self._failure
            self.taken = max(self.taken, self._come_to)
        if self._waiting_bytes < MAX_WAITING_BYTES // 2:
            self._room.set()
        return taken


def _kv(event: Event) -> kv_pb2.KeyValue | None:
    if event.kind == "delete":
        return None
    return kv_pb2.KeyValue(key=event.key, value=event.value, lease=event.kv.lease)
