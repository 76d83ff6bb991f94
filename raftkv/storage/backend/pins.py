"""Pinned snapshots: read transactions that outlive the next commit, for reads in slices and for copies.

A pin costs disk space, never correctness: LMDB does not reuse the pages that it can see.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from raftkv.storage.backend.errors import TooManyPinsError
from raftkv.storage.backend.handles import ReadTxn

MAX_PINS: Final = 1000
"""Most pins at a time, those of hot copies included. One more raises TooManyPinsError."""


class ReadPin:
    """One pinned snapshot. Close it soon, because LMDB reuses none of its pages until then."""

    __slots__ = ("_on_close", "streaming", "txn")

    def __init__(self, txn: ReadTxn, on_close: Callable[[ReadPin], None], *, streaming: bool) -> None:
        self.txn = txn
        self.streaming = streaming
        """Whether it belongs to a hot copy. That reads the file itself, so once the writer is gone it needs no pin."""
        self._on_close = on_close

    def close(self) -> None:
        """Ends `txn`, and with it its cursors. Idempotent."""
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

    def add(self, txn: ReadTxn, *, streaming: bool) -> ReadPin:
        pin = ReadPin(txn, self._open.discard, streaming=streaming)
        self._open.add(pin)
        return pin

    def clear(self) -> None:
        """Before the environment is closed, which ends all their transactions."""
        self._open.clear()

    def close_streaming(self) -> None:
        """Ends the pins of hot copies. The copies go on reading."""
        for pin in [pin for pin in self._open if pin.streaming]:
            pin.close()

    @property
    def blocking_count(self) -> int:
        """Pins that read through the environment, so it cannot be closed yet."""
        return sum(not pin.streaming for pin in self._open)
