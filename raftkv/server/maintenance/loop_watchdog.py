"""Logs where the event loop is blocked, from a thread.

On a frozen or hung file system the loop itself may wait in the kernel: in a write to the WAL, or in a page fault on
LMDB's map. Then nothing responds, and only another thread can say why. It can do so if the blocked call has released
the GIL, as system calls and LMDB's own functions do.
"""

from __future__ import annotations

import logging
import sys
import threading
import traceback
from pathlib import Path
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    import asyncio

_log = logging.getLogger(__name__)

CHECKS: Final = 10
"""The loop is blocked after it has missed this many checks. They are counted, so that a suspended process, in which
this thread does not run either, is not reported."""
FRAMES: Final = 4


class LoopWatchdog:
    """Create it in the thread of the loop. It runs until `stopped` is set."""

    def __init__(self, loop: asyncio.AbstractEventLoop, limit_s: float, stopped: threading.Event) -> None:
        self._loop = loop
        self._interval_s = limit_s / CHECKS
        self._thread_id = threading.get_ident()
        self._wait_channel = Path(f"/proc/self/task/{threading.get_native_id()}/wchan")
        self._responded = threading.Event()
        self._responded.set()
        self._stopped = stopped
        threading.Thread(target=self._run, name="watchdog", daemon=True).start()

    def _run(self) -> None:
        missed = 0
        while not self._stopped.wait(self._interval_s):
            if not self._responded.is_set():
                missed += 1
                if missed == CHECKS:
                    self._report()
                continue
            if missed >= CHECKS:
                _log.info("event loop runs again", extra={"kv": {"blocked_s": round(missed * self._interval_s, 1)}})
            missed = 0
            self._responded.clear()
            try:
                self._loop.call_soon_threadsafe(self._responded.set)
            except RuntimeError:  # the loop is closed
                return

    def _report(self) -> None:
        # Without source lines, which may be on the stalled disk.
        innermost = sys._current_frames()[self._thread_id]  # noqa: SLF001  # a documented function
        stack = list(traceback.walk_stack(innermost))[:FRAMES]
        fields = {
            "blocked_s": round(CHECKS * self._interval_s, 1),
            "kernel": self._kernel_function(),
            "stack": [f"{Path(frame.f_code.co_filename).name}:{line} {frame.f_code.co_name}" for frame, line in stack],
        }
        _log.error("event loop blocked, possibly by a stalled disk: nothing is served", extra={"kv": fields})

    def _kernel_function(self) -> str:
        """The function in which the loop's thread sleeps. Empty if it is running, or if the kernel does not tell."""
        try:
            name = self._wait_channel.read_text()
        except OSError:
            return ""
        return "" if name == "0" else name
