"""The writer for one entry with very many changes. It does not keep them in memory.

Changes are consumed immediately: their bytes are added to a checksum, and their keys are summarised as a few intervals.
Watchers read the events from the store.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Final, TypeAlias

from raftkv.state.mvcc.state import StoreState
from raftkv.state.mvcc.writer import Writer
from raftkv.storage.backend.checksums import crc
from raftkv.storage.backend.handles import WriteTxn
from raftkv.storage.backend.table import Record

MAX_SPANS: Final = 64

Span: TypeAlias = tuple[bytes, bytes]
"""The first and the last key of an interval."""


class LongWriter(Writer):
    """`events` stays empty. `spans`: intervals that contain all changed keys, and perhaps others."""

    __slots__ = ("events_crc", "spans")

    def __init__(self, state: StoreState, txn: WriteTxn, reserve: Callable[[int], None], events_crc: int) -> None:
        super().__init__(state, txn, reserve)
        self.events_crc = events_crc
        """The CRC-32C of all events of the entry so far, as `apply.state_hash.sum_of` computes it."""
        self.spans: list[Span] = []

    def end(self) -> int:
        if self._sub:
            self._state.current_revision = self._main
        return self._state.current_revision

    def put(self, key: bytes, value: bytes, lease: int = 0) -> bytes | None:
        prev = super().put(key, value, lease)
        self._emit_changes()
        return prev

    def _delete_all(self, records: Iterator[Record], max_work: int | None = None) -> tuple[list[bytes], bytes | None]:
        result = super()._delete_all(records, max_work)
        self._emit_changes()
        return result

    def _emit_changes(self) -> None:
        """Consume the buffered changes. Their keys are ascending."""
        changes = self._changes
        if changes:
            self.events_crc = crc(self.events_crc, b"".join([change[1] for change in changes]))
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
