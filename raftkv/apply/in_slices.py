"""Runs requests that may affect many keys in short steps.

Each function is a generator. It has the same result as the function of the same name in `txn` or `applier`, but yields
regularly, so that the server can do other work. Meanwhile, reads see the state before the entry, and nothing else may
write.
"""

from __future__ import annotations

from collections.abc import Callable, Generator
from typing import TYPE_CHECKING, Any, Final, TypeAlias, TypeVar

from raftkv.apply import txn as transactions
from raftkv.apply.txn import Choice

if TYPE_CHECKING:
    from raftkv.apply.responder import Responder
    from raftkv.apply.txn import View
    from raftkv.mvcc import Writer
    from raftkv.pb import rpc_pb2

T = TypeVar("T")
Steps: TypeAlias = Generator[None, None, T]
Settle: TypeAlias = Callable[[], None]
"""Called after every step that has written, to update leases and watchers."""

SLICE_KEYS: Final = 1000
"""Keys that a compare reads in one step."""
SLICE_BYTES: Final = 1 << 20
"""Bytes of compared or deleted values that are read in one step. The last one may exceed it."""
LARGE_VALUE_BYTES: Final = 16 << 10
"""A step ends after the compare of a single value of this size."""


def delete(writer: Writer, request: rpc_pb2.DeleteRangeRequest, responder: Responder, settle: Settle) -> Steps[bytes]:
    if not request.range_end:
        return transactions.delete(writer, request, responder)
    count, prev_kvs = 0, list[bytes]()
    for deleted in writer.delete_in_slices(request.key, request.range_end):
        count += len(deleted)
        settle()
        yield
        if request.prev_kv and responder.is_building:
            read_bytes = 0
            for revision in deleted:
                prev_kvs.append(transactions.prev_kv(writer, revision, responder))
                read_bytes += len(prev_kvs[-1])
                if read_bytes >= SLICE_BYTES:
                    read_bytes = 0
                    yield
    return transactions.delete_body(count, prev_kvs) if responder.is_building else b""


# --- transactions -----------------------------------------------------------------------------------------------------


def choose(view: View, txn: rpc_pb2.TxnRequest) -> Steps[Choice]:
    succeeded = True
    for compare in txn.compare:
        succeeded = yield from _holds(view, compare)
        if not succeeded:
            break
    steps: list[tuple[str, Any]] = []
    for op in txn.success if succeeded else txn.failure:
        field = op.WhichOneof("request")
        assert field is not None, "validation refuses an empty operation"
        message = getattr(op, field)
        steps.append((field, (yield from choose(view, message)) if field == "request_txn" else message))
    return Choice(succeeded, steps)


def _holds(view: View, compare: rpc_pb2.Compare) -> Steps[bool]:
    """Each step looks for its first key anew, because the view may read from another transaction by then."""
    if not compare.range_end:
        record = view.get(compare.key, with_value=transactions.needs_value(compare))
        if record is not None and len(record.value) >= LARGE_VALUE_BYTES:
            yield
        return transactions.compare_key(compare, record)
    start, found = compare.key, 0
    while True:
        read_bytes = 0
        for state in view.states(start, compare.range_end, with_value=transactions.needs_value(compare)):
            if not transactions.compare_key(compare, state):
                return False
            found += 1
            read_bytes += len(state.value)
            if found % SLICE_KEYS == 0 or read_bytes >= SLICE_BYTES:
                start = state.key + b"\x00"
                break
        else:
            return found > 0 or transactions.compare_key(compare, None)
        yield


def run(writer: Writer, choice: Choice, responder: Responder, settle: Settle) -> Steps[bytes]:
    responses: list[bytes] = []
    for field, message in choice.steps:
        if field == "request_txn":
            response = transactions.txn_response((yield from run(writer, message, responder, settle)))
        elif field == "request_delete_range":
            response = transactions.delete_response(writer, (yield from delete(writer, message, responder, settle)))
        elif field == "request_range":
            response = yield from _range(writer, message, responder)
        else:
            response = transactions.put_response(writer, message, responder)
            if message.ignore_value:  # it has copied a value of any size
                yield
        responses.append(response)
    return transactions.body(choice, responses) if responder.is_building else b""


def _range(writer: Writer, request: rpc_pb2.RangeRequest, responder: Responder) -> Steps[bytes]:
    if not responder.is_building:
        return b""
    scan = transactions.scan(writer, request)
    while not scan.step() and responder.fits(scan.held_bytes):
        yield
    return transactions.range_response(writer, scan, responder)
