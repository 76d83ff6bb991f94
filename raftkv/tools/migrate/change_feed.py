"""Watches the source, and buffers its changes until the migration applies them."""

from __future__ import annotations

import asyncio
import time
from collections import deque
from collections.abc import Iterator
from contextlib import suppress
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
"""How often the source's current revision is polled."""
MAX_WAITING_BYTES: Final = 16 << 20
"""The limit for buffered changes. Above it, the watch is not read (backpressure)."""
MAX_PROBES: Final = 1000
"""Further probes are not recorded: only the oldest one determines the lag."""


class Revision(NamedTuple):
    """All changes of one revision."""

    number: int
    changes: Changes
    size: int


class ChangeFeed:
    """The changes after `revision`, kept until they are taken."""

    def __init__(self, source: Side, revision: int, *, reports_progress: bool) -> None:
        """`reports_progress`: the source's watch progress notifications are reliable."""
        self._source: Final = source
        self._requests_progress: Final = reports_progress and bool(source.prefix)
        self._guesses: Final = not reports_progress and bool(source.prefix)
        """Without a prefix neither is needed, because every revision has a change."""
        self._watch: Final = source.client.watch(prefix=source.prefix, revision=revision + 1)
        self._waiting: Final[deque[Revision]] = deque()
        self._waiting_bytes = 0
        self._has_changes: Final = asyncio.Event()
        self._has_capacity: Final = asyncio.Event()
        self._has_capacity.set()
        self._failure: BaseException | None = None
        self.taken = revision
        """All changes up to this revision were taken."""
        self._received = revision
        """All changes up to this revision have been received."""
        self._last_change_at = time.monotonic()
        self.newest = revision
        """The current revision of the source."""
        self._probes: Final[deque[tuple[float, int]]] = deque()
        """(time, source revision) of each probe whose revision has not been reached yet."""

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

    # --- background task ----------------------------------------------------------------------------------------------

    async def run(self) -> None:
        """Runs until cancelled. If it fails, `take` raises the error."""
        try:
            async with asyncio.TaskGroup() as group:
                group.create_task(self._probe())
                group.create_task(self._read())
        except* EtcdError as failures:
            self._failure = first_of(failures)
            self._has_changes.set()
        finally:
            await self._watch.close()

    async def _probe(self) -> None:
        while True:
            probed_at = time.monotonic()
            self.newest = max(await self._source.newest(), self.newest)
            if self.newest > self.position:
                if len(self._probes) < MAX_PROBES:
                    self._probes.append((probed_at, self.newest))
                if self._requests_progress and self.newest > self._received:
                    self._watch.request_progress()
            await asyncio.sleep(PROBE_S)

    async def _read(self) -> None:
        while not self._watch.is_closed:
            await self._has_capacity.wait()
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
                self._received = max(self._received, response.revision)
                self._has_changes.set()

    def _add(self, number: int, events: Iterator[Event]) -> None:
        changes = {event.key: _kv(event) for event in events if event.key != self._source.reserved}
        size = sum(size_of(key, kv) for key, kv in changes.items())
        self._waiting.append(Revision(number, changes, size))
        self._waiting_bytes += size
        self._received = number
        self._last_change_at = time.monotonic()
        self._has_changes.set()
        if self._waiting_bytes >= MAX_WAITING_BYTES:
            self._has_capacity.clear()

    # --- consumer -----------------------------------------------------------------------------------------------------

    async def take(self, writer: Writer, timeout_s: float) -> Changes:
        """The next changes that fit into one transaction, with at least one whole revision. `taken` advances to their
        last revision. The last change of each key wins. Raises EtcdError, such as Compacted."""
        if not self._waiting and self._failure is None:
            self._has_changes.clear()
            with suppress(TimeoutError):
                async with asyncio.timeout(timeout_s):
                    await self._has_changes.wait()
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
            self.taken = max(self.taken, self._received)
        if self._waiting_bytes < MAX_WAITING_BYTES // 2:
            self._has_capacity.set()
        return taken


def _kv(event: Event) -> kv_pb2.KeyValue | None:
    if event.kind == "delete":
        return None
    return kv_pb2.KeyValue(key=event.key, value=event.value, lease=event.kv.lease)
