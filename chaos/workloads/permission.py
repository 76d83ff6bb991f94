"""A user whose permission is repeatedly granted and revoked."""

from __future__ import annotations

import asyncio
import json
import random
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Any, ClassVar, Final

from chaos.checkers import permissions
from chaos.checkers.permissions import Attempt, Change
from chaos.checkers.verdict import Verdict
from chaos.harness.admin import Admin, GaveUpError
from chaos.history import Counts
from chaos.workloads.base import Workload, World
from raftkv.client import AsyncClient, Code, EtcdError, OutcomeUnknown

BETWEEN_CHANGES_S: Final = (0.5, 2.5)
CHANGE_TIMEOUT_S: Final = 20.0
MAX_REQUEST_DELAY_S: Final = 20.0
"""A member keeps a request for 7 s, and longer if its machine is suspended."""


class Permission(Workload):
    name: ClassVar[str] = "permission"
    description: ClassVar[str] = "a permission is granted and revoked; each change must take effect immediately"

    def __init__(self, world: World) -> None:
        super().__init__(world if world.visitor is None else world._replace(connect=world.visitor.connect))
        self._changes: list[Change] = []
        self._attempts: list[Attempt] = []
        self._counts = {"ok": 0, "failed": 0, "unknown": 0}

    async def run(self) -> None:
        if self.world.visitor is None:
            await self.world.stopping.wait()
            return
        changing = asyncio.create_task(self._change(self.world.visitor.admin))
        try:
            await super().run()
        finally:
            changing.cancel()
            await asyncio.gather(changing, return_exceptions=True)

    async def _change(self, admin: Admin) -> None:
        """Alternately grants and revokes the permission, until cancelled."""
        rng = self.world.rng(self.name)
        auth = admin.client.auth
        grant = partial(auth.grant_permission, self.name, "readwrite", prefix=self.prefix)
        revoke = partial(auth.revoke_permission, self.name, prefix=self.prefix)
        while True:
            for allowed, call in ((True, grant), (False, revoke)):
                change = Change(allowed, self.world.clock())
                self._changes.append(change)
                attempt = partial(self._attempt_change, change, call)
                while True:
                    try:
                        await admin.until_done(attempt, CHANGE_TIMEOUT_S, ("permission is not granted to the role",))
                        break
                    except GaveUpError:
                        continue
                change.returned_s = self.world.clock()
                await asyncio.sleep(rng.uniform(*BETWEEN_CHANGES_S))

    async def _attempt_change(self, change: Change, call: Callable[[], Awaitable[Any]]) -> Any:
        try:
            return await call()
        except OutcomeUnknown:
            change.comes_until_s = self.world.clock() + MAX_REQUEST_DELAY_S
            raise

    async def step(self, name: str, member: str, client: AsyncClient, rng: random.Random, count: int) -> bool:
        key = f"{self.prefix}{member}"
        if rng.random() < 0.5:
            return await self._attempt(member, "read", client.get(key))
        return await self._attempt(member, "write", client.put(key, f"{name}.{count}"))

    async def _attempt(self, member: str, what: str, call: Awaitable[Any]) -> bool:
        called_s = self.world.clock()
        allowed = True
        try:
            await call
            self._counts["ok"] += 1
        except EtcdError as error:
            self._counts["unknown" if isinstance(error, OutcomeUnknown) else "failed"] += 1
            if error.code is not Code.PERMISSION_DENIED:
                return False
            allowed = False
        self._attempts.append(Attempt(member, what, called_s, self.world.clock(), allowed))
        return True

    async def finish(self, alive: Sequence[str]) -> None:
        pass

    def counts(self) -> Counts:
        return Counts(**self._counts)

    def verdicts(self, give_up_at: float) -> list[Verdict]:
        if self.world.visitor is None:
            return []
        return [permissions.check(self.name, self._changes, self._attempts)]

    def write(self, directory: Path) -> None:
        with (directory / f"{self.name}.jsonl").open("w", encoding="utf-8") as file:
            records = [*(change.as_dict() for change in self._changes), *(each.as_dict() for each in self._attempts)]
            for record in records:
                file.write(json.dumps(record) + "\n")
