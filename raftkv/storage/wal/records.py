"""The format of the WAL: a segment consists of frames, and frames contain records.

Each `Wal.sync` writes one **frame**, which is valid or invalid as a whole. Integers are big endian:

    magic     4 bytes   b"rkvF"
    crc       u32       CRC-32C of everything from the next field to the end of the payload
    previous  u32       crc of the previous frame, also across segments, so that frames form a chain
    sequence  u32       low 32 bits of the segment's number
    offset    u32       offset of this frame in its segment
    synced    u32       the segment was on disk up to this offset when the frame was written
    length    u32       size of the payload
    kind      u8        HEADER, BATCH or SEAL, then 3 zero bytes
    payload   length bytes, then zeros up to the next multiple of 8

The CRC starts from `salt = secret ^ sequence`. The secret is a random number chosen per WAL. A different seed always
gives a different CRC for the same bytes. So old frames in a recycled file never validate: this is certain, not just
likely. The secret also prevents clients from sending values that look like frames. The HEADER frame contains the
secret, so its own CRC starts from 0; it is rewritten before a file gets its segment name.

A segment starts with a HEADER, whose payload is a `SegmentHeader`. The payload of a BATCH is one or more **units**, one
for each call of `stage`. A unit is one or more **records**:

    ENTRIES     u8 1, then entries as `raftkv.raft.codec` encodes them
    HARD_STATE  u8 2, then a hard state as `raftkv.raft.codec` encodes it
    SNAPSHOT    u8 3, u64 index, u64 term: the WAL restarts after this position

A SEAL has no payload. It is written by a clean close, and its `synced` field shows that everything before it is on
disk.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from enum import IntEnum
from typing import Final, NamedTuple

import google_crc32c

from raftkv.raft.codec import records as wire
from raftkv.raft.types import Entry, HardState

MAGIC: Final = b"rkvF"
FORMAT_VERSION: Final = 1

FRAME_HEADER: Final = struct.Struct(">4sIIIIIIB3x")
_CRC_COVERED_FROM: Final = 8
"""The crc does not cover the magic and itself."""

ALIGNMENT: Final = 8
TERMINATOR: Final = bytes(FRAME_HEADER.size)
"""Written after each frame. In a recycled file, it separates the WAL from old data."""

MAX_PAYLOAD_BYTES: Final = 1 << 30
MAX_SEGMENT_BYTES: Final = 2 << 30
"""Offsets are u32. Segments are much smaller; the limit prevents a corrupt length from exhausting memory."""


class Kind(IntEnum):
    HEADER = 1
    BATCH = 2
    SEAL = 3


_KINDS: Final = frozenset(int(kind) for kind in Kind)


class Frame(NamedTuple):
    """A frame with a valid checksum. The reader must still check that it continues the chain."""

    kind: int
    crc: int
    previous: int
    offset: int
    synced: int
    payload: bytes
    end: int
    """Offset of the next frame."""


@dataclass(frozen=True, slots=True)
class LogPosition:
    """The index and term of an entry."""

    index: int
    term: int


ORIGIN: Final = LogPosition(0, 0)
"""The position before the first entry of a cluster."""


class SegmentHeader(NamedTuple):
    """Everything that a reader needs if all earlier segments have been removed.

    `last_term` is the term of the entry before `first_index`.
    """

    sequence: int
    first_index: int
    last_term: int
    size_bytes: int
    secret: int
    hard_state: HardState
    metadata: bytes


class MalformedRecord(Exception):
    """A frame has a valid checksum, but contents that this version never writes."""


class UnknownFormat(MalformedRecord):
    """A newer version may have written the frame."""


def padding(length: int) -> int:
    return -length % ALIGNMENT


def frame_size(length: int) -> int:
    """Size on disk of a frame with this length of payload."""
    return FRAME_HEADER.size + length + padding(length)


def segment_salt(secret: int, sequence: int) -> int:
    return (secret ^ sequence) & 0xFFFF_FFFF


def encode_frame(
    kind: int, previous: int, sequence: int, offset: int, synced: int, payload: bytes, salt: int
) -> tuple[list[bytes], int]:
    """Returns the parts to write, including the TERMINATOR, and the frame's crc."""
    unsummed = FRAME_HEADER.pack(MAGIC, 0, previous, sequence & 0xFFFF_FFFF, offset, synced, len(payload), kind)
    crc: int = google_crc32c.extend(google_crc32c.extend(salt, unsummed[_CRC_COVERED_FROM:]), payload)
    header = b"".join((MAGIC, crc.to_bytes(4, "big"), unsummed[_CRC_COVERED_FROM:]))
    return [header, payload, bytes(padding(len(payload))) + TERMINATOR], crc


