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
    from raftkv.mvcc import KeyState, Writer
    from raftkv.pb import rpc_pb2

T = TypeVar("T")
Steps: TypeAlias = Generator[None, None, T]
Settle: TypeAlias = Callable[[], None]
"""Called after every step that has written, to update leases and watchers."""

SLICE_KEYS: Final = 1000
"""Keys that compares read in one step."""
SLICE_BYTES: Final = 1 << 20
"""Bytes of compared or deleted values that are read in one step. The last one may exceed it."""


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


class _Step:
    """Counts what all compares of a transaction have read since the last yield: many short ones take long too."""

    __slots__ = ("_keys", "_read_bytes")

    def __init__(self) -> None:
        self._keys = self._read_bytes = 0

    def is_full_after(self, state: KeyState | None) -> bool:
        self._keys += 1
        self._read_bytes += 0 if state is None else len(state.value)
        if self._keys < SLICE_KEYS and self._read_bytes < SLICE_BYTES:
            return False
        self._keys = self._read_bytes = 0
        return True


def choose(view: View, txn: rpc_pb2.TxnRequest, step: _Step | None = None) -> Steps[Choice]:
    step = step or _Step()
    succeeded = True
    for compare in txn.compare:
        succeeded = yield from _holds(view, compare, step)
        if not succeeded:
            break
    steps: list[tuple[str, Any]] = []
    for op in txn.success if succeeded else txn.failure:
        field = op.WhichOneof("request")
        assert field is not None, "validation refuses an empty operation"
        message = getattr(op, field)
        steps.append((field, (yield from choose(view, message, step)) if field == "request_txn" else message))
    return Choice(succeeded, steps)


def _holds(view: View, compare: rpc_pb2.Compare, step: _Step) -> Steps[bool]:
    """Each step looks for its first key anew, because the view may read from another transaction by then."""
    with_value = transactions.needs_value(compare)
    if not compare.range_end:
        record = view.get(compare.key, with_value=with_value)
        if step.is_full_after(record):
            yield
        return transactions.compare_key(compare, record)
    start, any_key, holds = compare.key, False, True
    while holds:
        for state in view.states(start, compare.range_end, with_value=with_value):
            any_key, holds = True, transactions.compare_key(compare, state)
            if step.is_full_after(state):
                start = state.key + b"\x00"
                break
            if not holds:
                return False
        else:
            if step.is_full_after(None):  # the interval may have had tombstones only
                yield
            return any_key or transactions.compare_key(compare, None)
        yield
    return False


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
    for _ in scan.steps():
        if not responder.fits(scan.held_bytes):
            break
        yield
    if request.range_end:  # also after a short one: a transaction may have thousands
        yield
    return transactions.range_response(writer, scan, responder)
