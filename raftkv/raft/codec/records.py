"""Encodes entries, hard state, configuration and snapshot. All integers are big endian.

    hard state   version u8 | term u64 | vote u64 | commit u64
    entries      version u8 | count u32 | count x entry
      entry      term u64 | index u64 | type u8 | length u32 | data
    conf state   version u8 | reserved u8 = 0 | 2 x count u16 | reserved u32 = 0 | the ids, u64 each: voters, learners
    snapshot     version u8 | index u64 | term u64 | conf length u32 | conf state | data: the rest

Each value has its own version number, because each may be read alone, years later, from a log. A configuration change
is the data of an entry, and `raftkv.raft.confchange` encodes it.

Functions that encode entries return a list of parts, so that the data is not copied before `writev` or `join`.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from itertools import pairwise
from typing import Final

from raftkv.raft.types import ENTRY_HEADER_SIZE_BYTES, ConfState, Entry, EntryType, HardState, Snapshot

FORMAT_VERSION: Final = 1
MAX_ENTRY_SIZE_BYTES: Final = 1 << 30
"""Larger than any batch of requests. A greater length means corrupt data."""

_HARD_STATE: Final = struct.Struct(">BQQQ")
_ENTRIES: Final = struct.Struct(">BI")
_ENTRY: Final = struct.Struct(">QQBI")
_CONF: Final = struct.Struct(">BBHHI")
_SNAPSHOT: Final = struct.Struct(">BQQI")
_TYPES: Final = {int(kind): kind for kind in EntryType}

assert _ENTRY.size == ENTRY_HEADER_SIZE_BYTES, "the size limits of raftkv.raft count these bytes"


class WireError(ValueError):
    """No encoder of this version has written these bytes."""


def check_version(found: int, what: str) -> None:
    if found != FORMAT_VERSION:
        raise WireError(f"the {what} has format {found}; this raftkv reads format {FORMAT_VERSION}")


# -- hard state ------------------------------------------------------------------------------------


def encode_hard_state(hard_state: HardState) -> bytes:
    """25 bytes."""
    return _HARD_STATE.pack(FORMAT_VERSION, hard_state.term, hard_state.vote, hard_state.commit)


def decode_hard_state(data: bytes) -> HardState:
    """Raises WireError."""
    if len(data) != _HARD_STATE.size:
        raise WireError(f"the hard state has {len(data)} bytes instead of {_HARD_STATE.size}")
    version, term, vote, commit = _HARD_STATE.unpack(data)
    check_version(version, "hard state")
    return HardState(term, vote, commit)


# -- entries -----------------------------------------------------------------------------------------


def entries_parts(entries: Sequence[Entry]) -> list[bytes]:
    """For writev or join. The data of the entries is not copied."""
    pack = _ENTRY.pack
    parts = [_ENTRIES.pack(FORMAT_VERSION, len(entries))]
    for entry in entries:
        data = entry.data
        parts.append(pack(entry.term, entry.index, entry.type, len(data)))
        if data:
            parts.append(data)
    return parts


def encode_entries(entries: Sequence[Entry]) -> bytes:
    return b"".join(entries_parts(entries))


def decode_entries(data: bytes) -> list[Entry]:
    """Raises WireError, also if the entries have gaps or decreasing terms, or if other data follows them."""
    entries, end = decode_entries_at(data, 0)
    if end != len(data):
        raise WireError(f"{len(data) - end} extra bytes after the last entry")
    check_sequence(entries)
    return entries


def decode_entries_at(data: bytes, offset: int) -> tuple[list[Entry], int]:
    """Returns the entries at offset, and the offset after them. Raises WireError."""
    size = len(data)
    if offset + _ENTRIES.size > size:
        raise WireError("the number of entries is truncated")
    version, count = _ENTRIES.unpack_from(data, offset)
    check_version(version, "entries")
    offset += _ENTRIES.size
    if count * ENTRY_HEADER_SIZE_BYTES > size - offset:
        raise WireError(f"{count} entries do not fit into {size - offset} bytes")
    entries: list[Entry] = []
    unpack, types = _ENTRY.unpack_from, _TYPES
    for _ in range(count):
        begin = offset + ENTRY_HEADER_SIZE_BYTES
        if begin > size:
            raise WireError("the header of an entry is truncated")
        term, index, kind, length = unpack(data, offset)
        offset = begin + length
        if length > MAX_ENTRY_SIZE_BYTES or offset > size:
            raise WireError(f"entry {index} has {length} bytes of data, but only {size - begin} follow")
        if kind not in types:
            raise WireError(f"entry {index} has the unknown type {kind}")
        entries.append(Entry(term, index, types[kind], data[begin:offset]))
    return entries, offset


def check_sequence(entries: Sequence[Entry]) -> None:
    """Raises WireError if the entries have a gap or a decreasing term."""
    if not entries:
        return
    index, term = entries[0].index - 1, 1
    for entry in entries:
        index += 1
        if entry.index != index or entry.term < term:
            raise WireError(
                f"entry {entry.index} of term {entry.term} in place of entry {index} of term {term} or later"
            )
        term = entry.term


# -- configuration -------------------------------------------------------------------------------------


def encode_conf_state(conf: ConfState) -> bytes:
    """10 bytes, and 8 per id. At most 65535 ids in each group."""
    ids = conf.voters + conf.learners
    head = _CONF.pack(FORMAT_VERSION, 0, len(conf.voters), len(conf.learners), 0)
    return head + struct.pack(f">{len(ids)}Q", *ids)


def decode_conf_state(data: bytes) -> ConfState:
    """Raises WireError. `raftkv.raft` checks whether the groups of ids fit together."""
    if len(data) < _CONF.size:
        raise WireError(f"a configuration of {len(data)} bytes is too short")
    version, reserved_byte, voters, learners, reserved = _CONF.unpack_from(data)
    check_version(version, "configuration")
    total = voters + learners
    if reserved_byte or reserved or len(data) != _CONF.size + 8 * total:
        raise WireError(f"a configuration of {total} ids in {len(data)} bytes is invalid")
    ids = struct.unpack_from(f">{total}Q", data, _CONF.size)
    for group in (ids[:voters], ids[voters:]):
        if any(a >= b for a, b in pairwise(group)) or 0 in group:
            raise WireError("the ids of a configuration must be sorted, unique and not 0")
    return ConfState(ids[:voters], ids[voters:])


# -- snapshot --------------------------------------------------------------------------------------------


def encode_snapshot(snapshot: Snapshot) -> bytes:
    conf = encode_conf_state(snapshot.conf_state)
    head = _SNAPSHOT.pack(FORMAT_VERSION, snapshot.index, snapshot.term, len(conf))
    return b"".join((head, conf, snapshot.data))


def decode_snapshot(data: bytes) -> Snapshot:
    """Raises WireError."""
    if len(data) < _SNAPSHOT.size:
        raise WireError(f"a snapshot of {len(data)} bytes is too short")
    version, index, term, conf_size = _SNAPSHOT.unpack_from(data)
    check_version(version, "snapshot")
    end = _SNAPSHOT.size + conf_size
    if end > len(data):
        raise WireError("the configuration of a snapshot is truncated")
    conf = decode_conf_state(data[_SNAPSHOT.size : end])
    return Snapshot(index, term, conf, data[end:])
