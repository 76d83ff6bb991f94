"""Compaction: removes old revisions, in small steps that continue after a restart.

Reads of them are rejected as soon as it is scheduled. The steps then walk `events` from the old to the new compact
revision, so the cost depends on the writes since the last compaction, not on the size of the store. An event at
revision r supersedes the key's older revisions, which are removed from `history` and `events`. A tombstone below the
compact revision is removed too, also from `current` if it is the key's newest record. All events exactly at the
compact revision stay until the next compaction, for watchers that start there.

Invariant: every event before `_position` has been processed for the current compact revision. Processing an event twice
changes nothing, so after a crash the work continues from the last committed position. Reads that started before have
their own snapshot.
"""

from __future__ import annotations

from typing import Final

from raftkv.state.mvcc.codec import DELETE_TYPE, event_key
from raftkv.state.mvcc.records import LAST_SUB
from raftkv.state.mvcc.state import NEVER, StoreState
from raftkv.state.mvcc.userkeys import delete_record, get_record, key_work
from raftkv.storage.backend.handles import ReadTxn, WriteTxn
from raftkv.storage.backend.schema import (
    REVISION_BYTES,
    Meta,
    pack_revision,
    pack_u64,
    short_key,
    unpack_revision,
    unpack_u64,
)

EVENTS_PER_STEP: Final = 1000
"""Events per step, like etcd's --compaction-batch-limit."""
BYTES_PER_STEP: Final = 1 << 20
"""Bytes of events per step. The last one may exceed it."""
PAGES_PER_EVENT: Final = 3
"""Tables that one superseded revision is deleted from; each may copy a page."""


class Compaction:
    """The compaction of one store. If a new one is scheduled before the last is finished, they continue as one."""

    __slots__ = ("_position", "_state", "dropped_keys", "finished", "removed", "unhashed")

    def __init__(self, state: StoreState) -> None:
        self._state = state
        self.finished = NEVER
        """Everything superseded up to this revision is removed. Never above the compact revision."""
        self._position = pack_revision(0, 0)
        """Where the next step starts, a key of `events`."""
        self.removed = 0
        """Events removed since start, for metrics."""
        self.unhashed: tuple[int, int] | None = None
        """(compact revision before, compact revision) of the last compaction since the start, while its hash may still
        be computed: that must happen before the next `remove_batch`. None afterwards."""
        self.dropped_keys: dict[bytes, int] | None = None
        """If set, it collects the keys whose last record, a tombstone, was removed, each with that revision."""

    @property
    def pending(self) -> bool:
        return self.finished != self._state.compacted_revision

    def load(self, txn: ReadTxn) -> None:
        meta = self._state.tables.meta
        scheduled = meta.get(txn, Meta.COMPACT_SCHEDULED)
        finished = meta.get(txn, Meta.COMPACT_FINISHED)
        position = meta.get(txn, Meta.COMPACT_POSITION)
        self._state.compacted_revision = NEVER if scheduled is None else unpack_u64(scheduled)
        self.finished = NEVER if finished is None else unpack_u64(finished)
        self._position = pack_revision(*unpack_revision(position)) if position else pack_revision(0, 0)
        self.unhashed = None

    def follow(self, other: Compaction) -> None:
        """Adopts the progress of a Compaction of the same tables."""
        self.finished, self._position, self.unhashed = other.finished, other._position, other.unhashed

    def schedule(self, txn: WriteTxn, revision: int) -> None:
        """Sets the compact revision. The caller has checked that it is valid."""
        state = self._state
        # Go back to the events exactly at the old compact revision, which had to stay until now.
        self._move(txn, min(self._position, pack_revision(max(state.compacted_revision, 0), 0)))
        state.tables.meta.put(txn, Meta.COMPACT_SCHEDULED, pack_u64(revision))
        self.unhashed = (state.compacted_revision, revision)
        state.compacted_revision = revision

    def remove_batch(self, txn: WriteTxn, max_events: int = EVENTS_PER_STEP) -> None:
        """Processes the next events in the open write transaction. Call it while `pending`.

        No Writer may be open in `txn`.
        """
        if not self.pending:
            return
        state = self._state
        tables, compacted = state.tables, state.compacted_revision
        end = pack_revision(compacted, LAST_SUB)
        tombstones_below = pack_revision(compacted, 0)
        bytes_left = BYTES_PER_STEP
        done = True
        superseding: list[tuple[bytes, bytes, bool]] = []
        for revision, event in tables.events.items(txn, self._position):
            if revision > end:
                break
            if max_events <= 0 or bytes_left <= 0:
                done = False
                self._move(txn, revision)
                break
            key = event_key(event)
            max_events -= key_work(key)
            bytes_left -= len(event)
            superseding.append((revision, key, event[0] == DELETE_TYPE and revision < tombstones_below))
        for revision, key, drop in superseding:
            self._supersede(txn, revision, key, drop=drop)
        if done:
            self._move(txn, end)
            tables.meta.put(txn, Meta.COMPACT_FINISHED, pack_u64(compacted))
            self.finished = compacted
        state.blocks.flush(txn)

    def _move(self, txn: WriteTxn, position: bytes) -> None:
        self._position = position
        self._state.tables.meta.put(txn, Meta.COMPACT_POSITION, position)

    def _supersede(self, txn: WriteTxn, revision: bytes, key: bytes, *, drop: bool) -> None:
        """Removes the compacted revisions of `key` before `revision`. `drop`: that one too, which is a tombstone."""
        tables = self._state.tables
        # One transaction can change a key twice.
        short, kept = short_key(key), min(revision, pack_revision(self._state.compacted_revision, 0))
        # A short loop: the key's event before this one has already removed all but one of them.
        while (oldest := tables.history.get(txn, short)) is not None and oldest < kept:
            tables.events.delete(txn, oldest)
            if not tables.history.delete(txn, short, oldest):
                raise tables.history.corrupt(f"revision {oldest.hex()} is out of order")
            self.removed += 1
        if not drop:
            return
        record = get_record(txn, tables, key)
        if record is not None and record[:REVISION_BYTES] == revision:
            delete_record(txn, tables, key)
            self._state.blocks.add(key, 0, -1)
            if self.dropped_keys is not None:
                self.dropped_keys[key] = unpack_revision(revision)[0]
        else:
            tables.history.delete(txn, short, revision)
        tables.events.delete(txn, revision)
        self.removed += 1
