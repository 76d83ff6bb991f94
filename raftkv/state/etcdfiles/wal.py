"""Reads etcd's WAL: which entries it has, and which of them are known to be committed.

The WAL is a sequence of files, `SEQUENCE-INDEX.wal`, both numbers in hexadecimal; INDEX is that of the first entry. A
file is filled with zeros before it is used. It has records, each preceded by its length:

    length    u64, little endian: the size of the record in the lower 56 bits, in the highest byte 0x80 + padding
    record    a protobuf `Record`, then up to 7 zero bytes

The checksum in a record covers the data of all records before it, too. Each file starts with the checksum so far.

The last record may be incomplete: it was being written when etcd stopped, and was never acknowledged. Everything else
that is corrupt is rejected, as etcd does.
"""

from __future__ import annotations

import os
from collections.abc import Iterator, Sequence
from enum import IntEnum
from itertools import groupby, pairwise
from operator import itemgetter
from pathlib import Path
from struct import Struct
from typing import TYPE_CHECKING, Final, NamedTuple

import google_crc32c
from google.protobuf.message import DecodeError

from raftkv.pb.etcdfiles_pb2 import ConfState, Entry, HardState, Metadata, Record, SnapshotMark
from raftkv.state.etcdfiles.recognition import LOG_FILE
from raftkv.storage.backend.errors import CorruptionError

if TYPE_CHECKING:
    from collections.abc import Callable

USE_SNAPSHOT: Final = (
    "take a snapshot from a running member instead, or restore its member/snap/db alone with --skip-hash-check, "
    "which loses the newest writes"
)

_LENGTH: Final = Struct("<Q")
_SECTOR_BYTES: Final = 512


class _Type(IntEnum):
    """The type of a record."""

    METADATA = 1
    ENTRY = 2
    STATE = 3
    CRC = 4
    SNAPSHOT = 5


class _Segment(NamedTuple):
    path: Path
    sequence: int
    first_index: int


class EtcdLog:
    """The WAL of a stopped member, from a little before a given entry to its end.

    Knows where each entry is, and reads it again on demand: the WAL may be larger than memory.
    """

    __slots__ = ("_marks", "_places", "_segments", "cluster_id", "commit", "directory", "first", "member_id")

    def __init__(self, directory: Path, index: int) -> None:
        """Reads everything from the file with this entry on. Raises CorruptionError, OSError."""
        self._segments = _segments_from(directory, index)
        self.directory = directory
        self.member_id = 0
        self.cluster_id = 0
        self.commit = 0
        """The last entry that this member knew to be committed. There may be more."""
        self._marks: list[SnapshotMark] = []
        self.first = 1
        self._places: list[tuple[int, int]] = []
        """(number of the segment, offset) of each entry from `first` on."""
        self._read()
        if self.snapshot > self.last:  # it came from another member, and the entries up to it never will
            self.first = self.snapshot + 1
            self._places.clear()

    @property
    def snapshot(self) -> int:
        """The last entry of the newest snapshot; 0: none. One that is not committed was being received when etcd
        stopped, and does not count."""
        return max((mark.index for mark in self._marks if mark.index <= self.commit), default=0)

    @property
    def configuration(self) -> tuple[int, ConfState] | None:
        """An entry, and Raft's configuration as of it. Later membership changes must be applied to it. None: the files
        that were read do not record it."""
        for mark in reversed(self._marks):
            if self.first <= mark.index + 1 <= self.commit + 1 and mark.conf_state.voters:
                return mark.index, mark.conf_state
        return (0, ConfState()) if self.first == 1 else None

    @property
    def last(self) -> int:
        """The last entry; `first` - 1 if there is none."""
        return self.first + len(self._places) - 1

    def entries(self, first: int, last: int) -> Iterator[Entry]:
        """The entries with these indexes, which the WAL must have."""
        places = self._places[first - self.first : last + 1 - self.first]
        for number, offsets in groupby(places, key=itemgetter(0)):
            with self._segments[number].path.open("rb") as file:
                for _, offset in offsets:
                    file.seek(offset)
                    (length,) = _LENGTH.unpack(file.read(_LENGTH.size))
                    yield Entry.FromString(Record.FromString(file.read(_record_bytes(length)[0])).data)

    def _read(self) -> None:
        handlers: dict[int, Callable[[bytes], None]] = {
            _Type.METADATA: self._on_metadata,
            _Type.STATE: self._on_state,
            _Type.SNAPSHOT: self._on_snapshot,
        }
        crc = 0
        for number, segment in enumerate(self._segments):
            reader = _SegmentReader(segment.path, crc, is_last=number + 1 == len(self._segments))
            for offset, record in reader.records():
                try:
                    if record.type == _Type.ENTRY:
                        self._on_entry(Entry.FromString(record.data), (number, offset))
                    else:
                        handlers[record.type](record.data)
                except (DecodeError, KeyError):
                    found = f"the record at offset {offset:,} has the type {record.type} and cannot be read"
                    raise CorruptionError(segment.path, found, USE_SNAPSHOT) from None
            crc = reader.crc

    def _on_metadata(self, data: bytes) -> None:
        metadata = Metadata.FromString(data)
        self.member_id, self.cluster_id = metadata.node_id, metadata.cluster_id

    def _on_state(self, data: bytes) -> None:
        self.commit = HardState.FromString(data).commit

    def _on_snapshot(self, data: bytes) -> None:
        self._marks.append(SnapshotMark.FromString(data))

    def _on_entry(self, entry: Entry, place: tuple[int, int]) -> None:
        """A later entry with the same index replaces the earlier one and all after it: those were not committed."""
        if self.first <= entry.index <= self.last + 1:
            del self._places[entry.index - self.first :]
        else:
            self.first = entry.index  # older files were not read, or a snapshot has the entries before
            self._places.clear()
        self._places.append(place)


