"""raftkv that counts the function calls of each loop iteration: `counting_raftkv.py COUNTERS_FILE serve ...`.

The count also replaces the scheduler's clock, so the speed of the machine decides nothing. The file has two 64-bit
numbers: all calls so far, and the most in one iteration, which the test resets. A file `pages` next to it lists the
HTTP pages.
"""

import asyncio
import mmap
import sys
import time
from pathlib import Path

CALL_S = 0.25e-6
_MIN_CALLS = 500
"""Smaller iterations are added to the next one. Otherwise the counting itself would keep the loop busy."""

if __name__ == "__main__":
    with open(sys.argv[1], "r+b") as file:
        counters = memoryview(mmap.mmap(file.fileno(), 16)).cast("Q")
    calls = iteration_start = 0
    marker = None
    """The callback that ends the iteration."""
    has_scheduler_run = False

    def end_iteration() -> None:
        global iteration_start, marker, has_scheduler_run
        counters[0], counters[1] = calls, max(counters[1], calls - iteration_start)
        iteration_start = calls
        marker = None
        has_scheduler_run = False

    def note_scheduler_run() -> None:
        """The scheduler runs once per iteration. Its next run may be queued before the marker."""
        global has_scheduler_run
        if has_scheduler_run and marker is not None:
            marker.cancel()
            end_iteration()
        has_scheduler_run = True

    def count(frame, event: str, _argument: object) -> None:
        global calls, marker
        if event == "call" and frame.f_code is scheduler_run:
            note_scheduler_run()
        if event == "call" or event == "c_call":
            calls += 1
            if marker is None and calls - iteration_start > _MIN_CALLS and (loop := asyncio._get_running_loop()):
                marker = loop.call_later(0, end_iteration)

    time.perf_counter = lambda: calls * CALL_S  # before raftkv imports it
    from raftkv import daemon
    from raftkv.cli.main import run
    from raftkv.scheduler import Scheduler

    scheduler_run = Scheduler._on_iteration.__code__

    class ListedPages(daemon.Pages):
        def __init__(self, *arguments) -> None:
            super().__init__(*arguments)
            Path(sys.argv[1]).with_name("pages").write_text("\n".join(self._pages))

    daemon.Pages = ListedPages
    sys.setprofile(count)
    code = run(sys.argv[2:])
    sys.setprofile(None)
    raise SystemExit(code)
