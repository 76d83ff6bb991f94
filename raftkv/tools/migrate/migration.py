"""One import from its beginning to its end: copy, follow, compare, end."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Callable
from typing import TYPE_CHECKING, Final, NamedTuple

from raftkv.client import Compacted
from raftkv.display.escape import visible
from raftkv.display.units import counted
from raftkv.pb import kv_pb2
from raftkv.tools.migrate import users
from raftkv.tools.migrate.change_feed import Following
from raftkv.tools.migrate.comparison import START, Comparison, Difference, Moment
from raftkv.tools.migrate.errors import EXIT_DIFFERENT, GOES_ON, ImportFailed
from raftkv.tools.migrate.initial_copy import copy
from raftkv.tools.migrate.journal import Journal
from raftkv.tools.migrate.leases import Leases
from raftkv.tools.migrate.preflight import begin
from raftkv.tools.migrate.side import LARGEST_PAGE, PAGE_BYTES
from raftkv.tools.migrate.writer import MAX_OPERATIONS, Writer, size_of

if TYPE_CHECKING:
    from raftkv.tools.migrate.checks import Facts
    from raftkv.tools.migrate.progress import Progress
    from raftkv.tools.migrate.side import Side
    from raftkv.tools.migrate.users import Accounts
    from raftkv.tools.migrate.writer import Changes

STEP_S: Final = 0.1
"""How long to wait for a change before looking at other things."""
UPKEEP_S: Final = 1.0
SAVE_S: Final = 30.0
ATTEMPTS: Final = 3
"""A difference counts if it is found so often."""
SETTLE_S: Final = 2.0
"""Between these. A lease that has expired makes differences until the source has deleted its keys."""
MAX_DIFFERENCES: Final = 1000
MAX_SHOWN: Final = 5
QUIET_S: Final = 1.0
"""Clients that write to the source at the end are noticed if they write once in this time."""


class Options(NamedTuple):
    replaces: bool = False
    """What the target holds may be deleted."""
    ends_when_synced: bool = False
    carries_users: bool = False
    max_operations: int = MAX_OPERATIONS
    takes_enter: bool = False
    """There is a person who can press Enter."""


class Result(NamedTuple):
    keys: int
    leases: int
    moment: Moment
    late_keys: int
    """So many keys were changed by clients in the source while the import ended."""
    new_users: tuple[str, ...] | None
    """None: users were not to be carried over."""
    accounts: Accounts | None
    """Of the source. None: this user may not see them."""


class Conductor:
    def __init__(
        self, source: Side, target: Side, options: Options, progress: Progress, say: Callable[[str], None]
    ) -> None:
        self._source: Final = source
        self._target: Final = target
        self._options: Final = options
        self._progress: Final = progress
        self._say: Final = say
        self._journal: Final = Journal(target)
        self._leases: Final = Leases(source, target)
        self._writer: Final = Writer(source, target, self._journal, self._leases, options.max_operations)
        self._following: Following | None = None
        self._following_task: asyncio.Task[None] | None = None
        self._equal_at = START
        """Both sides were compared, and were equal then."""
        self._upkeep_at = 0.0
        self._save_at = 0.0
        self._keys = 0
        """Of the source, at that moment."""
        self._late_keys = 0
        """Keys that clients have changed in the source after it."""
        self._is_ending = False
        self._facts: Facts | None = None
        self.must_end: Final = asyncio.Event()
        """Set from outside: it is time to switch."""

    async def run(self) -> Result:
        """Raises ImportFailed and EtcdError."""
        self._facts = await begin(
            self._source, self._target, self._journal, self._leases, self._say, replaces=self._options.replaces
        )
        async with asyncio.TaskGroup() as group:
            tending = group.create_task(self._leases.tend())
            if self._journal.state.copied_to is not None:
                await self._copy()
            await self._follow_from(self._journal.state.revision)
            if not self._options.ends_when_synced:
                await self._follow()
            result = await self._end(tending)
            await self._stop_following()
        return result

    # --- copy and follow ----------------------------------------------------------------------------------------------

    async def _copy(self) -> None:
        progress = self._progress
        progress.begin("copy")
        began = time.monotonic()
        await copy(self._source, self._writer, self._journal, progress)
        self._say(f"Copied {counted(progress.keys, 'key')} in {time.monotonic() - began:.1f} s.")

    async def _follow_from(self, revision: int) -> None:
        await self._stop_following()
        assert self._facts is not None
        self._progress.begin("follow")
        self._following = Following(self._source, revision, reports_progress=self._facts.reports_progress)
        self._following_task = asyncio.create_task(self._following.run())

    async def _stop_following(self) -> None:
        if self._following_task is not None:
            self._following_task.cancel()
            await asyncio.gather(self._following_task, return_exceptions=True)

    async def _follow(self) -> None:
        """Until it is time to end."""
        await self._compare()
        accounts = None if self._options.carries_users else await users.accounts(self._source)
        if accounts is not None and (accounts.users or accounts.roles):
            self._say(f"The source has {accounts.text}. To copy them too, stop this and add --users.")
        how = "press Enter" if self._options.takes_enter else "run the same command with --until-synced"
        self._say(f"Both sides are equal, and every change follows. To switch, stop the clients, then {how}.")
        while not self.must_end.is_set():
            await self._step()

    async def _follow_for(self, duration_s: float) -> None:
        end = time.monotonic() + duration_s
        while time.monotonic() < end:
            await self._step()

    async def _step(self, *, has_upkeep: bool = True) -> None:
        """Apply the next changes."""
        following = self._following
        assert following is not None
        try:
            changes = await following.take(self._writer, STEP_S)
        except Compacted:
            await self._bridge()
            return
        if changes:
            late = await self._count_late(changes) if self._is_ending else 0
            await self._writer.write(changes, self._journal.state._replace(revision=following.taken))
            self._progress.changes += len(changes)
            self._late_keys += late
        self._progress.lag, self._progress.lag_s = following.lag, following.lag_s
        if has_upkeep and time.monotonic() >= self._upkeep_at:
            await self._do_upkeep()

    async def _count_late(self, changes: Changes) -> int:
        """How many of them clients have made. A key with a lease may have ended with it."""
        prefix, cut = self._target.prefix, len(self._source.prefix)
        held = await self._target.read([prefix + key[cut:] for key, kv in changes.items() if kv is None])
        return sum(kv is not None for kv in changes.values()) + sum(not kv.lease for kv in held.values())

    async def _do_upkeep(self) -> None:
        assert self._following is not None
        taken = self._following.taken
        await self._journal.check()
        again = await self._leases.settle(taken)
        if again:
            held = await self._source.read(sorted(again))
            await self._writer.write_at_once({key: held.get(key) for key in again})
        if taken > self._journal.state.revision and time.monotonic() >= self._save_at:
            # Other keys than those of the prefix changed. Without this, the source would compact what a restart needs.
            await self._journal.save(self._journal.state._replace(revision=taken))
            self._save_at = time.monotonic() + SAVE_S
        self._upkeep_at = time.monotonic() + UPKEEP_S

    async def _bridge(self) -> None:
        """The source has compacted changes that are needed. So compare both sides, and repair what differs."""
        self._say("The source has compacted changes that were not copied yet. Comparing both sides instead.")
        while True:
            now = Moment(await self._source.newest(), await self._target.newest())
            since = Moment(self._journal.state.revision, now.target)
            try:
                await self._repair(Comparison(self._source, self._target, self._leases, now, since).differences())
                break
            except Compacted:
                continue
        await self._journal.save(self._journal.state._replace(revision=now.source))
        await self._follow_from(now.source)

    async def _repair(self, differences: AsyncIterator[Difference]) -> None:
        changes: dict[bytes, kv_pb2.KeyValue | None] = {}
        size = 0
        async for each in differences:
            changes[each.key] = each.kv
            size += size_of(each.key, each.kv)
            if size > PAGE_BYTES or len(changes) >= LARGEST_PAGE:
                await self._writer.write_at_once(changes)
                changes.clear()
                size = 0
        await self._writer.write_at_once(changes)

    # --- compare and end ----------------------------------------------------------------------------------------------

    async def _reach(self) -> Moment:
        """Apply all that has changed up to now."""
        await self._do_upkeep()
        newest = await self._source.newest()
        while self._following is None or self._following.position < newest:
            await self._step(has_upkeep=False)
        return Moment(self._following.position, await self._target.newest())

    async def _compare(self) -> None:
        """Find out that both sides are equal. Changes are copied meanwhile. Raises ImportFailed if they differ."""
        found: list[Difference] = []
        for attempt in range(1, ATTEMPTS + 1):
            found = await self._differences()
            if not found:
                return
            if attempt == ATTEMPTS - 1 and self._options.replaces:
                await self._replace()
            await self._follow_for(SETTLE_S)
        shown = "".join(f"\n        {visible(each.key)}: {each.what}" for each in found[:MAX_SHOWN])
        count = ("at least " if len(found) == MAX_DIFFERENCES else "") + counted(len(found), "key")
        raise ImportFailed(
            f"source and target differ in {count}, though all changes were copied:{shown}",
            "Does another program write to the target? Stop it, and add --replace to repair the keys. " + GOES_ON,
            EXIT_DIFFERENT,
        )

    async def _replace(self) -> None:
        """Make all keys of the target those of the source. Newer changes wait meanwhile, or older ones would win."""
        while True:
            now = await self._reach()
            try:
                comparison = Comparison(self._source, self._target, self._leases, now, self._equal_at)
                await self._repair(comparison.differences())
                return
            except Compacted:
                continue

    async def _differences(self) -> list[Difference]:
        """Without any, `_equal_at` is the newest moment at which all was compared."""
        first: Moment | None = None
        start = b""
        while True:
            now = await self._reach()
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
                # The rest is compared as it is now. Then a second round looks at what has changed since the first part.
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

    async def _end(self, tending: asyncio.Task[None]) -> Result:
        """Both sides are compared at one moment. If clients write to the source after it, the journal stays."""
        self._say("Comparing both sides.")
        self._is_ending = True
        await self._compare()
        await self._follow_for(QUIET_S)
        await self._reach()
        accounts = await users.accounts(self._source)
        is_time = self._options.carries_users and not self._late_keys
        created = await self._carry_users() if is_time else None
        await self._reach()  # that may have taken minutes
        tending.cancel()
        await self._leases.refresh()
        await self._reach()
        late_keys = self._late_keys
        if not late_keys:
            await self._journal.remove()
        return Result(self._keys, len(self._leases), self._equal_at, late_keys, created, accounts)

    async def _carry_users(self) -> tuple[str, ...]:
        """Those that are new in the target."""
        state = self._journal.state
        names = await users.missing(self._source, self._target, users.Names(state.roles, state.users))
        await self._journal.save(state._replace(roles=names.roles, users=names.users))
        await users.carry(self._source, self._target, names)
        return names.users


async def _collect(differences: AsyncIterator[Difference], found: list[Difference]) -> None:
    """The first ones."""
    async for each in differences:
        found.append(each)
        if len(found) == MAX_DIFFERENCES:
            break
