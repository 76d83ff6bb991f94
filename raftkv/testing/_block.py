"""Context manager support for `Server` and `Cluster`."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Self


class Block:
    """Calls `start` on entering a `with` or `async with` block, and `close` on leaving it."""

    def start(self) -> Self:
        raise NotImplementedError

    def close(self) -> None:
        raise NotImplementedError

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
