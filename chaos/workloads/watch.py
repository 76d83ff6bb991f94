"""Writers, and watchers that move from member to member and must see every change.

A watcher starts at the first revision. When its stream breaks, or after a while, it resumes on another member after
the revision in the header of its last response, as etcd's gRPC proxy does. Revisions that all watchers have
seen are read back during the run, and may then be compacted.
"""

from __future__ import annotations

import asyncio
import json
import random
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import ClassVar, Final

from chaos.checkers import watches
from chaos.checkers.verdict import Result, Verdict
from chaos.checkers.watches import Batch, Event, Past, Watched
from chaos.history import Kind, Op, Outcome
from chaos.workloads.base import FINAL_READERS, RETRY_INTERVAL_S, TIMEOUT_S, Workload, World
from raftkv.client import AsyncClient, EtcdError, Refused, WatchAnswer
from raftkv.client import Event as Seen
from raftkv.client import Op as TxnOp

KEYS: Final = 6
STAY_S: Final = (2.0, 9.0)
"""How long a watcher stays with a member."""
PROGRESS_EVERY_S: Final = 1.0
CATCH_UP_S: Final = 20.0
"""How long watchers may take to see the last event after the faults."""
READ_BACK_EVERY_S: Final = 0.5
READ_BACK_WITHIN_S: Final = 60.0
"""For one revision. Faults may stop all members for a while."""
_LEARNER_ERROR: Final = "not supported for learner"
"""Expected from a member that lost its disk or was replaced, and has rejoined at the same address."""
_PUT_LIMIT: Final = 0.65
_TXN_LIMIT: Final = 0.85


@dataclass(slots=True)
class _Watcher:
    name: str
    member: str = ""
    stay: asyncio.Timeout | None = None
    """Expires when it is time to switch members."""
    batches: list[Batch] = field(default_factory=list)
    completed: int = 0
    """Highest revision whose events are complete."""
    moves: int = 0
    rejections: list[str] = field(default_factory=list)
    """The reasons for which members cancelled a watch. There must be none."""
    late: list[str] = field(default_factory=list)
    """Events that arrived although their revision had already been reported as complete."""
    unread: list[Event] = field(default_factory=list)
    """Events whose revisions have not been read back."""


