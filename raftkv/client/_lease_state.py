"""The local state of a lease that this process holds.

Only the process that was granted a lease renews it. Forked children read its expiry time from shared memory, so they
learn of renewals and of a loss without any I/O, and see the lease expire if the parent dies.
"""

from __future__ import annotations

import mmap
import os
import sys
import threading
import time
from collections.abc import Callable
from typing import Final

from raftkv.client._registry import Registry

EXPIRED: Final = "the lease could not be renewed in time"
REVOKED: Final = "the lease expired or was revoked"
KEY_DELETED: Final = "its key was deleted, or its lease expired or was revoked"
CLOSED: Final = "the client was closed"
_ENDED_IN_PARENT: Final = "the parent process no longer holds it"

_CLOCK: Final[int] = time.CLOCK_MONOTONIC_RAW if sys.platform == "darwin" else time.CLOCK_BOOTTIME
"""On macOS that is mach_continuous_time, which counts sleep. Linux's clock of the same name does not."""


def now() -> float:
    """Keeps running while the machine is suspended, as the server's clock does. Python's monotonic clock stops."""
    return time.clock_gettime(_CLOCK)


class LeaseState:
    def __init__(self, lease_id: int, ttl: int, requested_at: float) -> None:
        self.id: Final = lease_id
        self.ttl: Final = ttl
        self.has_ended = False
        """The lease is no longer renewed."""
        self.is_released = False
        """Its holder has revoked it, or has tried to."""
        self.on_end: Final[list[Callable[[], object]]] = []
        self._process: Final = os.getpid()
        self._expiry = memoryview(bytearray(8)).cast("d")
        self._expiry[0] = requested_at + ttl
        self._why_lost = ""
        self._own_deletes = 0
        """Requests of this client in flight that may delete the key of the lock or the candidate."""
        self._is_key_gone = False
        _states.add(self)

    @property
    def is_inherited(self) -> bool:
        return self._process != os.getpid()

    @property
    def expires_at(self) -> float:
        """A conservative time, because it is measured from before the request was sent."""
        return self._expiry[0]

    @property
    def why_lost(self) -> str:
        """Empty while the lease is held, and after it was released in time. A lost lease stays lost."""
        with _lock:
            if not self._why_lost and not self.has_ended and now() >= self.expires_at:
                self._why_lost = _ENDED_IN_PARENT if self.is_inherited else EXPIRED
            return self._why_lost

    @property
    def is_overdue(self) -> bool:
        """Whether it was lost because it could not be renewed in time."""
        return self.why_lost == EXPIRED

    def extend(self, expires_at: float) -> None:
        with _lock:
            if not self.has_ended and not self.why_lost:
                self._expiry[0] = expires_at

    def end(self, why_lost: str = "") -> None:
        """Stop the renewals. Without a reason, the holder is releasing the lease."""
        with _lock:
            if self.has_ended or self.is_inherited:
                return
            if why_lost == KEY_DELETED and self._own_deletes:  # the watch may be faster than the response
                self._is_key_gone = True
                return
            self._why_lost = self.why_lost or why_lost
            self.has_ended = True
            self._expiry[0] = 0.0
        for notify in self.on_end:
            notify()

    def begin_own_delete(self) -> None:
        with _lock:
            self._own_deletes += 1

    def end_own_delete(self, *, has_deleted: bool) -> None:
        with _lock:
            self._own_deletes -= 1
        if has_deleted or self._is_key_gone:
            self.end("" if has_deleted else KEY_DELETED)


_states: Final[Registry[LeaseState]] = Registry()
_lock = threading.RLock()
"""Never held while waiting. Reentrant, because a signal handler may ask whether a lease is lost."""


def _share() -> None:
    """Move the expiry times to shared memory. A program that never forks needs none."""
    with _lock:
        private = [each for each in _states if not each.has_ended and isinstance(each._expiry.obj, bytearray)]
        if private:
            shared = memoryview(mmap.mmap(-1, 8 * len(private))).cast("d")
            for index, state in enumerate(private):
                shared[index] = state.expires_at
                state._expiry = shared[index : index + 1]


def _reset_lock() -> None:
    global _lock
    _lock = threading.RLock()


os.register_at_fork(before=_share, after_in_child=_reset_lock)
