"""The checksums of format 3: what follows each value in the file, and how a run of records is verified.

    most tables   value, checksum u32, link u32
    events        value, revision of the key's previous event 12B, checksum u32
    history       value

A *checksum* is the CRC-32C of the table's name, the key and the value. It reveals a changed record, but not a missing
one. So a *link* ties each key to the key before it, and every table ends with the key END: two adjacent records prove
that there is none between them. Events need no links, because revisions are consecutive. `history` is an index whose
entries are confirmed by the events that they point to.

A page that has reverted to earlier content passes all that. So each table also has a *digest*, the sum of its
checksums, which is stored elsewhere. Events and history entries never change, so their keys are enough for it.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from typing import Final

import google_crc32c

END: Final = b"\xff" * 511
"""Greater than any real key."""
TRAILER: Final = struct.Struct("<II")
TRAILER_BYTES: Final = 8
EVENT_TRAILER_BYTES: Final = 16
NO_PREVIOUS: Final = bytes(12)
"""The key had no record before this event."""
UNKNOWN_PREVIOUS: Final = b"\xff" * 12
"""The event was converted from an earlier format, or imported from etcd."""

_RESIDUE: Final = 0x48674BC7
"""The CRC-32C of any bytes that end with their own CRC in little endian."""
_pack_crc: Final = struct.Struct("<I").pack
_unpack_trailer: Final = TRAILER.unpack_from
_extend: Final = google_crc32c.extend


class Mismatch(Exception):
    """A record is changed, missing or misplaced."""


def crc(seed: int, data: bytes) -> int:
    result: int = _extend(seed, data)
    return result


def salt_of(table: str) -> int:
    """The seed of all CRCs of a table, so that a record of another table is rejected."""
    return crc(0, table.encode("ascii"))


def link(before_crc: int, key_crc: int) -> int:
    """Both are `crc(salt, key)`. The key before the first one is empty."""
    return (before_crc + key_crc) & 0xFFFF_FFFF


def trailer_of(key: bytes, raw: bytes) -> tuple[int, int]:
    """(checksum, link)."""
    if len(raw) < TRAILER_BYTES:
        raise changed(key)
    trailer: tuple[int, int] = _unpack_trailer(raw, -TRAILER_BYTES)
    return trailer


def value_of(salt: int, key: bytes, raw: bytes) -> bytes:
    """The verified value of a record with a link."""
    value = raw[:-TRAILER_BYTES]
    if crc(crc(salt, key), value) != trailer_of(key, raw)[0]:
        raise changed(key)
    return value


def seal_event(revision_crc: int, value: bytes, previous: bytes) -> bytes:
    body = value + previous
    return body + _pack_crc(crc(revision_crc, body))


def is_intact_event(revision_crc: int, raw: bytes) -> bool:
    return crc(revision_crc, raw) == _RESIDUE


def changed(key: bytes) -> Mismatch:
    return Mismatch(f"the record {describe(key)} does not match its checksum")


def missing(before: bytes, after: bytes) -> Mismatch:
    return Mismatch(f"records between {describe(before)} and {describe(after)} are missing or misplaced")


def outdated() -> Mismatch:
    return Mismatch("its records do not match its digest: some are missing or outdated")


def describe(key: bytes) -> str:
    """A key for the log. Corrupt bytes may be part of a secret value, so it is short."""
    return "the end" if key == END else repr(key[:48])[1:] if key else "the start"


def sum_records(table: str, records: Sequence[tuple[bytes, bytes]], before: bytes) -> int:
    """Verifies adjacent records as they are in the file, and returns their share of the digest. `before`: the key
    before the first of them. Raises Mismatch."""
    salt, total = salt_of(table), 0
    before_crc = crc(salt, before)
    for key, raw in records:
        key_crc = crc(salt, key)
        if table == "history":
            total += crc(key_crc, raw)
        elif table == "events":
            if not is_intact_event(key_crc, raw):
                raise changed(key)
            if key <= before:
                raise missing(before, key)
            total += key_crc
        else:
            checksum, stored_link = trailer_of(key, raw)
            if crc(key_crc, raw[:-TRAILER_BYTES]) != checksum:
                raise changed(key)
            if stored_link != link(before_crc, key_crc):
                raise missing(before, key)
            total += checksum
        before, before_crc = key, key_crc
    return total
