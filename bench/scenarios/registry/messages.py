"""Requests in the forms that kube-apiserver uses, and the numbers that it takes from the responses.

Transactions are put together from bytes: with protobuf's classes, encoding one would take as long as sending it.
"""

from __future__ import annotations

from typing import Final

from bench.load.requests import prefix_end
from raftkv.pb import rpc_pb2
from raftkv.pb.splice import framed, varint

GRANT_PATH: Final = b"/etcdserverpb.Lease/LeaseGrant"
REVOKE_PATH: Final = b"/etcdserverpb.Lease/LeaseRevoke"
COMPACT_PATH: Final = b"/etcdserverpb.KV/Compact"
STREAM_PATH: Final = b"/etcdserverpb.KV/RangeStream"
PAGE_KEYS: Final = 500
"""The usual limit of clients that list in pages."""
COMPACT_KEY: Final = b"compact_rev_key"

_FIELDS: Final = tuple(bytes((number << 3 | 2,)) for number in range(8))
"""The tags of fields with a length."""
_TARGET_MOD: Final = b"\x10\x02"
_MOD_REVISION: Final = b"\x30"
_LEASE: Final = b"\x18"


class ConflictError(Exception):
    """An object has changed since its last write. No other client writes here, so the server has lost a write."""


def put(key: bytes, value: bytes, revision: int, lease: int = 0) -> bytes:
    """Puts the object if it was last written at `revision`, else reads it. Revision 0: creates it."""
    change = framed(_FIELDS[1], key) + framed(_FIELDS[2], value)
    if lease:
        change += _LEASE + varint(lease)
    return _optimistic(key, revision, framed(_FIELDS[2], change), get_on_failure=revision > 0)


def delete(key: bytes, revision: int) -> bytes:
    """Deletes the object if it was last written at `revision`, else reads it."""
    return _optimistic(key, revision, framed(_FIELDS[3], framed(_FIELDS[1], key)), get_on_failure=True)


def _optimistic(key: bytes, revision: int, change: bytes, *, get_on_failure: bool) -> bytes:
    name = framed(_FIELDS[3], key)
    request = framed(_FIELDS[1], _TARGET_MOD + name + _MOD_REVISION + varint(revision)) + framed(_FIELDS[2], change)
    if get_on_failure:
        request += framed(_FIELDS[3], framed(_FIELDS[1], framed(_FIELDS[1], key)))
    return request


def get(key: bytes) -> bytes:
    return rpc_pb2.RangeRequest(key=key, limit=1).SerializeToString()


def page(prefix: bytes, start: bytes, revision: int) -> bytes:
    """The objects from `start` on, as of `revision`; 0: as of now."""
    message = rpc_pb2.RangeRequest(key=start, range_end=prefix_end(prefix), limit=PAGE_KEYS, revision=revision)
    return message.SerializeToString()


def whole_list(prefix: bytes) -> bytes:
    return rpc_pb2.RangeRequest(key=prefix, range_end=prefix_end(prefix)).SerializeToString()


def watch(prefix: bytes, revision: int) -> bytes:
    """All changes from `revision` on, each with the object before it."""
    create = rpc_pb2.WatchCreateRequest(
        key=prefix, range_end=prefix_end(prefix), start_revision=revision, progress_notify=True, prev_kv=True
    )
    return rpc_pb2.WatchRequest(create_request=create).SerializeToString()


PROGRESS_REQUEST: Final = rpc_pb2.WatchRequest(progress_request=rpc_pb2.WatchProgressRequest()).SerializeToString()


def grant(ttl_s: int) -> bytes:
    return rpc_pb2.LeaseGrantRequest(TTL=ttl_s).SerializeToString()


def revoke(lease: int) -> bytes:
    return rpc_pb2.LeaseRevokeRequest(ID=lease).SerializeToString()


def claim_compaction(revision: int) -> bytes:
    """The transaction with which the API servers decide which of them runs the first compaction."""
    request = rpc_pb2.TxnRequest(
        compare=[rpc_pb2.Compare(key=COMPACT_KEY, target=rpc_pb2.Compare.VERSION, version=0)],
        success=[rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=COMPACT_KEY, value=b"%d" % revision))],
        failure=[rpc_pb2.RequestOp(request_range=rpc_pb2.RangeRequest(key=COMPACT_KEY))],
    )
    return request.SerializeToString()


def compact(revision: int) -> bytes:
    """Unlike an API server's request, it waits until the old revisions are gone, so that all the work is measured."""
    return rpc_pb2.CompactionRequest(revision=revision, physical=True).SerializeToString()


def written_revision(encoded: bytes) -> int:
    """The revision of a successful transaction. Raises ConflictError."""
    response = rpc_pb2.TxnResponse.FromString(encoded)
    if not response.succeeded:
        raise ConflictError
    return response.header.revision


def read_revision(response: bytes) -> int:
    """The revision of the store when a range was read. Does not parse the objects."""
    # The header is the first field, and shorter than 128 bytes.
    return rpc_pb2.ResponseHeader.FromString(response[2 : 2 + response[1]]).revision


def granted_lease(response: bytes) -> int:
    return rpc_pb2.LeaseGrantResponse.FromString(response).ID
