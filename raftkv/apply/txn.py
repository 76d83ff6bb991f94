"""Runs transactions in three steps, each for the whole transaction with everything nested in it:

1. `choose` evaluates the compares against the state before the transaction. Its result is the tree of operations that
   will run.
2. `check` looks for everything that could refuse one of them, in the same state. So a refused transaction has changed
   nothing. All members check the revisions of ranges, although only one of them reads the ranges.
3. `run` runs the operations. None of them can fail any more. Ranges see the writes before them. The `Responder` says
   whether ranges and previous values are read at all.

The caller must validate the request, and adds the header of the response.
"""

from __future__ import annotations

import operator
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import TYPE_CHECKING, Any, Final, NamedTuple, Protocol, TypeAlias

from raftkv.lease import LeaseNotFound
from raftkv.mvcc import KeyNotFoundError, RangeQuery
from raftkv.pb import rpc_pb2
from raftkv.pb.splice import framed, varint

if TYPE_CHECKING:
    from raftkv.apply.responder import Responder
    from raftkv.backend import ReadTxn
    from raftkv.lease import Lessor
    from raftkv.mvcc import KeyState, RangeResult, RangeScan, Store, Writer

_Compare = rpc_pb2.Compare

# Encoded field tags of the responses.
SUCCEEDED: Final = b"\x10\x01"
RESPONSES: Final = b"\x1a"
OP_RANGE: Final = b"\x0a"
_OP_PUT: Final = b"\x12"
_OP_DELETE: Final = b"\x1a"
_OP_TXN: Final = b"\x22"
_DELETED: Final = b"\x10"
_PREV_KVS_TAG: Final = b"\x1a"
_EMPTY_HEADER: Final = b"\x0a\x00"


CountCompare: TypeAlias = Callable[[rpc_pb2.Compare, int], None]
"""Called before an interval is compared, and with its size after a single value was read. May raise an error."""


class View(Protocol):
    """Reads the state before the transaction, or within it."""

    def get(self, key: bytes, *, with_value: bool = True) -> KeyState | None:
        """A key, or None if it does not exist."""

    def states(self, key: bytes, range_end: bytes, *, with_value: bool = True) -> Iterable[KeyState]:
        """The existing keys of a range in order."""

    def range(self, query: RangeQuery) -> RangeResult: ...


class Snapshot:
    """The View of a read transaction of the database."""

    __slots__ = ("_store", "txn")

    def __init__(self, store: Store, txn: ReadTxn) -> None:
        self._store = store
        self.txn = txn

    def get(self, key: bytes, *, with_value: bool = True) -> KeyState | None:
        return self._store.get(self.txn, key, with_value=with_value)

    def states(self, key: bytes, range_end: bytes, *, with_value: bool = True) -> Iterable[KeyState]:
        return self._store.states(self.txn, key, range_end, with_value=with_value)

    def range(self, query: RangeQuery) -> RangeResult:
        return self._store.range(self.txn, query)


class Choice(NamedTuple):
    """The operations of the branch that runs."""

    succeeded: bool
    steps: list[tuple[str, Any]]
    """(field of RequestOp, its message). For request_txn, the second is a nested Choice."""


def choose(view: View, txn: rpc_pb2.TxnRequest, count: CountCompare | None = None) -> Choice:
    succeeded = all(holds(view, compare, count) for compare in txn.compare)
    steps: list[tuple[str, Any]] = []
    for op in txn.success if succeeded else txn.failure:
        field = op.WhichOneof("request")
        assert field is not None, "validation refuses an empty operation"
        message = getattr(op, field)
        steps.append((field, choose(view, message, count) if field == "request_txn" else message))
    return Choice(succeeded, steps)


def is_plain_put(choice: Choice) -> bool:
    """Only a put runs, without a lease and with a value of its own."""
    if len(choice.steps) != 1:
        return False
    field, put = choice.steps[0]
    return field == "request_put" and not (put.lease or put.ignore_value or put.ignore_lease)


