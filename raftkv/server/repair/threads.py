"""Runs blocking work that may take minutes, and that a stopping process must not wait for."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable
from contextlib import suppress

from raftkv.server.callbacks import settle


async def run_detached(work: Callable[[], object]) -> None:
    """If this is cancelled, `work` continues until the process exits. So it must be safe to kill at any point."""
    loop = asyncio.get_running_loop()
    ended: asyncio.Future[Exception | None] = loop.create_future()

    def run() -> None:
        outcome: Exception | None = None
        try:
            work()
        except Exception as failure:
            outcome = failure
        with suppress(RuntimeError):  # the loop is closed
            loop.call_soon_threadsafe(settle, ended, outcome)

    threading.Thread(target=run, name="verify", daemon=True).start()
    if (failure := await ended) is not None:
        raise failure
