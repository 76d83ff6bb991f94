"""Stops a member whose files were moved, deleted or replaced, even if it has nothing to write."""

from __future__ import annotations

import threading
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from raftkv.system.claims import Displaced

if TYPE_CHECKING:
    from asyncio import AbstractEventLoop
    from collections.abc import Callable, Sequence

INTERVAL_S: Final = 0.25


def watch_displacement(
    loop: AbstractEventLoop,
    checks: Sequence[Callable[[], None]],
    fail: Callable[[Exception], None],
    stopped: threading.Event,
) -> None:
    """Runs the checks until `stopped` is set. They get their own thread, because a stat may hang with the disk."""

    def run() -> None:
        while not stopped.wait(INTERVAL_S):
            try:
                for check in checks:
                    check()
            except Displaced as found:
                with suppress(RuntimeError):  # the loop is closed
                    loop.call_soon_threadsafe(fail, found)
                return
            except OSError:
                continue  # proves nothing; a failing disk is reported by the writes

    threading.Thread(target=run, name="displacement watch", daemon=True).start()