def _segments_from(directory: Path, index: int) -> Sequence[_Segment]:
    """The file with this entry, and all that follow it. etcd deletes old ones."""
    names = sorted(filter(LOG_FILE.fullmatch, os.listdir(directory)))
    segments = []
    for name in names:
        sequence, first_index = (int(part, 16) for part in name.removesuffix(".wal").split("-"))
        segments.append(_Segment(directory / name, sequence, first_index))
    begin = max((at for at, each in enumerate(segments) if each.first_index <= index), default=0)
    chosen = segments[begin:]
    for before, after in pairwise(chosen):
        if after.sequence != before.sequence + 1:
            raise CorruptionError(after.path, "the previous WAL segment is missing", USE_SNAPSHOT)
    return chosen


class _SegmentReader:
    """The records of one file."""

    def __init__(self, path: Path, crc: int, *, is_last: bool) -> None:
        self._path = path
        self._is_last = is_last
        self.crc = crc
        """The checksum so far; 0: this is the first file that is read."""

    def records(self) -> Iterator[tuple[int, Record]]:
        """(offset, record), except for records that have only a checksum. Raises CorruptionError."""
        with self._path.open("rb") as file:
            size = os.fstat(file.fileno()).st_size
            offset = 0
            while len(head := file.read(_LENGTH.size)) == _LENGTH.size:
                (length,) = _LENGTH.unpack(head)
                if not length:
                    return
                record_bytes, padding = _record_bytes(length)
                end = offset + _LENGTH.size + record_bytes + padding
                if end > size:
                    self._require_torn_tail(offset, "it extends past the end of the file")
                    return
                raw = file.read(record_bytes + padding)
                record = self._decoded(raw, record_bytes)
                if record is None:
                    self._require_torn_tail(offset, "its checksum is wrong", raw)
                    return
                if record.type != _Type.CRC:
                    yield offset, record
                offset = end
            if head:
                self._require_torn_tail(offset, "the file ends inside its length field")

    def _decoded(self, raw: bytes, record_bytes: int) -> Record | None:
        """None if it is corrupt."""
        try:
            record = Record.FromString(raw[:record_bytes])
        except DecodeError:
            return None
        if record.type == _Type.CRC:
            if self.crc and record.crc != self.crc:
                return None
            self.crc = record.crc
            return record
        crc = int(google_crc32c.extend(self.crc, record.data))
        if crc != record.crc:
            return None
        self.crc = crc
        return record

    def _require_torn_tail(self, offset: int, found: str, raw: bytes | None = None) -> None:
        """Returns if the record can be one that was being written when etcd stopped. Raises CorruptionError otherwise.

        `raw`: its bytes, if all are there. A whole sector of it must then still be zeros.
        """
        if self._is_last and (raw is None or _has_empty_sector(offset + _LENGTH.size, raw)):
            return
        raise CorruptionError(self._path, f"the record at offset {offset:,} is corrupt: {found}", USE_SNAPSHOT)


def _record_bytes(length: int) -> tuple[int, int]:
    """(size of the record, size of its padding)."""
    return length & (1 << 56) - 1, length >> 56 & 7 if length >> 63 else 0


def _has_empty_sector(offset: int, raw: bytes) -> bool:
    at = 0
    while at < len(raw):
        end = at + _SECTOR_BYTES - (offset + at) % _SECTOR_BYTES
        if not any(raw[at:end]):
            return True
        at = end
    return False
