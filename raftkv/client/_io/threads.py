"""Threading primitives that tolerate signal handlers, gevent and forks."""

from __future__ import annotations

import os
import threading
from collections.abc import Callable
from typing import Final


class Wakeup:
    """Wakes one waiting thread, or else the next one that waits.

    It is a bare lock: unlike threading.Event, that is safe to use in a signal handler and to interrupt."""

    def __init__(self) -> None:
        self._lock: Final = threading.Lock()
        self._lock.acquire()

    def set(self) -> None:
        try:
            self._lock.release()
        except RuntimeError:
            pass  # already set

    def wait(self, timeout_s: float | None) -> None:
        self._lock.acquire(True, -1 if timeout_s is None else min(max(timeout_s, 0.0), threading.TIMEOUT_MAX))


def daemon(work: Callable[[], None], name: str) -> threading.Thread:
    """A thread that is not started yet."""
    process = os.getpid()

    def run() -> None:
        work()
        if os.getpid() != process:
            # Only a greenlet gets here. `threading` forgot it at the fork, and would raise KeyError if it ended.
            Wakeup().wait(None)

    return threading.Thread(target=run, name=name, daemon=True)
