"""One import from start to finish: copy, follow, compare, finish."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import TYPE_CHECKING, Final, NamedTuple

from raftkv.client import Compacted
from raftkv.display.escape import visible_line
from raftkv.display.units import counted
from raftkv.pb import kv_pb2
from raftkv.tools.key_history import has_reliable_progress
from raftkv.tools.migrate import users
from raftkv.tools.migrate.change_feed import ChangeFeed
from raftkv.tools.migrate.comparison import START, Comparison, Difference, RevisionPair
from raftkv.tools.migrate.errors import EXIT_DIFFERENT, RESUME_HINT, ImportFailed
from raftkv.tools.migrate.journal import Journal
from raftkv.tools.migrate.leases import Leases
from raftkv.tools.migrate.preflight import begin, is_restored
from raftkv.tools.migrate.side import MAX_PAGE_KEYS, PAGE_BYTES, prefetched
from raftkv.tools.migrate.writer import MAX_OPERATIONS, Writer, size_of

if TYPE_CHECKING:
    from raftkv.tools.migrate.progress import Progress
    from raftkv.tools.migrate.side import Side
    from raftkv.tools.migrate.users import Accounts
    from raftkv.tools.migrate.writer import Changes

STEP_S: Final = 0.1
"""How long to wait for a change before doing periodic work."""
MAINTENANCE_S: Final = 1.0
SAVE_S: Final = 30.0
ATTEMPTS: Final = 3
"""A difference counts only if this many comparisons find it."""
SETTLE_S: Final = 2.0
"""The pause between attempts. An expired lease causes differences until the source has deleted its keys."""
MAX_DIFFERENCES: Final = 1000
MAX_SHOWN: Final = 5
QUIET_S: Final = 1.0
"""Clients that write to the source at the end are detected if they write within this time."""


class Options(NamedTuple):
    replaces: bool = False
    """Existing keys in the target may be deleted."""
    until_synced: bool = False
    copies_users: bool = False
    max_operations: int = MAX_OPERATIONS
    is_interactive: bool = False
    """Standard input is a terminal, so the user can press Enter."""
    check_protection: Callable[[], Awaitable[None]] | None = None
    """Runs once both clusters have responded, and before any write."""


class Result(NamedTuple):
    keys: int
    leases: int
    equal_at: RevisionPair
    late_keys: int
    """The number of keys that clients changed in the source while the import was finishing."""
    new_users: tuple[str, ...] | None
    """None if users were not copied."""
    accounts: Accounts | None
    """The users and roles of the source. None if this user may not list them."""


class Migration:
    def __init__(
        self, source: Side, target: Side, options: Options, progress: Progress, notify: Callable[[str], None]
    ) -> None:
        self._source: Final = source
        self._target: Final = target
        self._options: Final = options
        self._progress: Final = progress
        self._notify: Final = notify
        self._journal: Final = Journal(target)
        self._leases: Final = Leases(source, target)
        self._writer: Final = Writer(source, target, self._journal, self._leases, options.max_operations)
        self._feed: ChangeFeed | None = None
        self._feed_task: asyncio.Task[None] | None = None
        self._equal_at = START
        """The revisions at which both sides were last found equal."""
        self._maintain_at = 0.0
        self._save_at = 0.0
        self._keys = 0
        """The number of keys in the source at `_equal_at`."""
        self._late_keys = 0
        """Keys that clients have changed in the source since."""
        self._is_finishing = False
        self._reports_progress = False
        self.should_finish: Final = asyncio.Event()
        """Set by the caller when it is time to switch over."""

    async def run(self) -> Result:
        """Raises StartError and EtcdError."""
        version = await begin(
            self._source,
            self._target,
            self._journal,
            self._leases,
            self._notify,
            replaces=self._options.replaces,
            check_protection=self._options.check_protection,
        )
        self._reports_progress = has_reliable_progress(version)
        async with asyncio.TaskGroup() as group:
            lease_task = group.create_task(self._leases.maintain())
            if self._journal.state.copied_to is not None:
                await self._copy()
            await self._follow_from(self._journal.state.revision)
            if not self._options.until_synced:
                await self._follow()
            result = await self._finish(lease_task)
            await self._stop_feed()
        return result

    # --- copy and follow ----------------------------------------------------------------------------------------------

    async def _copy(self) -> None:
        """The initial copy, resumed from the journal. All pages are read at one revision. If the source compacts it
        meanwhile, the rest are read at a later one; replaying the changes after the first revision still leads to a
        consistent state."""
        source, journal, progress = self._source, self._journal, self._progress
        progress.begin("copy")
        started, revision = time.monotonic(), journal.state.revision
        while (start := journal.state.copied_to) is not None:
            try:
                async for page in prefetched(source.pages(revision, start)):
                    progress.total = max(progress.total, progress.keys + page.count)
                    if not page.kvs:
                        break
                    await self._writer.write_concurrently({kv.key: kv for kv in page.kvs if kv.key != source.reserved})
                    await journal.save(journal.state._replace(copied_to=page.kvs[-1].key + b"\0"))
                    progress.keys += len(page.kvs)
                    progress.bytes += sum(len(kv.value) for kv in page.kvs)
            except Compacted:
                revision = await source.newest()
            else:
                await journal.save(journal.state._replace(copied_to=None))
        self._notify(f"Copied {counted(progress.keys, 'key')} in {time.monotonic() - started:.1f} s.")

    async def _follow_from(self, revision: int) -> None:
        await self._stop_feed()
        self._progress.begin("follow")
        self._feed = ChangeFeed(self._source, revision, reports_progress=self._reports_progress)
        self._feed_task = asyncio.create_task(self._feed.run())

    async def _stop_feed(self) -> None:
        if self._feed_task is not None:
            self._feed_task.cancel()
            await asyncio.gather(self._feed_task, return_exceptions=True)

    async def _follow(self) -> None:
        """Apply changes until `should_finish` is set."""
        await self._compare()
        accounts = None if self._options.copies_users else await users.accounts(self._source)
        if accounts is not None and (accounts.users or accounts.roles):
            self._notify(f"The source has {accounts.text}. To copy them too, stop this and add --users.")
        how = "press Enter" if self._options.is_interactive else "run the same command with --until-synced"
        self._notify(
            f"Both sides are in sync, and new changes are being copied. To switch, stop the clients, then {how}."
        )
        while not self.should_finish.is_set():
            await self._step()

    async def _follow_for(self, duration_s: float) -> None:
        end = time.monotonic() + duration_s
        while time.monotonic() < end:
            await self._step()

    async def _step(self, *, maintain: bool = True) -> None:
        """Apply the next changes."""
        feed = self._feed
        assert feed is not None
        try:
            changes = await feed.take(self._writer, STEP_S)
        except Compacted:
            await self._repair_after_compaction()
            return
        if changes:
            late = await self._count_late(changes) if self._is_finishing else 0
            await self._writer.write(changes, self._journal.state._replace(revision=feed.taken))
            self._progress.changes += len(changes)
            self._late_keys += late
        self._progress.lag, self._progress.lag_s = feed.lag, feed.lag_s
        if maintain and time.monotonic() >= self._maintain_at:
            await self._maintain()

    async def _count_late(self, changes: Changes) -> int:
        """How many of these changes clients made. The deletion of a leased key may just be an expiry."""
        deleted = [self._target.key_for(key, self._source) for key, kv in changes.items() if kv is None]
        held = await self._target.read(deleted)
        return sum(kv is not None for kv in changes.values()) + sum(not kv.lease for kv in held.values())

    async def _maintain(self) -> None:
        assert self._feed is not None
        taken = self._feed.taken
        await self._journal.check()
        to_copy = await self._leases.settle(taken)
        if to_copy:
            held = await self._source.read(sorted(to_copy))
            await self._writer.write_concurrently({key: held.get(key) for key in to_copy})
        if taken > self._journal.state.revision and time.monotonic() >= self._save_at:
            # Only keys outside the prefix changed. Advance the journal, or the source may compact its revision.
            await self._journal.save(self._journal.state._replace(revision=taken))
            self._save_at = time.monotonic() + SAVE_S
        self._maintain_at = time.monotonic() + MAINTENANCE_S

    async def _repair_after_compaction(self) -> None:
        """The source has compacted changes that are needed. So compare both sides, and repair what differs."""
        if is_restored(self._journal.state.revision, await self._source.newest()):
            raise ImportFailed(
                "the source was restored, so the target may have writes that it has lost",
                "To replace the target's keys with those of the source, run this again with --replace",
            )
        self._notify("The source has compacted changes that were not copied yet. Comparing both sides instead.")
        while True:
            now = RevisionPair(await self._source.newest(), await self._target.newest())
            since = RevisionPair(self._journal.state.revision, now.target)
            if await self._repair(now, since):
                break
        await self._journal.save(self._journal.state._replace(revision=now.source))
        await self._follow_from(now.source)

    async def _repair(self, now: RevisionPair, since: RevisionPair) -> bool:
        """Copy what differs. False if `now` was compacted before the end."""
        changes: dict[bytes, kv_pb2.KeyValue | None] = {}
        size = 0
        try:
            async for each in Comparison(self._source, self._target, self._leases, now, since).differences():
                changes[each.key] = each.kv
                size += size_of(each.key, each.kv)
                if size > PAGE_BYTES or len(changes) >= MAX_PAGE_KEYS:
                    await self._writer.write_concurrently(changes)
                    changes.clear()
                    size = 0
        except Compacted:
            return False
        await self._writer.write_concurrently(changes)
        return True

    # --- compare and finish -------------------------------------------------------------------------------------------

    async def _catch_up(self) -> RevisionPair:
        """Apply all changes up to the source's current revision."""
        await self._maintain()
        newest = await self._source.newest()
        while self._feed is None or self._feed.position < newest:
            await self._step(maintain=False)
        return RevisionPair(self._feed.position, await self._target.newest())

    async def _compare(self) -> None:
        """Verify that both sides are equal. Changes are copied meanwhile. Raises ImportFailed if they differ."""
        found: list[Difference] = []
        for attempt in range(1, ATTEMPTS + 1):
            found = await self._differences()
            if not found:
                return
            if attempt == ATTEMPTS - 1 and self._options.replaces:
                await self._replace()
            await self._follow_for(SETTLE_S)
        shown = "".join(f"\n        {visible_line(each.key)}: {each.what}" for each in found[:MAX_SHOWN])
        count = ("at least " if len(found) == MAX_DIFFERENCES else "") + counted(len(found), "key")
        raise ImportFailed(
            f"source and target differ in {count}, though all changes were copied:{shown}",
            "If another program writes to the target, stop it and add --replace to repair the keys. " + RESUME_HINT,
            EXIT_DIFFERENT,
        )

    async def _replace(self) -> None:
        """Repair every difference. The change feed pauses meanwhile, or a repair could overwrite a newer change."""
        while not await self._repair(await self._catch_up(), self._equal_at):
            pass

    async def _differences(self) -> list[Difference]:
        """If there are none, `_equal_at` advances to the revisions up to which everything was compared."""
        first: RevisionPair | None = None
        start = b""
        while True:
            now = await self._catch_up()
            self._late_keys = 0
            comparison = Comparison(self._source, self._target, self._leases, now, self._equal_at, start)
            self._progress.begin("compare", await self._source.count())
            found: list[Difference] = []
            task = asyncio.create_task(_collect(comparison.differences(), found))
            try:
                while not task.done():
                    self._progress.keys = comparison.keys
                    await self._step()
                await task
            except Compacted:
                if found:
                    return found
                # Compare the remaining keys at a newer revision. A second round then covers the changes in between.
                if self._equal_at == START:
                    first, start = first or now, comparison.reached
                continue
            finally:
                task.cancel()
                self._progress.begin("follow")
            if found:
                return found
            self._keys = comparison.keys
            self._equal_at = first or now
            if first is None:
                return []
            first, start = None, b""

    async def _finish(self, lease_task: asyncio.Task[None]) -> Result:
        """Compare both sides. If clients write to the source after that, keep the journal so the import can resume."""
        self._notify("Comparing both sides.")
        self._is_finishing = True
        await self._compare()
        await self._follow_for(QUIET_S)
        await self._catch_up()
        accounts = await users.accounts(self._source)
        copies_users = self._options.copies_users and not self._late_keys
        created = await self._carry_users() if copies_users else None
        await self._catch_up()  # that may have taken minutes
        lease_task.cancel()
        await self._leases.refresh()
        await self._catch_up()
        late_keys = self._late_keys
        if not late_keys:
            await self._journal.remove()
        return Result(self._keys, len(self._leases), self._equal_at, late_keys, created, accounts)

    async def _carry_users(self) -> tuple[str, ...]:
        """Returns the users that were created in the target."""
        state = await users.with_missing(self._source, self._target, self._journal.state)
        await self._journal.save(state)
        await users.carry(self._source, self._target, state)
        return state.users


async def _collect(differences: AsyncIterator[Difference], found: list[Difference]) -> None:
    """Stops at MAX_DIFFERENCES."""
    async for each in differences:
        found.append(each)
        if len(found) == MAX_DIFFERENCES:
            break
