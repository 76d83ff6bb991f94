"""The writer for one entry with very many changes. It does not keep them in memory.

Changes are consumed immediately: their bytes go to a callback, which hashes them, and their keys are summarised as a
few intervals. Watchers read the events from the store.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final, TypeAlias

from raftkv.state.mvcc.state import StoreState
from raftkv.state.mvcc.writer import Writer
from raftkv.storage.backend.handles import WriteTxn

MAX_SPANS: Final = 64

Span: TypeAlias = tuple[bytes, bytes]
"""The first and the last key of an interval."""


class LongWriter(Writer):
    """`events` stays empty. `spans`: intervals that contain all changed keys, and perhaps others."""

    __slots__ = ("_on_events", "spans")

    def __init__(
        self, state: StoreState, txn: WriteTxn, reserve: Callable[[int], None], on_events: Callable[[bytes], None]
    ) -> None:
        """`on_events` gets the bytes of all events in order, a few at a time."""
        super().__init__(state, txn, reserve)
        self._on_events = on_events
        self.spans: list[Span] = []

    def end(self) -> int:
        if self._sub:
            self._state.current_revision = self._main
        return self._state.current_revision

    def put(self, key: bytes, value: bytes, lease: int = 0) -> bytes | None:
        prev = super().put(key, value, lease)
        self._emit_changes()
        return prev

    def _delete_all(self, keys: Sequence[bytes]) -> list[bytes]:
        revisions = super()._delete_all(keys)
        self._emit_changes()
        return revisions

    def _emit_changes(self) -> None:
        """Pass on the buffered changes and drop them. Their keys are ascending."""
        changes = self._changes
        if changes:
            self._on_events(b"".join([change[1] for change in changes]))
            self._note(changes[0][0], changes[-1][0])
            changes.clear()

    def _note(self, first: bytes, last: bytes) -> None:
        spans = self.spans
        if spans and first >= spans[-1][0]:
            spans[-1] = (spans[-1][0], max(spans[-1][1], last))
        elif len(spans) < MAX_SPANS:
            spans.append((first, last))
        else:
            spans[:] = [(min(first, *(span[0] for span in spans)), max(last, *(span[1] for span in spans)))]

    def _prev_before(self, key: bytes) -> None:
        """Not needed, because the changes are not kept."""
