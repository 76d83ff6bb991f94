"""What one corrupt store lacks, and which records of other stores fill the gaps.

Keys need only the table `events`: the others are indexes of it. An event never changes, so any member's copy will do.
The indexes name the missing events, and the digest of `events` tells whether those are all. The small tables do change,
so a copy of one of their records counts only if it makes the table's digest match.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import deque
from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import TYPE_CHECKING, Final, NamedTuple

from raftkv.raft.codec.records import decode_conf_state
from raftkv.raft.types import ConfState
from raftkv.state.membership.members import Member
from raftkv.state.mvcc.codec import delete_event, encode_kv, event_key, key_of, live_change, stored_put_bytes
from raftkv.state.mvcc.compression import head
from raftkv.state.mvcc.records import is_live
from raftkv.storage.backend.checksums import NO_PREVIOUS, UNKNOWN_PREVIOUS, Mismatch
from raftkv.storage.backend.errors import SchemaError
from raftkv.storage.backend.integrity.remains import event_in, share_of
from raftkv.storage.backend.schema import (
    CURRENT_HEADER,
    NODE_ID_BYTES,
    REVISION_BYTES,
    Meta,
    pack_consistent_index,
    short_key,
    unpack_consistent_index,
    unpack_revision,
    unpack_u64,
)

if TYPE_CHECKING:
    from raftkv.storage.backend.integrity.remains import Remains

SMALL_TABLES: Final = ("meta", "leases", "auth_users", "auth_roles", "members", "members_removed", "alarms")
"""The tables that cannot be derived from `events`, except for `times`, which is history."""
LAST_EVENTS: Final = 64
_MASK: Final = (1 << 64) - 1


class Wanted(NamedTuple):
    revisions: list[bytes]
    tables: list[str]


class Copy(NamedTuple):
    """A verified record of another store."""

    table: str
    key: bytes
    value: bytes


def copies_of(store: Remains, wanted: Wanted) -> Iterator[Copy]:
    for table in filter(wanted.tables.__contains__, SMALL_TABLES):
        for record in store.records(table):
            yield Copy(table, *record)
    for record in store.find("events", wanted.revisions) if wanted.revisions else ():
        yield Copy("events", *record)


def data_ids_in(members: Iterable[bytes]) -> dict[int, int]:
    """Member id -> the id of its data directory, for those records of `members` that have one."""
    ids = {}
    for raw in members:
        with suppress(SchemaError):  # in a format without checksums
            if (member := Member.from_bytes(raw)).data_id:
                ids[member.id] = member.data_id
    return ids


class _Hole(NamedTuple):
    """A missing event."""

    key: bytes
    """Its user key, or the `short_key` of that."""
    superseded_at: int
    """0 if it is the key's newest event."""
    record: bytes = b""
    """In that case, the key's record in `current`."""


class _Revisions:
    """An ascending list of revisions in 12 bytes each: there may be many millions."""

    def __init__(self) -> None:
        self.packed = bytearray()

    def __len__(self) -> int:
        return len(self.packed) // REVISION_BYTES

    def __getitem__(self, at: int) -> bytes:
        return bytes(self.packed[at * REVISION_BYTES : (at + 1) * REVISION_BYTES])

    def __contains__(self, revision: bytes) -> bool:
        return self[bisect_left(self, revision, 0, len(self))] == revision


