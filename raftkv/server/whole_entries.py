"""Lets a snapshot wait until no entry is partially applied (`Backend.hold`)."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    import asyncio
    from collections.abc import Callable

    from raftkv.rpc.service import Call
    from raftkv.storage.backend.backend import Backend

POLL_S: Final = 0.01


def when_whole(loop: asyncio.AbstractEventLoop, backend: Backend, call: Call, then: Callable[[], None]) -> None:
    """Call `then`, now or after the current entry, unless the caller has gone by then. No later entry is partially
    applied meanwhile, so a series of long entries cannot starve it."""

    def poll() -> None:
        if backend.is_partially_applied and not call.cancelled:
            loop.call_later(POLL_S, poll)
            return
        backend.waiting_snapshots -= 1
        if not call.cancelled:
            then()

    if backend.is_partially_applied:
        backend.waiting_snapshots += 1
        poll()
    else:
        then()
