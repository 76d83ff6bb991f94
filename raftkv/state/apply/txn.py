"""Runs transactions in three phases, each for the whole transaction with everything nested in it:

1. `choose` evaluates the compares against the state before the transaction. Its result is the tree of operations that
   will run.
2. `check` looks for everything that could reject one of them, in the same state. So a rejected transaction has changed
   nothing. All members check the revisions of ranges, although only one of them reads the ranges.
3. `run` runs the operations. None of them can fail at this point. Ranges see the writes before them. The `Responder`
   decides whether ranges and previous values are read at all.

Whatever may read or delete many keys is a generator (see `steps`). The caller must validate the request, and adds
the header of the response.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Final, Protocol, TypeAlias

from raftkv.pb import responses, rpc_pb2
from raftkv.state.lease.errors import LeaseNotFound
from raftkv.state.mvcc.codec import KeyState
from raftkv.state.mvcc.errors import KeyNotFoundError
from raftkv.state.mvcc.live_walk import walk_overhead
from raftkv.state.mvcc.query import RangeQuery
from raftkv.state.mvcc.userkeys import key_work
from raftkv.steps import Steps

if TYPE_CHECKING:
    from raftkv.state.apply.responder import Responder
    from raftkv.state.lease.lessor import Lessor
    from raftkv.state.mvcc.store import Store
    from raftkv.state.mvcc.writer import Writer
    from raftkv.storage.backend.handles import ReadTxn

# Looking these up in the message class would cost as much as the comparison.
_VERSION: Final[int] = rpc_pb2.Compare.VERSION
_CREATE: Final[int] = rpc_pb2.Compare.CREATE
_MOD: Final[int] = rpc_pb2.Compare.MOD
_VALUE: Final[int] = rpc_pb2.Compare.VALUE
_LEASE: Final[int] = rpc_pb2.Compare.LEASE
_EQUAL: Final[int] = rpc_pb2.Compare.EQUAL
_GREATER: Final[int] = rpc_pb2.Compare.GREATER
_LESS: Final[int] = rpc_pb2.Compare.LESS
_NOT_EQUAL: Final[int] = rpc_pb2.Compare.NOT_EQUAL

KEYS_PER_STEP: int = 1000
"""Keys that compares read in one step."""
BYTES_PER_STEP: int = 1 << 20
"""Bytes of compared or returned values that are read in one step. The last one may exceed it."""

OPERATIONS_PER_STEP: Final = 1000
"""For each pass over a transaction. With nested ones it may have hundreds of thousands."""
MAX_SHORT_OPERATIONS: Final = 4096
"""With more compares and operations than this, those passes run in steps."""

Operation: TypeAlias = rpc_pb2.PutRequest | rpc_pb2.DeleteRangeRequest | rpc_pb2.RangeRequest
ChargeCompare: TypeAlias = Callable[[rpc_pb2.Compare, int], None]
"""Called before an interval is compared, and with its size after a single value was read. May raise an error."""
Flush: TypeAlias = Callable[[], None]
"""Called after each step of a delete."""

_OPERATION_BYTES: Final = 1024
"""Charged to the step for each operation, because nested transactions can have thousands."""


class View(Protocol):
    """Reads the state before the transaction, or within it."""

    def get(self, key: bytes, *, with_value: bool = True) -> KeyState | None:
        """A key, or None if it does not exist."""

    def states(self, key: bytes, range_end: bytes, *, with_value: bool = True) -> Iterable[KeyState]:
        """The keys of a range in order. Deleted ones may be among them, with version 0."""


class Snapshot:
    """The View of a read transaction of the database."""

    __slots__ = ("_revision", "_store", "txn")

    def __init__(self, store: Store, txn: ReadTxn) -> None:
        """`txn`: the newest state. It may be replaced by another transaction on the same snapshot."""
        self._store = store
        self._revision = store.current_revision
        self.txn = txn

    def get(self, key: bytes, *, with_value: bool = True) -> KeyState | None:
        return self._store.get(self.txn, key, with_value=with_value)

    def states(self, key: bytes, range_end: bytes, *, with_value: bool = True) -> Iterable[KeyState]:
        return self._store.live_states(self.txn, key, range_end, self._revision, with_value=with_value)


class Choice:
    """The branch that runs."""

    __slots__ = ("branch", "succeeded")

    def __init__(self, succeeded: bool, branch: list[Operation | Choice]) -> None:
        self.succeeded: Final = succeeded
        self.branch: Final = branch


def has_more_operations(txn: rpc_pb2.TxnRequest, size_bytes: int, count: int) -> bool:
    """Compares and nested transactions count too. The time depends on `count`, and not on the size."""
    unvisited = [txn] if size_bytes > 2 * count else []  # a compare or an operation takes two bytes or more
    while unvisited:
        each = unvisited.pop()
        count -= len(each.compare) + len(each.success) + len(each.failure)
        if count < 0:
            return True
        for branch in (each.success, each.failure):
            unvisited += [op.request_txn for op in branch if op.HasField("request_txn")]
    return False


def choose(view: View, txn: rpc_pb2.TxnRequest, charge: ChargeCompare | None = None) -> Steps[Choice]:
    return _choose(view, txn, charge, _StepSize())


def _choose(view: View, txn: rpc_pb2.TxnRequest, charge: ChargeCompare | None, step: _StepSize) -> Steps[Choice]:
    succeeded = True
    for compare in txn.compare:
        if compare.range_end:
            succeeded = yield from _holds_for_interval(view, compare, charge, step)
        else:
            with_value = needs_value(compare)
            found = view.get(compare.key, with_value=with_value)
            if charge is not None and with_value and found is not None:
                charge(compare, len(found.value))
            if step.is_full_after(found):
                yield
            succeeded = _compare_key(compare, found)
        if not succeeded:
            break
    branch: list[Operation | Choice] = []
    for op in txn.success if succeeded else txn.failure:
        field = op.WhichOneof("request")
        assert field is not None, "validation rejects an empty operation"
        if field == "request_txn":
            nested = yield from _choose(view, op.request_txn, charge, step)
            branch.append(nested)
            if step.is_full_after(None, 1 + len(nested.branch)):
                yield
        else:
            branch.append(getattr(op, field))
    return Choice(succeeded, branch)


def operations(choice: Choice) -> list[Operation]:
    """All operations in the order in which they will run, with those of nested transactions."""
    flat: list[Operation] = []
    for each in choice.branch:
        if isinstance(each, Choice):
            flat += operations(each)
        else:
            flat.append(each)
    return flat


def check(view: View, store: Store, lessor: Lessor, chosen: list[Operation]) -> Steps[None]:
    """Raises KeyNotFoundError, LeaseNotFound, CompactedError or FutureRevisionError, whichever comes first.

    A negative revision means the current one, as in a Range request. (In a transaction, etcd may respond that it is
    compacted.)"""
    deleted_from: bytes | None = None
    for count, each in enumerate(chosen, 1):
        if not count % OPERATIONS_PER_STEP:
            yield
        if isinstance(each, rpc_pb2.PutRequest):
            _check_put(view, lessor, each, deleted_from, lease_first=not store.follows_36)
        elif isinstance(each, rpc_pb2.RangeRequest):
            store.check_readable(each.revision)
        elif each.range_end == b"\x00" and (deleted_from is None or each.key < deleted_from):
            deleted_from = each.key


def _check_put(
    view: View,
    lessor: Lessor,
    put: rpc_pb2.PutRequest,
    deleted_from: bytes | None,
    *,
    lease_first: bool,
) -> None:
    """deleted_from: an earlier operation deletes all keys from this one on. A put cannot keep the value or lease of a
    deleted key. Validation rejects such transactions, except when the deletion has no end. etcd 3.5 crashes in that
    case.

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