def check(view: View, store: Store, lessor: Lessor, choice: Choice) -> None:
    """Raises KeyNotFoundError, LeaseNotFound, CompactedError or FutureRevisionError, whichever comes first.

    A negative revision means the current one, as in a Range request. (In a transaction, etcd may answer
    that it is compacted.)"""
    deleted_from: bytes | None = None
    for field, message in _path(choice):
        if field == "request_delete_range":
            if message.range_end == b"\x00" and (deleted_from is None or message.key < deleted_from):
                deleted_from = message.key
        elif field == "request_put":
            _check_put(view, lessor, message, deleted_from, lease_first=not store.follows_36)
        else:
            store.check_readable(message.revision)


def kept_values(choice: Choice) -> list[bytes]:
    """The keys whose stored values are written again, however small the request is."""
    return [put.key for field, put in _path(choice) if field == "request_put" and put.ignore_value]


def _path(choice: Choice) -> Iterator[tuple[str, Any]]:
    """All operations in the order in which they will run, without the nested transactions themselves."""
    for field, message in choice.steps:
        if field == "request_txn":
            yield from _path(message)
        else:
            yield field, message


def _check_put(
    view: View,
    lessor: Lessor,
    put: rpc_pb2.PutRequest,
    deleted_from: bytes | None,
    *,
    lease_first: bool,
) -> None:
    """deleted_from: an earlier operation deletes all keys from this one on. A put cannot keep the value or lease of a
    deleted key. Validation refuses such transactions, except when the deletion has no end. etcd 3.5 crashes then.

    lease_first: check the lease before the key, as in a Put request. etcd 3.6 checks the key first."""
    has_no_lease = put.lease and put.lease not in lessor
    if has_no_lease and lease_first:
        raise LeaseNotFound
    if put.ignore_value or put.ignore_lease:
        key = put.key
        if view.get(key, with_value=False) is None or (deleted_from is not None and key >= deleted_from):
            raise KeyNotFoundError
    if has_no_lease:
        raise LeaseNotFound


# --- compares ---------------------------------------------------------------------------------------------------------


def holds(view: View, compare: rpc_pb2.Compare, count: CountCompare | None = None) -> bool:
    with_value = needs_value(compare)
    if not compare.range_end:
        found = view.get(compare.key, with_value=with_value)
        if with_value and found is not None and count is not None:
            count(compare, len(found.value))
        return compare_key(compare, found)
    if count is not None:
        count(compare, 0)
    any_key = False
    for record in view.states(compare.key, compare.range_end, with_value=with_value):
        any_key = True
        if not compare_key(compare, record):
            return False
    return any_key or compare_key(compare, None)


def needs_value(compare: rpc_pb2.Compare) -> bool:
    return compare.target == _Compare.VALUE


def compare_key(compare: rpc_pb2.Compare, record: KeyState | None) -> bool:
    """The result for one key. `record` None: for a missing key, and so for an interval without keys."""
    if compare.target == _Compare.VALUE:
        # For a missing key, every comparison of the value is false, even NOT_EQUAL.
        return record is not None and _compare_values(compare.result, record.value, compare.value)
    target = _TARGETS.get(compare.target)
    if target is None:
        return _compare_values(compare.result, 0, 0)
    held, given = target
    # For a missing key, all numbers are 0.
    return _compare_values(compare.result, held(record) if record is not None else 0, given(compare))


_TARGETS: Final[dict[int, tuple[Callable[[Any], int], Callable[[Any], int]]]] = {
    _Compare.VERSION: (operator.attrgetter("version"), operator.attrgetter("version")),
    _Compare.CREATE: (operator.attrgetter("create"), operator.attrgetter("create_revision")),
    _Compare.MOD: (operator.attrgetter("mod"), operator.attrgetter("mod_revision")),
    _Compare.LEASE: (operator.attrgetter("lease"), operator.attrgetter("lease")),
}

_RESULTS: Final[dict[int, Callable[[Any, Any], bool]]] = {
    _Compare.EQUAL: operator.eq,
    _Compare.GREATER: operator.gt,
    _Compare.LESS: operator.lt,
    _Compare.NOT_EQUAL: operator.ne,
}


def _compare_values(result: int, held: int | bytes, given: int | bytes) -> bool:
    test = _RESULTS.get(result)
    return True if test is None else test(held, given)  # like etcd, an unknown comparison is true


# --- running ----------------------------------------------------------------------------------------------------------


