"""A workload of many keys that are always written and deleted together, so a client must see all or none of them.

Members apply such changes and read the keys in several steps, but must deliver the events of a revision together.
Meanwhile their stores are compacted, defragmented or replaced by snapshots.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import suppress
from itertools import groupby
from typing import TYPE_CHECKING, Final

from raftkv.client import Compacted, EtcdError, Op

if TYPE_CHECKING:
    from raftkv.client import AsyncClient, Event, KeyValue
    from tests.sim.simulation import Simulation

KEYS: Final = 40
PREFIX: Final = "crowd/"
TTL_S: Final = 5
TIMEOUT_S: Final = 2.0
PAGE_KEYS: Final = 11
STAY_S: Final = (0.5, 4.0)
"""How long a watch stays on one member."""
POLL_S: Final = 0.3


class BulkWorkload:
    def __init__(self, simulation: Simulation, stopped: Callable[[], bool]) -> None:
        self._simulation = simulation
        self._stopped = stopped
        self._rng = simulation.world.rng("crowd")  # an arbitrary label that is part of every seed
        self._lease = 0
        """The most recently granted lease. It may have expired."""
        self._next_revision = 0
        """The start revision of the next watch. 0: the next change."""
        self._version: int | None = None
        """The version of all keys as of the last event. 0: deleted. None: unknown."""

    async def run(self) -> None:
        await asyncio.gather(
            self._repeat(self._change_and_read, 0.1, 1.0),
            self._repeat(self._read, 0.02, 0.3),
            self._repeat(self._watch, 0.0, 0.1),
        )

    async def _repeat(
        self, step: Callable[[AsyncClient], Awaitable[None]], shortest_s: float, longest_s: float
    ) -> None:
        """Run `step` repeatedly, each time on a random member."""
        while not self._stopped():
            await asyncio.sleep(self._rng.uniform(shortest_s, longest_s))
            async with self._simulation.connect(self._rng.choice(self._simulation.members()), TIMEOUT_S) as client:
                with suppress(EtcdError):
                    await step(client)

    # --- changes ------------------------------------------------------------------------------------------------------

    async def _change_and_read(self, client: AsyncClient) -> None:
        """A member applies a change within a millisecond, so read continuously until the change completes."""
        change = asyncio.ensure_future(self._change(client))
        try:
            while not change.done():
                self._check_read(await client.range(prefix=PREFIX, serializable=True))
        finally:
            await change

    async def _change(self, client: AsyncClient) -> None:
        """Revoking a lease also deletes all of its keys atomically."""
        roll = self._rng.random()
        if roll < 0.2:
            await client.delete(prefix=PREFIX)
        elif roll < 0.4 and self._lease:
            await client.leases.revoke(self._lease)
        else:
            lease = 0
            if self._rng.random() < 0.5:
                lease = self._lease = (await client.leases.grant(TTL_S)).id
            puts = (Op.put(f"{PREFIX}{number:02}", "here", lease=lease) for number in range(KEYS))
            await client.txn().then(*puts).commit()

    # --- reads and watches --------------------------------------------------------------------------------------------

    async def _read(self, client: AsyncClient) -> None:
        serializable = self._rng.random() < 0.5
        if self._rng.random() < 0.5:
            self._check_read(await client.range(prefix=PREFIX, serializable=serializable))
        else:
            pages = client.pages(prefix=PREFIX, size=PAGE_KEYS, serializable=serializable)
            self._check_read([kv async for page in pages for kv in page])  # all at the first page's revision

    def _check_read(self, found: Sequence[KeyValue]) -> None:
        revisions = {kv.mod_revision for kv in found}
        if found and (len(found) != KEYS or len(revisions) != 1):
            self._report(f"a read returned {len(found)} of {KEYS} keys, with revisions {sorted(revisions)}")

    async def _watch(self, client: AsyncClient) -> None:
        until_s = self._simulation.world.now_s + self._rng.uniform(*STAY_S)
        try:
            async with client.watch(prefix=PREFIX, revision=self._next_revision) as watch:
                while self._simulation.world.now_s < until_s and not self._stopped():
                    response = await watch.next_answer(POLL_S)
                    self._next_revision = watch.revision
                    if response is None:
                        watch.request_progress()
                    elif response.events:
                        self._check(response.events)
                    else:
                        await self._check_progress(client, watch.revision - 1)
        except Compacted:
            self._next_revision, self._version = 0, None

    async def _check_progress(self, client: AsyncClient, revision: int) -> None:
        """The events up to a progress notification must add up to the keys at its revision. A watch that misses every
        change would otherwise go unnoticed, because the next one reads them from the history."""
        found = await client.range(prefix=PREFIX, revision=revision)
        version = max((kv.version for kv in found), default=0)
        if self._version not in (None, version):
            self._report(f"a watch reached revision {revision} with version {self._version}, but a read got {version}")
        self._version = version

    def _check(self, events: Iterable[Event]) -> None:
        """Each revision must have one event per key, and no revision may be skipped."""
        for revision, some in groupby(events, lambda event: event.revision):
            changes = list(some)
            keys, versions = {event.kv.key for event in changes}, {event.kv.version for event in changes}
            if len(changes) != KEYS or len(keys) != KEYS or len(versions) != 1:
                text = f"a watch got {len(changes)} events of {len(keys)} keys at revision {revision}, not {KEYS}"
                self._report(text)
            version, before = versions.pop(), self._version
            if before is not None and version != before + 1 and (version or not before):
                self._report(f"a watch got version {version} at revision {revision}, after version {before}")
            self._version = version

    def _report(self, text: str) -> None:
        if self._simulation.invariants.enabled:
            self._simulation.world.violations.append(f"bulk workload: {text}")
