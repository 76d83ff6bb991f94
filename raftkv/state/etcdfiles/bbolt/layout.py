"""The file format of bbolt, version 2.

A file is a sequence of pages, nearly always of 4096 bytes. The id of a page is its position in the file. A node that is
longer than a page has `overflow` more pages after its first one. Each starts with a header (`PAGE`), whose flags say
what follows:

    meta       see `Meta`. Pages 0 and 1; of the valid ones, the one with the greater transaction id counts
    branch     `count` times `BRANCH`, then the keys. Each is the first key of that child. bbolt searches for it when it
               changes the child, and would write a corrupt tree if it were another key
    leaf       `count` times `LEAF`, then keys and values. A value follows its key directly
    freelist   `count` page ids. raftkv neither reads nor writes one

Positions (`pos`) count from the start of the element that contains them, not of the page. Keys are unique and ascend in
byte order.

A file has one root bucket, whose elements are the buckets. The value of such an element (flag `BUCKET_FLAG`) starts
with `BUCKET`. If the root page in it is 0, the bucket is *inline*: the bytes of its only page, a leaf, follow in the
value.

bbolt writes numbers in the byte order of the machine. Here they are little-endian, as on all common machines.
"""

from __future__ import annotations

from struct import Struct
from typing import Final, NamedTuple

MAGIC: Final = 0xED0CDAED
VERSION: Final = 2
PAGE_BYTES: Final = 4096
"""Page size of new files. A reader must take the size from the meta page."""
MIN_PAGE_BYTES: Final = 1024
MAX_PAGE_BYTES: Final = 1 << 24
"""bbolt looks for the second meta page at the powers of two between these."""

BRANCH_PAGE: Final = 0x01
LEAF_PAGE: Final = 0x02
META_PAGE: Final = 0x04
"""Flags of a page. It has exactly one of them."""
BUCKET_FLAG: Final = 0x01
"""Flag of a leaf element whose value is a bucket."""

NO_FREELIST: Final = (1 << 64) - 1
"""Replaces the page id of the freelist if the file has none. bbolt then finds the free pages when it opens the file."""

MAX_NODE_BYTES: Final = 0x7FFFFFFF
"""bbolt reads nothing beyond this distance from the start of a page."""
MAX_KEY_BYTES: Final = 32768

PAGE: Final = Struct("<QHHI")
"""id, flags, count, overflow."""
BRANCH: Final = Struct("<IIQ")
"""pos, key size, page id of the child."""
LEAF: Final = Struct("<IIII")
"""flags, pos, key size, value size."""
BUCKET: Final = Struct("<QQ")
"""page id of the root, sequence."""

_META: Final = Struct("<IIIIQQQQQ")
_CHECKSUM: Final = Struct("<Q")
META_BYTES: Final = _META.size + _CHECKSUM.size

_FNV_OFFSET: Final = 0xCBF29CE484222325
_FNV_PRIME: Final = 0x100000001B3


class BboltError(ValueError):
    """The bytes are not a bbolt file, or are corrupt; or the data to write exceeds bbolt's limits."""


class Meta(NamedTuple):
    """The content of a meta page."""

    page_bytes: int
    root: int
    """Page id of the root bucket."""
    sequence: int
    """Sequence of the root bucket; unused."""
    freelist: int
    """Page id of the freelist, or NO_FREELIST."""
    end: int
    """Page id after the last page in use: bbolt's high-water mark."""
    txid: int


def pack_meta(meta: Meta) -> bytes:
    """META_BYTES, which follow the header of a meta page."""
    fields = _META.pack(
        MAGIC, VERSION, meta.page_bytes, 0, meta.root, meta.sequence, meta.freelist, meta.end, meta.txid
    )
    return fields + _CHECKSUM.pack(fnv64a(fields))


def unpack_meta(raw: bytes) -> Meta:
    """The reverse of `pack_meta`. Raises BboltError unless magic, version and checksum are right."""
    if len(raw) != META_BYTES:
        raise BboltError(f"the meta page ends after {len(raw)} of {META_BYTES} bytes")
    fields = raw[: _META.size]
    magic, version, page_bytes, _flags, root, sequence, freelist, end, txid = _META.unpack(fields)
    if magic != MAGIC:
        raise BboltError(f"the meta page starts with {magic:#010x} instead of {MAGIC:#010x}")
    if version != VERSION:
        raise BboltError(f"the file has format version {version}; only version {VERSION} is supported")
    if _CHECKSUM.unpack(raw[_META.size :])[0] != fnv64a(fields):
        raise BboltError("the checksum of the meta page is wrong")
    return Meta(page_bytes, root, sequence, freelist, end, txid)


def fnv64a(data: bytes) -> int:
    """FNV-1a with 64 bits."""
    value = _FNV_OFFSET
    for byte in data:
        value = (value ^ byte) * _FNV_PRIME & 0xFFFFFFFFFFFFFFFF
    return value