def run(writer: Writer, choice: Choice, responder: Responder) -> bytes:
    """Run the chosen operations. Returns the body of the TxnResponse, without its header."""
    responses = [_RUN[field](writer, message, responder) for field, message in choice.steps]
    return body(choice, responses) if responder.is_building else b""


def operations(choice: Choice) -> int:
    """Number of operations that will run, with those of nested transactions."""
    return sum(operations(step) if field == "request_txn" else 1 for field, step in choice.steps)


def body(choice: Choice, responses: Sequence[bytes]) -> bytes:
    """The body of the TxnResponse, without its header."""
    parts = [SUCCEEDED] if choice.succeeded else []
    for response in responses:  # some are so large that each copy of them takes long
        parts.append(RESPONSES + varint(len(response)))
        parts.append(response)
    return b"".join(parts)


def op_header(revision: int) -> bytes:
    """The header of an operation in a transaction. Like in etcd, it has only the revision."""
    return framed(b"\x0a", b"\x18" + varint(revision))


def scan(writer: Writer, request: rpc_pb2.RangeRequest) -> RangeScan:
    return writer.scan(RangeQuery.from_request(request))


def range_response(writer: Writer, found: RangeScan, responder: Responder) -> bytes:
    """`found` is done, or holds more than fits."""
    if not responder.take(found.held_bytes):
        return b""
    return _framed(OP_RANGE, [op_header(writer.revision), *found.pieces()])


def put_response(writer: Writer, request: rpc_pb2.PutRequest, responder: Responder) -> bytes:
    body = put(writer, request, responder)
    return framed(_OP_PUT, op_header(writer.revision) + body)


def delete_response(writer: Writer, body: bytes) -> bytes:
    return _framed(_OP_DELETE, [op_header(writer.revision), body])


def txn_response(body: bytes) -> bytes:
    return _framed(_OP_TXN, [_EMPTY_HEADER, body])  # etcd sends an empty header here, without a revision


def _framed(tag: bytes, parts: list[bytes]) -> bytes:
    """Copies the parts only once: they may fill half the memory budget."""
    return b"".join([tag, varint(sum(map(len, parts))), *parts])


def _run_range(writer: Writer, request: rpc_pb2.RangeRequest, responder: Responder) -> bytes:
    if not responder.is_building:
        return b""
    found = scan(writer, request)
    for _ in found.steps():
        if not responder.fits(found.held_bytes):
            break
    return range_response(writer, found, responder)


_RUN: Final[dict[str, Callable[[Any, Any, Any], bytes]]] = {
    "request_range": _run_range,
    "request_put": put_response,
    "request_delete_range": lambda writer, request, to: delete_response(writer, delete(writer, request, to)),
    "request_txn": lambda writer, choice, to: txn_response(run(writer, choice, to)),
}


def put(writer: Writer, request: rpc_pb2.PutRequest, responder: Responder) -> bytes:
    """Write a key. Returns the body of the PutResponse: the previous KeyValue, if requested."""
    prev = writer.put_with(
        request.key,
        None if request.ignore_value else request.value,
        None if request.ignore_lease else request.lease,
    )
    return _previous(writer, prev, responder) if prev is not None and request.prev_kv else b""


def delete(writer: Writer, request: rpc_pb2.DeleteRangeRequest, responder: Responder) -> bytes:
    """Delete a range. Returns the body of the DeleteRangeResponse: the count and, if requested, the deleted
    KeyValues."""
    deleted = writer.delete_range(request.key, request.range_end)
    prev_kvs = [prev_kv(writer, each, responder) for each in deleted] if request.prev_kv else []
    return delete_body(len(deleted), prev_kvs) if responder.is_building else b""


def delete_body(count: int, prev_kvs: list[bytes]) -> bytes:
    return b"".join([_DELETED, varint(count), *prev_kvs]) if count else b""


def prev_kv(writer: Writer, revision: bytes, responder: Responder) -> bytes:
    """One of `prev_kvs`. KeyValues are stored with the tag of field 2, and this is field 3."""
    frame = _previous(writer, revision, responder)
    return _PREV_KVS_TAG + frame[1:] if frame else b""


def _previous(writer: Writer, revision: bytes, responder: Responder) -> bytes:
    if not responder.is_building:
        return b""
    frame = writer.frame(revision)
    return frame if responder.take(len(frame)) else b""