class Gaps:
    """Creating it reads the small tables; the first `wanted` or `fill` reads the whole store. Raises OSError."""

    def __init__(self, store: Remains) -> None:
        self.store: Final = store
        self.tables: Final = {name: dict(store.records(name)) for name in SMALL_TABLES}
        self._deficits = {name: store.deficit(name) for name in SMALL_TABLES}
        self._holes: dict[bytes, _Hole] | None = None
        self._filled: dict[bytes, bytes] = {}
        self._newest = 0
        self.lowest_index = 0
        """An entry that the store has applied, for when its position is unknown."""
        self.is_placed = False
        """For the same case: a replay has reached its revision, so `lowest_index` is as good as its position."""
        self._last_events: deque[tuple[bytes, bytes]] = deque(maxlen=LAST_EVENTS)
        self._are_all_named = True
        if store.position[0] and "meta" in self.incomplete_tables:
            self._complete("meta", [(Meta.CONSISTENT_INDEX, pack_consistent_index(*store.position))])
        for name in self.incomplete_tables:
            self._complete(name, store.earlier_records(name))

    # --- the small tables ---------------------------------------------------------------------------------------------

    @property
    def incomplete_tables(self) -> list[str]:
        return [name for name, deficit in self._deficits.items() if deficit != 0]

    @property
    def position(self) -> tuple[int, int] | None:
        """(index, term) of the last applied entry. None if that is unknown."""
        if self._deficits["meta"] != 0:  # its page may be that of another commit
            return self.store.position if self.store.position[0] else None
        raw = self.tables["meta"].get(Meta.CONSISTENT_INDEX)
        return None if raw is None else unpack_consistent_index(raw)

    @property
    def index(self) -> int | None:
        return None if self.position is None else self.position[0]

    @property
    def data_ids(self) -> dict[int, int]:
        return data_ids_in(self.tables["members"].values())

    @property
    def conf_state(self) -> ConfState:
        raw = self.tables["meta"].get(Meta.CONF_STATE)
        return ConfState() if raw is None else decode_conf_state(raw)

    def number(self, key: bytes) -> int:
        """A number in the table `meta`; 0 if there is none."""
        return unpack_u64(self.tables["meta"].get(key, bytes(8)))

    def complete_tables(self, copies: Iterable[Copy]) -> None:
        """`copies`: all from one store."""
        listed = list(copies)
        for name in self.incomplete_tables:
            self._complete(name, (each[1:] for each in listed if each.table == name))

    def _complete(self, name: str, copies: Iterable[tuple[bytes, bytes]]) -> None:
        """Tries each record that the table lacks by itself, and then all of them together."""
        table = self.tables[name]
        lacking = [each for each in copies if each[0] not in table]
        for records in [*({key: value} for key, value in lacking), dict(lacking)]:
            if records and sum(share_of(name, *each) for each in records.items()) == self._deficits[name]:
                table |= records
                self._deficits[name] = 0
                return

    # --- events -------------------------------------------------------------------------------------------------------

    def wanted(self) -> Wanted:
        return Wanted(sorted(self._missing()), self.incomplete_tables)

    def fill(self, copies: Iterable[Copy]) -> None:
        """`copies`: all from one store, which has the same history."""
        holes, listed = self._missing(), list(copies)
        for table, revision, event in listed:
            if table == "events" and revision in holes:
                key = event_key(event)
                if holes[revision].key in (key, short_key(key)):
                    del holes[revision]
                    self._filled[revision] = event
        self.complete_tables(listed)

    @property
    def revision(self) -> int:
        """The newest revision that anything in the store mentions."""
        self._missing()
        return max(self._newest, self.number(Meta.CURRENT_REVISION), self.number(Meta.COMPACT_SCHEDULED), 1)

    @property
    def last_events(self) -> dict[bytes, bytes]:
        """The newest intact events, as stored, by revision."""
        self._missing()
        return dict(self._last_events)

    @property
    def lost_before(self) -> int:
        """Reads of older revisions would need an event that is lost. 0 if there is none."""
        holes = self._missing().values()
        lost_before = max((each.superseded_at for each in holes), default=0) if self._are_all_named else self.revision
        return lost_before if lost_before > self.number(Meta.COMPACT_SCHEDULED) else 0

    @property
    def is_whole(self) -> bool:
        return self.knows_all_keys and not (self.lost_before or self.lost_values or self.incomplete_tables)

    @property
    def knows_all_keys(self) -> bool:
        """Whether the newest revision of every key is known, with or without its value."""
        self._missing()
        return self._are_all_named or self._is_current_whole

    @property
    def lost_values(self) -> dict[bytes, int]:
        """Key -> the revision of its value, for live keys. `events` has empty values in their place."""
        return {each.key: unpack_revision(at)[0] for at, each in self._missing().items() if each.record}

    def events(self) -> Iterator[tuple[bytes, bytes]]:
        """(revision, stored event), ascending."""
        added = dict(self._filled)
        for revision, hole in self._missing().items():
            if hole.record:
                mod, _, create, version, lease = CURRENT_HEADER.unpack_from(hole.record)
                added[revision] = encode_kv(hole.key, create, mod, version, b"", lease)
        newest = None
        if not self._are_all_named and self._is_current_whole:
            # A page with other content may have brought back the events of deleted keys.
            newest = {record[:REVISION_BYTES] for _, record in self.current()}
        unsent = sorted(added, reverse=True)
        for revision, event, _ in self.store.events():
            while unsent and unsent[-1] < revision:
                yield unsent[-1], added[unsent.pop()]
            if newest is None or revision in newest:
                yield revision, event
        yield from ((revision, added[revision]) for revision in reversed(unsent))

    def current(self) -> Iterator[tuple[bytes, bytes]]:
        """(user key, record) for the intact records of `current`, in key order. See state/mvcc/userkeys.py."""
        nodes: dict[bytes, list[tuple[bytes, bytes]]] = {}
        for entry, record in self.store.records("current_ext"):
            nodes.setdefault(entry[:NODE_ID_BYTES], []).append((entry[NODE_ID_BYTES:], record))
        for top in self.store.records("current"):
            unread = [top]
            while unread:
                key, record = unread.pop()
                if len(record) == NODE_ID_BYTES:
                    unread += [(key[:-1] + chunk, below) for chunk, below in reversed(nodes.pop(record, ()))]
                else:
                    yield key, record

    @property
    def _is_current_whole(self) -> bool:
        return self.store.deficit("current") == 0 == self.store.deficit("current_ext")

    def _missing(self) -> dict[bytes, _Hole]:
        if self._holes is None:
            self._holes = self._find_holes()
        return self._holes

    def _find_holes(self) -> dict[bytes, _Hole]:
        deficit, present, holes = self.store.deficit("events"), _Revisions(), {}
        compacted = self.number(Meta.COMPACT_SCHEDULED)
        for revision, event, previous in self.store.events():
            self._newest = unpack_revision(revision)[0]
            self._last_events.append((revision, event))
            if deficit == 0:
                continue
            present.packed += revision
            if self._newest > compacted and previous not in (NO_PREVIOUS, UNKNOWN_PREVIOUS) and previous not in present:
                # Compaction removes a tombstone although it is the previous event of the next one.
                is_removable = unpack_revision(previous)[0] < compacted and live_change(event)[1] == 1
                if not is_removable:
                    holes[previous] = _Hole(event_key(event), self._newest)
        if deficit == 0:
            return {}
        indexed = 0
        for key, record in self.current():
            revision = record[:REVISION_BYTES]
            indexed = max(indexed, unpack_revision(revision)[0])
            if revision not in present and (revision not in holes or self._is_current_whole):
                holes[revision] = _Hole(key, 0, record)
        if _share_of_events(holes) != deficit:
            with suppress(Mismatch):
                holes = self._holes_in_history(present, max(self._newest, indexed)) | holes
        self._are_all_named = _share_of_events(holes) == deficit
        # A misdirected write may have brought events of a later commit, which the WAL will write again.
        self._newest = indexed if self._is_current_whole else max(self._newest, indexed)
        for revision, hole in list(holes.items()):
            if hole.record and not is_live(hole.record):
                self._filled[revision] = delete_event(holes.pop(revision).key, unpack_revision(revision)[0])
        self._fill_from_large_values(holes)
        return holes

    def _fill_from_large_values(self, holes: dict[bytes, _Hole]) -> None:
        """A large event is not in its leaf, so it is still intact when that is lost."""
        by_key: dict[bytes, list[bytes]] = {}
        for revision, hole in holes.items():
            by_key.setdefault(hole.key, []).append(revision)
        for value in self.store.large_values() if holes else ():
            with suppress(SchemaError):
                key = key_of(head(value))
                revisions = [each for name in {key, short_key(key)} for each in by_key.get(name, ())]
                size_bytes = stored_put_bytes(value) if revisions else 0
                for revision in revisions:
                    if revision in holes and (event := event_in(value, size_bytes, revision)) is not None:
                        self._filled[revision] = event
                        del holes[revision]

    def _holes_in_history(self, present: _Revisions, last_revision: int) -> dict[bytes, _Hole]:
        """Imported events do not name their predecessors, and a missing event cannot. Raises Mismatch."""
        holes: dict[bytes, _Hole] = {}
        last = (b"", b"")
        for key, revision in self.store.history():
            if last[0] == key and last[1] in holes:
                holes[last[1]] = _Hole(key, unpack_revision(revision)[0])
            if revision not in present:
                newest = dict(self.store.find("current", [key])).get(key)
                holes[revision] = _Hole(key, last_revision if newest is None else CURRENT_HEADER.unpack_from(newest)[0])
            last = (key, revision)
        return holes


def _share_of_events(revisions: Iterable[bytes]) -> int:
    return sum(share_of("events", each) for each in revisions) & _MASK
