"""Builds responses from pre-encoded parts, where a generated message would parse or copy them.

This module and `state/mvcc/codec.py` are the only ones that know field tags. A response is its header field followed by
a *body*, the other fields. An *encoded KeyValue* is the stored form: a KeyValue as field 2, with tag and length.

The state hash of old log entries includes the bodies that apply builds, so these must never change by a byte.
"""

from __future__ import annotations

from typing import Any, Final

from raftkv.pb import rpc_pb2
from raftkv.pb.splice import MAX_VARINT_BYTES, framed, varint

# --- the header -------------------------------------------------------------------------------------------------------

_HEADER: Final = b"\x0a"
"""Field 1 of every response."""


class HeaderEncoder:
    """Encodes the header field of a response: tag, length, ResponseHeader. The other fields follow it directly."""

    __slots__ = ("_ids", "_prefixes", "_term", "_term_bytes")

    def __init__(self, cluster_id: int, member_id: int) -> None:
        self._ids = b"\x08" + varint(cluster_id) + b"\x10" + varint(member_id)
        self._term = -1
        self._term_bytes = b""
        self._prefixes: list[bytes] = []
        """Everything before the revision, by the number of bytes that the revision takes: the length depends on it."""

    def encode(self, revision: int, term: int) -> bytes:
        """`revision` is the store's revision, and `term` is the term of the last applied entry."""
        if term != self._term:
            self._set_term(term)
        encoded = varint(revision)
        return self._prefixes[len(encoded)] + encoded + self._term_bytes

    def _set_term(self, term: int) -> None:
        self._term, self._term_bytes = term, b"\x20" + varint(term) if term else b""
        rest = len(self._ids) + 1 + len(self._term_bytes)
        self._prefixes = [_HEADER + varint(rest + size) + self._ids + b"\x18" for size in range(MAX_VARINT_BYTES + 1)]

    def without_revision(self, term: int) -> bytes:
        """For the Cluster service, whose header has revision 0; protobuf does not encode a 0."""
        return framed(_HEADER, self._ids + (b"\x20" + varint(term) if term else b""))


def revision_of(response: bytes) -> int:
    """The revision in the header of a response that may be too large to parse. 0 if it has no header."""
    if response[:1] != _HEADER:
        return 0
    return rpc_pb2.ResponseHeader.FromString(response[2 : 2 + response[1]]).revision  # a header has under 128 bytes


# --- Range, DeleteRange, LeaseGrant -----------------------------------------------------------------------------------

COUNT_OF_ONE: Final = b"\x20\x01"
"""`range_tail(False, 1)`, for the read of one key."""
_PREV_KV: Final = b"\x1a"


def range_tail(more: bool, count: int) -> bytes:
    """The fields of a RangeResponse after its `kvs`, which are encoded KeyValues."""
    return (b"\x18\x01" if more else b"") + (b"\x20" + varint(count) if count else b"")


def range_stream_response(*fields: Any) -> bytes:
    """`fields`: buffers that together are a RangeResponse."""
    return b"".join([b"\x0a", varint(sum(map(len, fields))), *fields])


def as_prev_kv(encoded_kv: bytes) -> bytes:
    """The encoded KeyValue retagged as field 3: `prev_kvs` of a DeleteRangeResponse, and `prev_kv` of an Event."""
    return _PREV_KV + encoded_kv[1:]


def delete_body(deleted: int, prev_kvs: list[bytes]) -> bytes:
    """The body of a DeleteRangeResponse. `prev_kvs`: from `as_prev_kv`."""
    return b"".join([b"\x10", varint(deleted), *prev_kvs]) if deleted else b""


def lease_grant_body(lease_id: int, ttl_s: int) -> bytes:
    """Unlike protobuf, this also encodes a 0."""
    return b"\x10" + varint(lease_id) + b"\x18" + varint(ttl_s)


# --- Txn --------------------------------------------------------------------------------------------------------------

SUCCEEDED: Final = b"\x10\x01"
"""Starts the body of a TxnResponse whose compares succeeded. The responses of its operations follow."""


def has_succeeded(response: bytes) -> bool:
    """The field `succeeded` of a TxnResponse that may be too large to parse."""
    body_at = 2 + response[1]
    return response[body_at : body_at + 2] == SUCCEEDED


def range_op_head(revision: int, body_bytes: int) -> bytes:
    """The bytes that precede the body of a RangeResponse in `TxnResponse.responses`. Bodies are left to the caller,
    because they can be large enough to make each copy expensive."""
    return _op_head(b"\x0a", _op_header(revision), body_bytes)


def put_op_head(revision: int, body_bytes: int) -> bytes:
    """The same for a PutResponse."""
    return _op_head(b"\x12", _op_header(revision), body_bytes)


def delete_op_head(revision: int, body_bytes: int) -> bytes:
    """The same for a DeleteRangeResponse."""
    return _op_head(b"\x1a", _op_header(revision), body_bytes)


def txn_op_head(body_bytes: int) -> bytes:
    """The same for a nested TxnResponse. As in etcd, its header is empty."""
    return _op_head(b"\x22", b"\x0a\x00", body_bytes)


def _op_header(revision: int) -> bytes:
    """As in etcd, the header of an operation has only the revision."""
    return framed(_HEADER, b"\x18" + varint(revision))


def _op_head(tag: bytes, header: bytes, body_bytes: int) -> bytes:
    head = tag + varint(len(header) + body_bytes) + header
    return b"\x1a" + varint(len(head) + body_bytes) + head


# --- Watch ------------------------------------------------------------------------------------------------------------

FRAGMENT: Final = b"\x38\x01"
"""The field `fragment` of a WatchResponse, set."""


def watch_id_field(watch_id: int) -> bytes:
    """The `watch_id` field of a WatchResponse."""
    return b"\x10" + varint(watch_id) if watch_id else b""


def watch_event(event: bytes, prev_kv: bytes = b"") -> bytes:
    """An encoded Event as an element of `WatchResponse.events`. `prev_kv`: an encoded KeyValue. Each is copied once."""
    size = varint(len(event) + len(prev_kv))
    if not prev_kv:
        return b"".join((b"\x5a", size, event))
    return b"".join((b"\x5a", size, event, _PREV_KV, memoryview(prev_kv)[1:]))
