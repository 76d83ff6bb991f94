"""Administrative requests, which are retried until they succeed because faults continue in the meantime."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final, TypeVar

from raftkv.client import AsyncClient, EtcdError, Member

RETRY_INTERVAL_S: Final = 0.3
TIMEOUT_S: Final = 5.0
ROOT: Final = "root"

T = TypeVar("T")


class GaveUpError(Exception):
    """A request did not succeed within its time limit."""


class Admin:
    def __init__(self, client: AsyncClient, now_s: Callable[[], float]) -> None:
        """`client` has the endpoints of all slots, including free ones. `now_s` is a fair clock."""
        self.client: Final = client
        self._now_s = now_s

    async def until_done(
        self, call: Callable[[], Awaitable[T]], within_s: float, done: tuple[str, ...] = ()
    ) -> T | None:
        """Retries the call. Returns None on an error that contains a text in `done`: it already took effect. Raises
        GaveUpError."""
        give_up_s = self._now_s() + within_s
        while True:
            try:
                return await call()
            except EtcdError as error:
                if any(text in error.text for text in done):
                    return None
                if self._now_s() > give_up_s:
                    raise GaveUpError(str(error)) from error
            await asyncio.sleep(RETRY_INTERVAL_S)

    async def delete_all(self, prefix: str, within_s: float) -> int:
        """Returns the resulting revision. Raises GaveUpError."""
        deleted = await self.until_done(lambda: self.client.delete(prefix=prefix), within_s)
        assert deleted is not None
        return deleted.revision

    async def revision(self, within_s: float) -> int:
        """The current revision. Raises GaveUpError."""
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
        """Retries the change until the member list shows its effect. Raises GaveUpError."""
        give_up_s = self._now_s() + within_s
        last_error = ""
        while not is_done(await self.members(max(1.0, give_up_s - self._now_s()))):
            if self._now_s() > give_up_s:
                raise GaveUpError(last_error)
            try:
                await change()
            except EtcdError as error:
                last_error = str(error)
                await asyncio.sleep(RETRY_INTERVAL_S)

    # --- users --------------------------------------------------------------------------------------------------------

    async def add_user(self, name: str, password: str, prefix: str | None, within_s: float) -> None:
        """Adds a user with a role of the same name that may read and write the prefix. None: the role is built in.

        Raises GaveUpError.
        """
        auth, exists = self.client.auth, ("already exists",)
        await self.until_done(lambda: auth.add_user(name, password), within_s, exists)
        if prefix is not None:
            await self.until_done(lambda: auth.add_role(name), within_s, exists)
            await self.until_done(lambda: auth.grant_permission(name, "readwrite", prefix=prefix), within_s)
        await self.until_done(lambda: auth.grant_role(name, name), within_s)

    async def enable_auth(self, within_s: float) -> None:
        """Raises GaveUpError."""
        await self.until_done(self.client.auth.enable, within_s)