class _StepSize:
    """Counts what all compares of a transaction have read since the last yield: many short ones add up too."""

    __slots__ = ("_keys", "_read_bytes")

    def __init__(self) -> None:
        self._keys = self._read_bytes = 0

    def is_full_after(self, state: KeyState | None, work: int = 1) -> bool:
        self._keys += work if state is None else key_work(state.key)
        self._read_bytes += 0 if state is None else len(state.value)
        if self._keys < KEYS_PER_STEP and self._read_bytes < BYTES_PER_STEP:
            return False
        self._keys = self._read_bytes = 0
        return True


def _holds_for_interval(
    view: View, compare: rpc_pb2.Compare, charge: ChargeCompare | None, step: _StepSize
) -> Steps[bool]:
    """Each step seeks its first key again, because the view may read from another transaction by then."""
    with_value = needs_value(compare)
    if charge is not None:
        charge(compare, 0)
    if step.is_full_after(None, walk_overhead(compare.key, compare.range_end)):
        yield
    start, any_key, holds = compare.key, False, True
    while holds:
        for state in view.states(start, compare.range_end, with_value=with_value):
            if state.version:
                any_key, holds = True, _compare_key(compare, state)
            if step.is_full_after(state):
                start = state.key + b"\x00"
                break
            if not holds:
                return False
        else:
            return any_key or _compare_key(compare, None)
        yield
    return False


