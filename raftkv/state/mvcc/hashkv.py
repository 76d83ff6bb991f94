"""HashKV: a hash of all revisions in the store, equal on all members and equal to etcd's.

It is a CRC-32 Castagnoli of "key" and then, in order, of the revision key and the serialized KeyValue of

- every revision above the compact revision, up to the hashed one, tombstones included;
- of older revisions, those that are still the state of their key at the hashed revision

This is the set that etcd's `Keep` function selects. So revisions that compaction has yet to remove do not count, and
the hash does not depend on its progress.

One special case: if no key exists at the hashed revision, etcd does not filter, and hashes everything up to the compact
revision that a finished compaction leaves, except tombstones exactly there. Both sums are computed, and the right one
is chosen at the end.
"""

from __future__ import annotations

from array import array
from collections.abc import Callable
from typing import Final, NamedTuple

import google_crc32c

from raftkv.state.mvcc.codec import DELETE_TYPE, event_key, key_only, key_value
from raftkv.state.mvcc.compression import decompress_event, split_event
from raftkv.state.mvcc.decompression import Decompression, join
from raftkv.state.mvcc.records import LAST_SUB, newer_than, older_revision
from raftkv.state.mvcc.state import StoreState
from raftkv.state.mvcc.userkeys import get_record, key_work
from raftkv.steps import Steps, StepTimer
from raftkv.storage.backend.handles import ReadTxn
from raftkv.storage.backend.schema import REVISION_BYTES, pack_revision

EVENTS_PER_STEP: Final = 500
"""Events per step: 2 to 4 ms."""
BYTES_PER_STEP: Final = 1 << 20
"""Bytes of events per step, before compression. The last one may exceed it."""

_BUCKET: Final = b"key"
"""etcd starts with the name of its bucket."""
_EMPTY_REGISTER: Final = 0xFFFF_FFFF
"""The CRC that stays the same when zeros are appended."""


class HashResult(NamedTuple):
    """The fields of HashKVResponse."""

    hash: int
    compact_revision: int
    """-1: never compacted."""
    hash_revision: int
    revision: int
    """The current revision when the hash started: header.revision."""


def etcd_revision(revision: bytes) -> bytes:
    """etcd's revision key without the tombstone mark: 8 bytes main, `_`, 8 bytes sub."""
    return revision[:8] + b"_\x00\x00\x00\x00" + revision[8:]


def hash_kv(state: StoreState, read: Callable[[], ReadTxn], revision: int, compacted: int) -> Steps[HashResult]:
    """`read` gives the transaction for each step. No compaction may remove anything from it meanwhile."""
    current = state.current_revision
    revision = revision or current
    sums = _Sums(state, revision, compacted)
    # For a negative revision etcd responds with the hash of no revisions.
    position = pack_revision(0, 0) if revision >= 0 else None
    while position is not None and (position := sums.add_from(read(), position)) is not None:
        yield
    return HashResult(sums.result(), compacted, revision, current)


class LoadedHash:
    """The hash of a history at its newest revision, computed while it is loaded. Valid only if a key exists then.

    Which compacted puts are superseded is known only at the end, and reading them again would make a restore a third
    longer. A CRC is linear, so the length and the CRC of each event are enough: 20 bytes of memory.
    """

    __slots__ = ("_compact_end", "_crcs", "_lengths", "_revisions", "_superseded")

    def __init__(self, compacted: int) -> None:
        self._compact_end = pack_revision(max(compacted, 0), LAST_SUB)
        self._revisions = bytearray()
        self._lengths = array("I")
        self._crcs = array("I")
        self._superseded: set[bytes] = set()

    def add_put(self, revision: bytes, serialized: bytes) -> None:
        self._add(revision, etcd_revision(revision) + serialized)

    def add_delete(self, revision: bytes, key: bytes) -> None:
        if revision > self._compact_end:
            self._add(revision, _hashed_tombstone(revision, key))

    def _add(self, revision: bytes, hashed: bytes) -> None:
        self._revisions.extend(revision)
        self._lengths.append(len(hashed))
        self._crcs.append(google_crc32c.extend(_EMPTY_REGISTER, hashed) ^ _EMPTY_REGISTER)

    def supersede(self, revision: bytes) -> None:
        """The key of this event has a newer one."""
        if revision <= self._compact_end:
            self._superseded.add(revision)

    def result(self) -> int:
        crc: int = google_crc32c.extend(0, _BUCKET)
        revisions, at = bytes(self._revisions), 0
        for length, own_crc in zip(self._lengths, self._crcs, strict=True):
            if revisions[at : at + REVISION_BYTES] not in self._superseded:
                crc = google_crc32c.extend(crc, bytes(length)) ^ own_crc
            at += REVISION_BYTES
        return crc