def decode_frame(data: bytes, offset: int, sequence: int, salt: int) -> Frame | None:
    """The frame at `offset`, or None if it is not valid. data: the bytes of the whole segment."""
    if offset + FRAME_HEADER.size > len(data):
        return None
    magic, crc, previous, seen_sequence, seen_offset, synced, length, kind = FRAME_HEADER.unpack_from(data, offset)
    if magic != MAGIC or seen_offset != offset or seen_sequence != sequence & 0xFFFF_FFFF:
        return None
    stop = offset + FRAME_HEADER.size + length
    end = stop + padding(length)
    if kind not in _KINDS or length > MAX_PAYLOAD_BYTES or end > len(data) or any(data[stop:end]):
        return None
    if google_crc32c.extend(salt, data[offset + _CRC_COVERED_FROM : stop]) != crc:
        return None
    return Frame(kind, crc, previous, offset, synced, data[offset + FRAME_HEADER.size : stop], end)


def find_frames(data: bytes, start: int, sequence: int, salt: int) -> Iterator[Frame]:
    """All valid frames from `start` on, whatever is between them."""
    at = data.find(MAGIC, start)
    while at >= 0:
        frame = decode_frame(data, at, sequence, salt) if at % ALIGNMENT == 0 else None
        if frame is not None:
            yield frame
        at = data.find(MAGIC, at + 4 if frame is None else frame.end)


# -- the segment header --------------------------------------------------------------------------------------

_HEADER: Final = struct.Struct(">HQQQIIQQQ")
SEGMENT_HEADER_BYTES: Final = _HEADER.size
"""Without the metadata that follows."""


def encode_segment_header(header: SegmentHeader) -> bytes:
    state = header.hard_state
    return (
        _HEADER.pack(
            FORMAT_VERSION,
            header.sequence,
            header.first_index,
            header.last_term,
            header.size_bytes,
            header.secret,
            state.term,
            state.vote,
            state.commit,
        )
        + header.metadata
    )


def decode_segment_header(payload: bytes) -> SegmentHeader:
    """Raises MalformedRecord if the header is too short or has another format version."""
    if len(payload) < _HEADER.size:
        raise MalformedRecord("the segment header is too short")
    version, sequence, first_index, last_term, size_bytes, secret, *state = _HEADER.unpack_from(payload)
    if version != FORMAT_VERSION:
        raise UnknownFormat(f"the segment has format version {version}; this raftkv reads version {FORMAT_VERSION}")
    return SegmentHeader(
        sequence, first_index, last_term, size_bytes, secret, HardState(*state), payload[_HEADER.size :]
    )


# -- records -------------------------------------------------------------------------------------------------

_ENTRIES: Final = 1
_HARD_STATE: Final = 2
_SNAPSHOT: Final = 3

_SNAPSHOT_RECORD: Final = struct.Struct(">BQQ")
_ENTRIES_MARK: Final = bytes([_ENTRIES])
_HARD_STATE_MARK: Final = bytes([_HARD_STATE])
_HARD_STATE_BYTES: Final = len(wire.encode_hard_state(HardState()))


def encode_unit(hard_state: HardState | None, entries: Sequence[Entry], snapshot: LogPosition | None = None) -> bytes:
    """snapshot: the position after which the WAL restarts, if it does."""
    parts: list[bytes] = []
    if snapshot is not None:
        parts.append(_SNAPSHOT_RECORD.pack(_SNAPSHOT, snapshot.index, snapshot.term))
    if entries:
        parts.append(_ENTRIES_MARK)
        parts += wire.entries_parts(entries)
    if hard_state is not None:
        parts.append(_HARD_STATE_MARK)
        parts.append(wire.encode_hard_state(hard_state))
    return b"".join(parts)


Record = list[Entry] | HardState | LogPosition


def decode_records(payload: bytes) -> Iterator[Record]:
    """The records of a BATCH payload in order.

    Raises MalformedRecord for an unknown record, a wrong size, or a gap between entries.
    """
    at = 0
    while at < len(payload):
        decoder = _DECODERS.get(payload[at])
        if decoder is None:
            raise UnknownFormat(f"unknown record type {payload[at]}")
        try:
            record, at = decoder(payload, at + 1)
        except (struct.error, wire.WireError) as error:
            raise MalformedRecord(f"invalid record at byte {at} of the frame: {error}") from error
        yield record


def _decode_entries(payload: bytes, at: int) -> tuple[Record, int]:
    entries, end = wire.decode_entries_at(payload, at)
    if not entries:
        raise MalformedRecord("an entries record without entries")
    for index, entry in enumerate(entries, entries[0].index):
        if entry.index != index:
            raise MalformedRecord(f"entry {entry.index} in place of entry {index}")
    return entries, end


def _decode_hard_state(payload: bytes, at: int) -> tuple[Record, int]:
    end = at + _HARD_STATE_BYTES
    return wire.decode_hard_state(payload[at:end]), end


def _decode_snapshot(payload: bytes, at: int) -> tuple[Record, int]:
    _, index, term = _SNAPSHOT_RECORD.unpack_from(payload, at - 1)
    return LogPosition(index, term), at - 1 + _SNAPSHOT_RECORD.size


_DECODERS: Final[Mapping[int, Callable[[bytes, int], tuple[Record, int]]]] = {
    _ENTRIES: _decode_entries,
    _HARD_STATE: _decode_hard_state,
    _SNAPSHOT: _decode_snapshot,
}
