"""What an administrator asks a cluster for, again and again until it is done, because faults go on meanwhile."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final, TypeVar

from raftkv.client import AsyncClient, EtcdError, Member

AGAIN_S: Final = 0.3
TIMEOUT_S: Final = 5.0
ROOT: Final = "root"

T = TypeVar("T")


class GaveUpError(Exception):
    """No member did what was asked, for as long as one could wait."""


class Admin:
    def __init__(self, client: AsyncClient, now_s: Callable[[], float]) -> None:
        """`client`: of all places, also those without a member. `now_s`: a fair clock."""
        self.client: Final = client
        self._now_s = now_s

    async def until_done(
        self, call: Callable[[], Awaitable[T]], within_s: float, done: tuple[str, ...] = ()
    ) -> T | None:
        """`done`: texts of refusals that mean that it was done before; then None. Raises GaveUpError."""
        give_up_s = self._now_s() + within_s
        while True:
            try:
                return await call()
            except EtcdError as error:
                if any(text in error.text for text in done):
                    return None
                if self._now_s() > give_up_s:
                    raise GaveUpError(str(error)) from error
            await asyncio.sleep(AGAIN_S)

    async def delete_all(self, prefix: str, within_s: float) -> int:
        """Returns the revision after that. Raises GaveUpError."""
        deleted = await self.until_done(lambda: self.client.delete(prefix=prefix), within_s)
        assert deleted is not None
        return deleted.revision

    async def revision(self, within_s: float) -> int:
        """Of the store now. Raises GaveUpError."""
        status = await self.until_done(self.client.maintenance.status, within_s)
        assert status is not None
        return status.header.revision

    async def compact(self, revision: int, within_s: float, *, physical: bool = False) -> None:
        """Raises GaveUpError."""
        await self.until_done(lambda: self.client.compact(revision, physical=physical), within_s, ("been compacted",))

    # --- members ------------------------------------------------------------------------------------------------------

    async def members(self, within_s: float) -> tuple[Member, ...]:
        """Raises GaveUpError."""
        return await self.until_done(self.client.members.list, within_s) or ()

    async def change_members(
        self, change: Callable[[], Awaitable[object]], is_done: Callable[[tuple[Member, ...]], bool], within_s: float
    ) -> None:
        """Repeats the change until the list of members shows its effect. Raises GaveUpError."""
        give_up_s = self._now_s() + within_s
        said = ""
        while not is_done(await self.members(max(1.0, give_up_s - self._now_s()))):
            if self._now_s() > give_up_s:
                raise GaveUpError(said)
            try:
                await change()
            except EtcdError as error:
                said = str(error)
                await asyncio.sleep(AGAIN_S)

    # --- users --------------------------------------------------------------------------------------------------------

    async def add_user(self, name: str, password: str, prefix: str | None, within_s: float) -> None:
        """With a role of the same name, which may read and write the keys with this prefix; None: it exists.

        Raises GaveUpError.
        """
        auth, there = self.client.auth, ("already exists",)
        await self.until_done(lambda: auth.add_user(name, password), within_s, there)
        if prefix is not None:
            await self.until_done(lambda: auth.add_role(name), within_s, there)
            await self.until_done(lambda: auth.grant_permission(name, "readwrite", prefix=prefix), within_s)
        await self.until_done(lambda: auth.grant_role(name, name), within_s)

    async def turn_users_on(self, within_s: float) -> None:
        """Raises GaveUpError."""
        await self.until_done(self.client.auth.enable, within_s)
