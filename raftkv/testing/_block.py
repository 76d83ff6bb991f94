"""The life of a `Server` or a `Cluster`: its store, its links and its `with` block."""

from __future__ import annotations

import asyncio
import atexit
import os
from collections.abc import Sequence
from contextlib import suppress
from typing import Self

from raftkv.testing._member import Member
from raftkv.testing._proxy import Proxy
from raftkv.testing._reachable import Reachable
from raftkv.testing._sandbox import PASSWORD, ROOT


class Block(Reachable):
    """Calls `start` on entering a `with` or `async with` block, and `close` on leaving it."""

    def __init__(self, members: Sequence[Member]) -> None:
        self._members = members
        self._owner = os.getpid()
        self._has_store = False
        self._proxy = Proxy(self._sandbox)
        atexit.register(self.close)

    def start(self) -> Self:
        raise NotImplementedError

    def heal(self) -> None:
        """Remove all network faults, including those of `link`."""
        self._proxy.heal()

    def close_links(self) -> None:
        """Close every link that `link` has created."""
        self._proxy.remove_programs()

    def close(self) -> None:
        """Kill all members and delete their data. They cannot be started again."""
        if os.getpid() == self._owner:  # a forked process has a copy of this object, but does not own the members
            atexit.unregister(self.close)
            for member in self._members:
                member.give_up()
            self._proxy.close()
            self._sandbox.delete()

    def _prepare_new_store(self) -> None:
        is_new, self._has_store = not self._has_store, True
        if is_new and self._sandbox.has_auth:
            # The client already has root's credentials, which are ignored until authentication is enabled.
            with self.client() as client:
                client.auth.add_user(ROOT, PASSWORD)
                client.auth.grant_role(ROOT, ROOT)
                client.auth.enable()

    def _start_with_new_store(self) -> None:
        for member in self._members:
            member.erase()
        self._has_store = False
        self.start()

    def __enter__(self) -> Self:
        try:
            return self.start()
        except BaseException:
            self.close()
            raise

    def __exit__(self, *_exception: object) -> None:
        self.close()

    async def __aenter__(self) -> Self:
        starting = asyncio.ensure_future(asyncio.to_thread(self.__enter__))
        try:
            return await asyncio.shield(starting)
        except asyncio.CancelledError:
            # A thread cannot be cancelled. Closing makes it fail, unless it was just about to spawn a process.
            await asyncio.to_thread(self.close)
            with suppress(Exception):
                await starting
            await asyncio.to_thread(self.close)
            raise

    async def __aexit__(self, *_exception: object) -> None:
        await asyncio.to_thread(self.close)
