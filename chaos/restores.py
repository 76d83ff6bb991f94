"""The end of a run: all members are killed and restored, twice, while clients write and watch.

The second restore is from an older snapshot than the first. The watchers keep a copy of the keys, as Kubernetes'
informers do: they list, watch from there, and list again only if the watch ends as compacted.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from itertools import count
from pathlib import Path
from typing import Final

from chaos.checkers import restores
from chaos.checkers.restores import Copy, Write
from chaos.checkers.verdict import Result, Verdict
from chaos.faults import drill
from chaos.faults.operations import REQUEST_TIMEOUT_S, Context
from chaos.harness.admin import RETRY_INTERVAL_S, TIMEOUT_S, GaveUpError
from chaos.workloads.base import Connect
from raftkv.client import Compacted, EtcdError

PREFIX: Final = "restores/"
WRITES: Final = 10
"""Through each member, between two steps."""
WITHIN_S: Final = 40.0
"""For the members to start, and for the watchers to catch up."""
_PAUSE_S: Final = 0.02


class Restores:
    def __init__(self, context: Context, connect: Connect, log: Callable[[str], None]) -> None:
        self._context = context
        self._connect = connect
        self._log = log
        self._members = context.cluster.members
        self._restores = 0
        self._writes: list[Write] = []
        self._written = dict.fromkeys(context.cluster.names, 0)
        self._copies = {name: Copy({}, 0) for name in context.cluster.names}

    async def run(self) -> list[Verdict]:
        writers = [asyncio.create_task(self._write(name)) for name in self._written]
        watchers = [asyncio.create_task(self._watch(name)) for name in self._copies]
        try:
            older, newer = await self._save("older.db"), await self._save("newer.db")
            for snapshot in (newer, older):
                await self._await_writes()
                await self._restore(snapshot)
            await self._await_writes()
            for task in writers:
                task.cancel()
            return restores.check(self._restores, self._writes, await self._await_copies(), self._copies)
        except GaveUpError as error:
            return [Verdict("restore", "a restored cluster serves", Result.FAILED, "nothing", (str(error),))]
        finally:
            for task in (*writers, *watchers):
                task.cancel()
            for ended in await asyncio.gather(*writers, *watchers, return_exceptions=True):
                if isinstance(ended, Exception):
                    raise ended

    # --- the operator -------------------------------------------------------------------------------------------------

    async def _save(self, name: str) -> Path:
        await self._await_writes()
        admin, file = self._context.admin, self._context.directory / name
        await admin.until_done(lambda: admin.client.maintenance.snapshot(file), REQUEST_TIMEOUT_S)
        return file

    async def _restore(self, snapshot: Path) -> None:
        """With the same token, so that nothing but the revision shows it to the clients."""
        config = self._context.config
        self._log(f"killing all members, and restoring them from {snapshot.name}")
        for member in self._members:
            member.kill9()
        for member in self._members:
            member.reap()
            member.delete_data()
            flags = config.identity(member, self._members, new=True).restore_flags()
            await drill.run(*config.program.restore, str(snapshot), *flags)
        self._restores += 1
        self._context.cluster.start(config)

    async def _await_writes(self) -> None:
        """Returns after more writes through every member, once the watchers have listed. Raises GaveUpError."""
        before, give_up_s = dict(self._written), self._context.now_s() + WITHIN_S
        while late := [each for each in self._members if self._written[each.name] < before[each.name] + WRITES]:
            if self._context.now_s() > give_up_s:
                raise GaveUpError(f"{late[0].name} accepts no writes:\n{late[0].log_tail()}")
            await asyncio.sleep(_PAUSE_S)
        # A watcher that slept through a whole life of the cluster would be told only once for two restores.
        while any(each.compactions < self._restores or not each.keys for each in self._copies.values()):
            if self._context.now_s() > give_up_s:
                return
            await asyncio.sleep(_PAUSE_S)

    async def _await_copies(self) -> dict[bytes, bytes]:
        """Returns the stored keys, once all watchers have them or the time is up. Raises GaveUpError."""
        admin, give_up_s = self._context.admin, self._context.now_s() + WITHIN_S
        while True:
            found = await admin.until_done(lambda: admin.client.range(prefix=PREFIX), REQUEST_TIMEOUT_S)
            stored = {each.key: each.value for each in found or ()}
            if all(each.keys == stored for each in self._copies.values()) or self._context.now_s() > give_up_s:
                return stored
            await asyncio.sleep(RETRY_INTERVAL_S)

    # --- the clients --------------------------------------------------------------------------------------------------

    async def _write(self, name: str) -> None:
        async with self._connect(name, TIMEOUT_S) as client:
            for number in count():
                restores_before = self._restores
                with suppress(EtcdError):
                    written = await client.put(f"{PREFIX}{name}/{number}", "")
                    if restores_before == self._restores:
                        self._writes.append(Write(self._restores, written.revision))
                        self._written[name] += 1
                await asyncio.sleep(_PAUSE_S)

    async def _watch(self, name: str) -> None:
        keys: dict[bytes, bytes] = {}
        revision = 0
        async with self._connect(name, TIMEOUT_S) as client:
            while True:
                try:
                    if not revision:
                        listed = await client.range(prefix=PREFIX)
                        keys, revision = {each.key: each.value for each in listed}, listed.revision
                        self._copies[name] = self._copies[name]._replace(keys=keys)
                    async with client.watch(prefix=PREFIX, revision=revision + 1) as events:
                        async for event in events:
                            keys[event.kv.key], revision = event.kv.value, event.kv.mod_revision
                except Compacted:
                    # Without keys until it has listed again, which the next restore waits for.
                    self._copies[name], revision = Copy({}, self._copies[name].compactions + 1), 0
                except EtcdError:
                    await asyncio.sleep(RETRY_INTERVAL_S)