def _hashed_tombstone(revision: bytes, key: bytes) -> bytes:
    return etcd_revision(revision) + b"t" + key_only(key)


def _hashed(revision: bytes, event: bytes) -> bytes:
    """Returns the bytes that an event adds to the hash. A caller that passes only the head must add the tail."""
    if event[0] == DELETE_TYPE:
        return _hashed_tombstone(revision, event_key(event))
    return etcd_revision(revision) + key_value(event)


class _Sums:
    """The events of a step are decompressed while those of the next one are read."""

    __slots__ = (
        "_any_alive",
        "_bytes_left",
        "_compact",
        "_crc",
        "_crc_if_dead",
        "_events_left",
        "_revision",
        "_state",
        "_step",
    )

    def __init__(self, state: StoreState, revision: int, compacted: int) -> None:
        self._state = state
        self._revision = revision
        self._compact = compacted
        self._events_left = self._bytes_left = 0
        self._step = Decompression()
        """The events of the last step, which are not in `_crc` yet."""
        self._crc: int = google_crc32c.extend(0, _BUCKET)
        self._crc_if_dead: int = self._crc
        """The hash if no key exists at the hashed revision. Updated only until one is found."""
        self._any_alive = revision == state.current_revision and state.live_keys > 0

    def result(self) -> int:
        return self._crc_with(self._step) if self._any_alive else self._crc_if_dead

    def _crc_with(self, step: Decompression) -> int:
        return int(google_crc32c.extend(self._crc, join(step.finish())))

    def add_from(self, txn: ReadTxn, position: bytes) -> bytes | None:
        """Adds the events of one step. Returns where the next step starts, or None at the end."""
        previous, self._step = self._step, Decompression()
        resume = self._read(txn, position)
        self._step.start()
        self._crc = self._crc_with(previous)
        return resume

    def _read(self, txn: ReadTxn, position: bytes) -> bytes | None:
        end, compact_end = pack_revision(self._revision, LAST_SUB), pack_revision(max(self._compact, 0), LAST_SUB)
        self._events_left, self._bytes_left = EVENTS_PER_STEP, BYTES_PER_STEP
        timer = StepTimer()
        for revision, event in self._state.tables.events.items(txn, position):
            if revision > end:
                break
            if self._events_left <= 0 or self._bytes_left <= self._step.size_bytes:
                return revision
            self._events_left = 0 if timer.is_cold() else self._events_left - 1
            if revision > compact_end:
                self._add_readable(txn, revision, event)
            else:
                self._add_compacted(txn, revision, event)
        return None

    def _add(self, revision: bytes, event: bytes) -> None:
        head, frame, tail_bytes = split_event(event)
        self._step.add(_hashed(revision, head), frame, tail_bytes)

    def _add_if_dead(self, revision: bytes, event: bytes) -> bytes:
        """Adds an event to `_crc_if_dead`, and returns the bytes that it has added."""
        hashed = _hashed(revision, decompress_event(event))
        self._crc_if_dead = google_crc32c.extend(self._crc_if_dead, hashed)
        return hashed

    def _add_readable(self, txn: ReadTxn, revision: bytes, event: bytes) -> None:
        if self._any_alive:
            self._add(revision, event)
        else:
            self._step.add(self._add_if_dead(revision, event))
            if event[0] != DELETE_TYPE:
                self._any_alive = self._is_newest(txn, event_key(event), revision, self._revision)

    def _add_compacted(self, txn: ReadTxn, revision: bytes, event: bytes) -> None:
        """Adds an event at or below the compact revision, if it is a put that is not superseded."""
        key = None if event[0] == DELETE_TYPE else event_key(event)
        if key is not None and self._is_newest(txn, key, revision, self._revision):
            self._any_alive = True
            self._add(revision, event)
        elif key is not None and not self._any_alive and self._is_newest(txn, key, revision, self._compact):
            self._bytes_left -= len(self._add_if_dead(revision, event))
        else:
            self._bytes_left -= len(event)

    def _is_newest(self, txn: ReadTxn, key: bytes, revision: bytes, bound: int) -> bool:
        """Whether `revision` is the newest revision of `key` up to the main revision `bound`."""
        tables = self._state.tables
        self._events_left -= key_work(key) - 1
        record = get_record(txn, tables, key)
        if record is None:
            return False
        if record < newer_than(bound):
            return record[:REVISION_BYTES] == revision
        return older_revision(txn, tables, key, record, bound) == revision