def needs_value(compare: rpc_pb2.Compare) -> bool:
    return compare.target == _VALUE


_MISSING: Final = KeyState(b"", 0, 0, 0, b"", 0)


def _compare_key(compare: rpc_pb2.Compare, record: KeyState | None) -> bool:
    """The result for one key. `record` None: for a missing key, and so for an interval without keys. Its numbers are 0,
    and every comparison of its value is false, even NOT_EQUAL."""
    target: int = compare.target
    held, difference = _MISSING if record is None else record, 0
    if target == _MOD:
        difference = held.mod - compare.mod_revision
    elif target == _CREATE:
        difference = held.create - compare.create_revision
    elif target == _VERSION:
        difference = held.version - compare.version
    elif target == _LEASE:
        difference = held.lease - compare.lease
    elif target == _VALUE:
        if record is None:
            return False
        value = compare.value
        difference = 0 if held.value == value else -1 if held.value < value else 1
    result: int = compare.result
    if result == _EQUAL:
        return difference == 0
    if result == _GREATER:
        return difference > 0
    if result == _LESS:
        return difference < 0
    return difference != 0 or result != _NOT_EQUAL  # like etcd, an unknown comparison is true


# --- running ----------------------------------------------------------------------------------------------------------


def run(writer: Writer, choice: Choice, responder: Responder, flush: Flush) -> Steps[bytes]:
    """Run the chosen operations. Returns the body of the TxnResponse, without its header."""
    parts = [responses.SUCCEEDED] if choice.succeeded else []
    for each in choice.branch:
        if isinstance(each, rpc_pb2.PutRequest):
            body = put(writer, each, responder)
            parts += (responses.put_op_head(writer.revision, len(body)), body)
            if each.ignore_value:  # it has copied a value of any size
                yield
        elif isinstance(each, rpc_pb2.RangeRequest):
            chunks = yield from _range(writer, each, responder)
            parts += (responses.range_op_head(writer.revision, sum(map(len, chunks))), *chunks)
        elif isinstance(each, rpc_pb2.DeleteRangeRequest):
            body = yield from delete(writer, each, responder, flush)
            parts += (responses.delete_op_head(writer.revision, len(body)), body)
        else:
            body = yield from run(writer, each, responder, flush)
            parts += (responses.txn_op_head(len(body)), body)
        if responder.ends_step(BYTES_PER_STEP, _OPERATION_BYTES):
            yield
    return b"".join(parts) if responder.is_building else b""


def _range(writer: Writer, request: rpc_pb2.RangeRequest, responder: Responder) -> Steps[list[bytes]]:
    if not responder.is_building:
        return []
    scan = writer.scan(RangeQuery.from_request(request))
    for _ in scan.steps():
        if not responder.fits(scan.held_bytes):
            break
        yield
    if request.range_end:  # also after a short one: a transaction may have thousands
        yield
    return list(scan.chunks()) if responder.take(scan.held_bytes) else []


def put(writer: Writer, request: rpc_pb2.PutRequest, responder: Responder) -> bytes:
    """Write a key. Returns the body of the PutResponse: the previous KeyValue, if requested."""
    prev = writer.put_with(
        request.key,
        None if request.ignore_value else request.value,
        None if request.ignore_lease else request.lease,
    )
    return _previous(writer, prev, responder) if prev is not None and request.prev_kv else b""


def delete(writer: Writer, request: rpc_pb2.DeleteRangeRequest, responder: Responder, flush: Flush) -> Steps[bytes]:
    """Delete a key or an interval. Returns the body of the DeleteRangeResponse: the count and, if requested, the
    deleted KeyValues."""
    count = 0
    prev_kvs: list[bytes] = []
    for deleted in writer.delete_in_steps(request.key, request.range_end):
        count += len(deleted)
        if request.range_end:
            flush()
            yield
        for revision in deleted if request.prev_kv and responder.is_building else ():
            encoded_kv = _previous(writer, revision, responder)
            prev_kvs.append(responses.as_prev_kv(encoded_kv))
            if responder.ends_step(BYTES_PER_STEP):
                yield
    return responses.delete_body(count, prev_kvs) if responder.is_building else b""


def _previous(writer: Writer, revision: bytes, responder: Responder) -> bytes:
    if not responder.is_building:
        return b""
    encoded_kv = writer.encoded_kv(revision)
    return encoded_kv if responder.take(len(encoded_kv)) else b""
