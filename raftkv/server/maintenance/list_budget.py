"""Limits how many bytes of large responses are in memory at a time (docs/reference/limits.md).

Each large response takes a share of the budget before it is read, and releases it when its last byte is handed to the
kernel or the client is gone. Its size is an estimate while it is read: the share grows with it and is corrected at the
end. Responses that do not fit wait in one queue of at most MAX_WAITING. The oldest share may always grow, so one
response can always be finished, whatever its size, and then the others: the limit is exceeded by one response at most.

This module only does the accounting: callers pass in sizes and the time.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from raftkv.server.errors import TooManyRequests

LARGE_BYTES: Final = 64 << 10
"""A response up to this size needs no share and never waits."""
MIN_TXN_BYTES: Final = 32 << 20
"""The responses of transactions and writes may have this size, however small or full the budget is."""
MAX_REPLY_BYTES: Final = 2**31 - 1
"""What a gRPC message can hold."""
MAX_WAITING: Final = 1000
"""Responses in the queue. More are rejected with TooManyRequests, which clients see as RESOURCE_EXHAUSTED."""
STALLED_S: Final = 10.0
MIN_PROGRESS_BYTES: Final = 640 << 10
"""A client that reads less than this in STALLED_S, while other responses are waiting, is disconnected."""
CHECK_INTERVAL_S: Final = 1.0
"""How often the progress of clients is checked."""


def _do_nothing() -> None: ...


class BudgetShare:
    """One response's share of the budget. Free it with `close`, or by releasing the size given to `start_sending`.
    Doing both is harmless."""

    __slots__ = ("_budget", "cut_off", "granted", "held_bytes", "mark_bytes", "marked_s", "on_granted", "wanted_bytes")

    def __init__(self, budget: ListBudget, size_bytes: int) -> None:
        self._budget = budget
        self.held_bytes = size_bytes
        """While it waits in the queue, the size that it requests."""
        self.granted = False
        self.wanted_bytes = 0
        """How much it waits to grow by."""
        self.on_granted: Callable[[], None] = _do_nothing
        """Called when the requested bytes are granted. This happens in the middle of sending another response, so it
        may only schedule work."""
        self.cut_off: Callable[[], None] | None = None
        """Disconnects the client. None while the response is still being built."""
        self.marked_s = float("-inf")
        """When the client last finished reading MIN_PROGRESS_BYTES; `mark_bytes` was held then."""
        self.mark_bytes = 0

    def grow_to(self, size_bytes: int) -> bool:
        """Hold at least this much while the response is being built. If it returns False, `on_granted` is called
        later."""
        assert self.granted, "a share in the queue cannot grow"
        assert self.held_bytes, "an empty share would not be found when bytes are released"
        return size_bytes <= self.held_bytes or self._budget.grow(self, size_bytes - self.held_bytes)

    def start_sending(self, size_bytes: int, cut_off: Callable[[], None]) -> None:
        """The response is complete and has this size. From now on the share only shrinks."""
        self._budget.settle(self, size_bytes)
        self.cut_off = cut_off
        self.on_granted = _do_nothing

    def release(self, size_bytes: int) -> None:
        """This much was handed to the kernel, or never will be. More than is held counts as all of it."""
        self._budget.release_bytes(self, size_bytes)

    def close(self) -> None:
        """The response is sent, or its client is gone."""
        self._budget.release_bytes(self, self.held_bytes)
        self.on_granted = _do_nothing  # do not keep its object in memory


class ListBudget:
    """`limit_bytes` 0: no limit; bytes in flight are only counted."""

    __slots__ = (
        "_checked_s",
        "_growing",
        "_shares",
        "_waiting",
        "aborted",
        "in_flight_bytes",
        "limit_bytes",
        "rejected",
    )

    def __init__(self, limit_bytes: int) -> None:
        self.limit_bytes = limit_bytes
        self.in_flight_bytes = 0
        self.rejected = 0
        """Responses that found the queue full."""
        self.aborted = 0
        """Responses that were aborted because their client did not read them."""
        self._shares: dict[BudgetShare, None] = {}
        """Granted shares that hold something, the oldest first. Bounded by the limit, and by open calls."""
        self._waiting: dict[BudgetShare, None] = {}
        """In arrival order. At most MAX_WAITING."""
        self._growing = 0
        """How many granted shares wait to grow."""
        self._checked_s = float("-inf")

    @property
    def waiting(self) -> int:
        """Responses that are waiting for budget, to start or to continue."""
        return len(self._waiting) + self._growing

    def max_txn_bytes(self, *, can_wait: bool) -> int:
        """The largest response of a transaction or write: half the budget, because assembling it takes a copy. A write
        cannot wait for the budget, so for it only the free part counts."""
        if not self.limit_bytes:
            return MAX_REPLY_BYTES
        free_bytes = self.limit_bytes - (0 if can_wait else self.in_flight_bytes)
        return min(max(free_bytes // 2, MIN_TXN_BYTES), MAX_REPLY_BYTES)

    def acquire(self, size_bytes: int) -> BudgetShare:
        """A share for a response that may become this large. Raises TooManyRequests.

        Unless it is `granted` immediately, its `on_granted` will be called.
        """
        share = BudgetShare(self, size_bytes)
        if not self.waiting and self._has_capacity(size_bytes):
            self._grant(share)
        elif len(self._waiting) < MAX_WAITING:
            self._waiting[share] = None
        else:
            self.rejected += 1
            raise TooManyRequests
        return share

    def count(self, size_bytes: int) -> BudgetShare:
        """A share for a response that is in memory already; it is granted immediately."""
        share = BudgetShare(self, size_bytes)
        self._grant(share)
        return share

    def on_tick(self, now_s: float) -> None:
        """Disconnect clients that make others wait. To be called about once a second, or more often."""
        if now_s - self._checked_s < CHECK_INTERVAL_S:
            return
        self._checked_s = now_s
        for share in list(self._shares):
            if share.cut_off is None:
                continue
            if share.mark_bytes - share.held_bytes >= MIN_PROGRESS_BYTES or share.marked_s < 0:
                share.marked_s, share.mark_bytes = now_s, share.held_bytes
            elif self.waiting and now_s - share.marked_s >= STALLED_S:
                self.aborted += 1
                share.cut_off()
                share.marked_s, share.mark_bytes = now_s, share.held_bytes

    # --- called by shares ---------------------------------------------------------------------------------------------

    def grow(self, share: BudgetShare, more_bytes: int) -> bool:
        if self._may_grow(share, more_bytes):
            self._hold(share, share.held_bytes + more_bytes)
            return True
        self._growing += not share.wanted_bytes
        share.wanted_bytes = more_bytes
        return False

    def settle(self, share: BudgetShare, size_bytes: int) -> None:
        less_bytes = share.held_bytes - size_bytes
        self._hold(share, size_bytes)
        if less_bytes > 0:
            self._admit()

    def release_bytes(self, share: BudgetShare, size_bytes: int) -> None:
        if not share.granted:
            self._waiting.pop(share, None)
            share.held_bytes = 0
        else:
            self._hold(share, max(share.held_bytes - size_bytes, 0))
            if share.wanted_bytes and not share.held_bytes:
                share.wanted_bytes = 0
                self._growing -= 1
        self._admit()

    # --- internals ----------------------------------------------------------------------------------------------------

    def _has_capacity(self, size_bytes: int) -> bool:
        return not self.limit_bytes or not self._shares or self.in_flight_bytes + size_bytes <= self.limit_bytes

    def _may_grow(self, share: BudgetShare, more_bytes: int) -> bool:
        return self._has_capacity(more_bytes) or next(iter(self._shares)) is share

    def _grant(self, share: BudgetShare) -> None:
        share.granted = True
        size_bytes, share.held_bytes = share.held_bytes, 0
        self._hold(share, size_bytes)

    def _hold(self, share: BudgetShare, size_bytes: int) -> None:
        if size_bytes and not share.held_bytes:
            self._shares[share] = None
        elif share.held_bytes and not size_bytes:
            del self._shares[share]
        self.in_flight_bytes += size_bytes - share.held_bytes
        share.held_bytes = size_bytes

    def _admit(self) -> None:
        """Grant whatever fits: first to responses in progress, oldest first, then to the queue."""
        if self._growing:
            for share in self._shares:
                if not share.wanted_bytes:
                    continue
                if not self._may_grow(share, share.wanted_bytes):
                    return
                self._hold(share, share.held_bytes + share.wanted_bytes)
                share.wanted_bytes = 0
                self._growing -= 1
                share.on_granted()
        while self._waiting:
            share = next(iter(self._waiting))
            if not self._has_capacity(share.held_bytes):
                return
            del self._waiting[share]
            self._grant(share)
            share.on_granted()
