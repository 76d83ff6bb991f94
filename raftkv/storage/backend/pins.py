"""Pinned snapshots: read transactions that outlive the next commit, for long reads and for sending snapshots.

A pin costs disk space, never correctness: LMDB does not reuse the pages that it can see.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from raftkv.storage.backend.errors import TooManyPinsError
from raftkv.storage.backend.handles import ReadTxn

MAX_PINS: Final = 1000
"""Maximum number of open pins, including those of snapshot readers. One more raises TooManyPinsError."""


class ReadPin:
    """One pinned snapshot. Close it soon, because LMDB reuses none of its pages until then."""

    __slots__ = ("_on_close", "blocks_swap", "is_closed", "txn")

    def __init__(self, txn: ReadTxn, on_close: Callable[[ReadPin], None], *, blocks_swap: bool) -> None:
        self.txn = txn
        self.blocks_swap = blocks_swap
        """Otherwise it is closed when the store is replaced. A SnapshotReader then continues on the old file, and a
        range starts again."""
        self.is_closed = False
        self._on_close = on_close

    def close(self) -> None:
        """Closes `txn` and its cursors. Idempotent."""
        self.is_closed = True
        self.txn.abort()
        self._on_close(self)


class Pins:
    """The open pins of a store."""

    __slots__ = ("_open", "limit")

    def __init__(self) -> None:
        self._open: set[ReadPin] = set()
        self.limit = MAX_PINS

    def __len__(self) -> int:
        return len(self._open)

    def check_space(self) -> None:
        """Raises TooManyPinsError at the limit."""
        if len(self._open) >= self.limit:
            raise TooManyPinsError(f"{self.limit} snapshots are already pinned")

    def add(self, txn: ReadTxn, *, blocks_swap: bool) -> ReadPin:
        pin = ReadPin(txn, self._open.discard, blocks_swap=blocks_swap)
        self._open.add(pin)
        return pin

    def clear(self) -> None:
        """Call before closing the environment, which aborts all their transactions."""
        self._open.clear()

    def close_for_swap(self) -> None:
        for pin in [pin for pin in self._open if not pin.blocks_swap]:
            pin.close()

    @property
    def blocking_count(self) -> int:
        """Pins for which the environment must stay open."""
        return sum(pin.blocks_swap for pin in self._open)
