"""The two records that describe a store as a whole: its format, and the digests of its tables.

Both are in the LMDB table `meta`, where every release looks for the format. From format 3 on that table has nothing
else, and the records of `Tables.meta` are in the table `checked_meta`.

    schema_version   U64
    digests          U64 for each field of `Tables`, then the CRC-32C of the schema version and those as U64
"""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from struct import Struct
from typing import Final

from raftkv.storage.backend.checksums import crc
from raftkv.storage.backend.errors import REBUILD, CorruptionError, NewerFormatError
from raftkv.storage.backend.schema import SCHEMA_VERSION, U64, UNCHECKED_VERSIONS, Tables

HEADER_TABLE: Final = b"meta"
VERSION_KEY: Final = b"schema_version"
DIGESTS_KEY: Final = b"digests"

_DIGESTS: Final = Struct(f">{len(Tables._fields)}Q")
_MAX_VERSION: Final = 99
"""A higher number is corrupt bytes, not a newer format."""
_MASK: Final = (1 << 64) - 1


def disk_name(table: str, version: int = SCHEMA_VERSION) -> bytes:
    """The name in LMDB of a field of `Tables`."""
    return b"checked_meta" if table == "meta" and version not in UNCHECKED_VERSIONS else table.encode("ascii")


def pack_digests(digests: Sequence[int]) -> bytes:
    packed = _DIGESTS.pack(*(digest & _MASK for digest in digests))
    return packed + U64.pack(crc(SCHEMA_VERSION, packed))


def read_digests(raw: bytes) -> Sequence[int]:
    """Without verifying them. Empty if the record is too short."""
    return _DIGESTS.unpack_from(raw) if len(raw) >= _DIGESTS.size else ()


def parse_header(version: bytes | None, digests: bytes | None, path: Path) -> tuple[int, Sequence[int]]:
    """The format of a store, and its digests, which are all 0 before format 3. Raises CorruptionError unless this
    raftkv can read the store. `path`: for the message."""
    number = int.from_bytes(version, "big") if version is not None and len(version) == U64.size else None
    if digests is None and number is None:
        raise CorruptionError(path, "not a raftkv store (it has no schema version)", "check the data directory")
    if digests is None and number in UNCHECKED_VERSIONS:
        return number, [0] * len(Tables._fields)
    parsed = read_digests(digests or b"")
    is_intact = bool(parsed) and pack_digests(parsed) == digests
    if is_intact and number == SCHEMA_VERSION:
        return SCHEMA_VERSION, parsed
    if not is_intact and number is not None and SCHEMA_VERSION < number <= _MAX_VERSION:
        found = f"schema version {number}, this raftkv supports {SCHEMA_VERSION}"
        raise NewerFormatError(path, found)
    raise CorruptionError(path, "its schema version and digests do not match their checksum", REBUILD)