class Watch(Workload):
    name: ClassVar[str] = "watch"
    description: ClassVar[str] = "watchers switch members; they must see every write once and in order"

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._watchers = [
            _Watcher(f"watcher-{number}", completed=world.since) for number in range(1, len(world.members()) + 1)
        ]
        self._end_key = f"{self.prefix}end"
        self._end_revision = 0
        self._past: list[Past] = []
        self._read_back = world.since
        """All revisions up to this one have been read back."""
        self._following: list[asyncio.Task[None]] = []
        self._is_healed = False
        """After the faults. From then on watchers do not switch members, because that would hide a stalled watch."""
        self._readers: dict[str, AsyncClient] = {}

    # --- writers ------------------------------------------------------------------------------------------------------

    async def run(self) -> None:
        self._readers = {member: self.world.connect(member, TIMEOUT_S) for member in self.world.slots}
        self._following = [asyncio.create_task(self._follow(watcher)) for watcher in self._watchers]
        self._following.append(asyncio.create_task(self._read_back_meanwhile()))
        await super().run()

    async def step(self, name: str, member: str, client: AsyncClient, rng: random.Random, count: int) -> bool:
        roll = rng.random()
        first, second = (f"{self.prefix}{index}" for index in rng.sample(range(KEYS), 2))
        value = f"{name}.{count}"
        observe = self.history.observe
        if roll < _PUT_LIMIT:
            op = await observe(client.put(first, value), name, member, Kind.WRITE, first, value)
        elif roll < _TXN_LIMIT:
            call = client.txn().then(TxnOp.put(first, value), TxnOp.put(second, value)).commit()
            op = await observe(call, name, member, Kind.WRITE, f"{first} {second}", value)
        else:
            op = await observe(client.delete(first, previous=True), name, member, Kind.DELETE, first)
        return op.outcome is Outcome.OK

    # --- watchers -----------------------------------------------------------------------------------------------------

    async def _follow(self, watcher: _Watcher) -> None:
        """Watches through one member after the other, until cancelled."""
        rng = self.world.rng(watcher.name)
        member = self.world.members()[self._watchers.index(watcher)]
        while True:
            watcher.member, stay_s = member, rng.uniform(*STAY_S)
            async with self.world.connect(member, TIMEOUT_S) as client:
                try:
                    async with asyncio.timeout(None if self._remains(watcher) else stay_s) as watcher.stay:
                        await self._stay(watcher, member, client)
                except Refused as error:
                    if _LEARNER_ERROR not in str(error):
                        watcher.rejections.append(f"{member}: {error}")
                except (TimeoutError, EtcdError):
                    pass
            watcher.moves += 1
            member = rng.choice([each for each in self.world.members() if each != member] or [member])
            await asyncio.sleep(RETRY_INTERVAL_S)

    def _remains(self, watcher: _Watcher) -> bool:
        return self._is_healed and watcher.member in self.world.members()

    async def _stay(self, watcher: _Watcher, member: str, client: AsyncClient) -> None:
        """One watch, until cancelled. The client opens another stream when one breaks."""
        async with client.watch(prefix=self.prefix, revision=watcher.completed + 1, previous=True) as watch:
            asked_s = float("-inf")  # request progress immediately too, while the watcher is still behind
            while True:
                if self.world.clock() - asked_s >= PROGRESS_EVERY_S:
                    watch.request_progress()
                    asked_s = self.world.clock()
                response = await watch.next_answer(PROGRESS_EVERY_S)
                if response is not None:
                    self._on_response(watcher, member, response)

    def _on_response(self, watcher: _Watcher, member: str, response: WatchAnswer) -> None:
        if response.events:
            first = response.events[0].kv.mod_revision
            if first <= watcher.completed:
                watcher.late.append(f"{member}: revision {first} came after {watcher.completed} was complete")
            batch = Batch(self.world.clock(), member, response.revision, tuple(map(_event, response.events)))
            watcher.batches.append(batch)
            watcher.unread += batch.events
        # No event up to the revision in a header may follow.
        watcher.completed = max(watcher.completed, response.revision)

    # --- the end ------------------------------------------------------------------------------------------------------

    async def finish(self, alive: Sequence[str]) -> None:
        """Writes a last event, waits until every watcher has it, and reads the old revisions that are left."""
        self._is_healed = True
        for watcher in self._watchers:
            if watcher.stay is not None and self._remains(watcher):
                with suppress(RuntimeError):  # it is leaving just now
                    watcher.stay.reschedule(None)
        give_up_s = self.world.fair_clock() + CATCH_UP_S
        member = alive[0]
        async with self.world.connect(member, TIMEOUT_S) as client:
            while not self._end_revision and self.world.fair_clock() < give_up_s:
                value = f"end.{len(self.history.ops)}"
                call = client.put(self._end_key, value)
                op = await self.history.observe(call, "final", member, Kind.WRITE, self._end_key, value)
                self._end_revision = op.revision
                if not self._end_revision:
                    await asyncio.sleep(RETRY_INTERVAL_S)
        while self.world.fair_clock() < give_up_s and any(w.completed < self._end_revision for w in self._watchers):
            await asyncio.sleep(0.05)
        for task in self._following:
            task.cancel()
        for ended in await asyncio.gather(*self._following, return_exceptions=True):
            if isinstance(ended, Exception):
                raise ended  # a bug in this module, which must not look like a fault of the cluster
        # An unacknowledged write may have been applied after the last event.
        await self._read_past(max(self._end_revision, *(watcher.completed for watcher in self._watchers)))
        for reader in self._readers.values():
            await reader.close()

    # --- old revisions ------------------------------------------------------------------------------------------------

    def needed(self) -> int:
        return self._read_back + 1

    async def _read_back_meanwhile(self) -> None:
        while True:
            await asyncio.sleep(READ_BACK_EVERY_S)
            await self._read_past(min(watcher.completed for watcher in self._watchers))

    async def _read_past(self, until: int) -> None:
        """Reads every revision up to this one that was acknowledged or seen, through all members in turn."""
        revisions = {op.revision for op in self.history.ops if op.took and self._read_back < op.revision <= until}
        deleted: dict[int, set[str]] = {}
        for watcher in self._watchers:
            for event in watcher.unread:
                if self._read_back < event.revision <= until:
                    revisions.add(event.revision)
                    if event.value is None:
                        deleted.setdefault(event.revision, set()).add(event.key)
        wanted = [(revision, deleted.get(revision, set())) for revision in sorted(revisions)]
        members = self.world.members()
        async with asyncio.TaskGroup() as readers:
            for first in range(FINAL_READERS):
                some = wanted[first::FINAL_READERS]
                readers.create_task(self._read_revisions(members[first % len(members)], some))
        self._read_back = max(self._read_back, until)
        for watcher in self._watchers:
            watcher.unread = [event for event in watcher.unread if event.revision > until]

    async def _read_revisions(self, member: str, wanted: Iterable[tuple[int, set[str]]]) -> None:
        for revision, deleted in wanted:
            give_up_s = self.world.fair_clock() + READ_BACK_WITHIN_S
            while self.world.fair_clock() < give_up_s:
                try:
                    self._past.append(await self._read_revision(self._readers[member], revision, deleted))
                    break
                except EtcdError:
                    # Another member may be up. A revision that no member shows is reported if a watcher saw it.
                    members = self.world.members()
                    member = members[(members.index(member) + 1) % len(members)] if member in members else members[0]
                    await asyncio.sleep(RETRY_INTERVAL_S)

    async def _read_revision(self, client: AsyncClient, revision: int, deleted: set[str]) -> Past:
        """Raises EtcdError."""
        changed = await client.range(prefix=self.prefix, revision=revision, min_mod_revision=revision)
        absent = {key for key in deleted if await client.get(key, revision=revision) is None}
        return Past(revision, {kv.key.decode(): kv.text for kv in changed}, frozenset(absent))

    def ops(self) -> list[Op]:
        return self.history.ops

    def verdicts(self, give_up_at: float) -> list[Verdict]:
        watched = [Watched(watcher.name, watcher.batches) for watcher in self._watchers]
        rejections = [f"{w.name} was cancelled by {text}" for w in self._watchers for text in w.rejections]
        late = [f"{w.name} at {text}" for w in self._watchers for text in w.late]
        streams = f"{sum(watcher.moves for watcher in self._watchers)} moves"
        result = Result.FAILED if rejections else Result.PASSED
        return [
            watches.check_order(self.name, watched),
            watches.check_agreement(self.name, watched, self._end_revision),
            watches.check_truth(self.name, watched, self.history.ops, self._past),
            Verdict(self.name, "no watch is cancelled by a member", result, streams, tuple(rejections)),
            Verdict(
                self.name,
                "no event arrives after a response has named its revision",
                Result.FAILED if late else Result.PASSED,
                streams,
                tuple(late),
            ),
        ]

    def write(self, directory: Path) -> None:
        super().write(directory)
        with (directory / "watch-events.jsonl").open("w", encoding="utf-8") as file:
            for watcher in self._watchers:
                for batch in watcher.batches:
                    events = [event._asdict() for event in batch.events]
                    line = {"watcher": watcher.name, **batch._asdict(), "events": events}
                    file.write(json.dumps(line) + "\n")


def _event(seen: Seen) -> Event:
    kv, before = seen.kv, seen.previous
    value = None if seen.kind == "delete" else kv.text
    return Event(
        kv.mod_revision, kv.key.decode(), value, kv.version, kv.create_revision, before.mod_revision if before else 0
    )
