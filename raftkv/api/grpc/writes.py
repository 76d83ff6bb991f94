"""Proposes writes that may be expensive: those that return stored data, scan the store, or have very many operations.

A proposed write is applied by all members, whatever its response costs this one. So everything that may delay or reject
it happens first, in steps: its response is measured, and waits for a share of the budget (docs/reference/limits.md).
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Final

from raftkv.api import errors
from raftkv.api.errors import reject
from raftkv.api.grpc.long_read import wait_for
from raftkv.api.long_call import called_back, start_unary
from raftkv.api.txn_check import TxnSummary
from raftkv.fair_queue import FairQueue
from raftkv.observability.limit_hits import HITS, Limit
from raftkv.pb import rpc_pb2
from raftkv.scheduler import Signal
from raftkv.server.maintenance.list_budget import LARGE_BYTES, MAX_REPLY_BYTES
from raftkv.state.apply.batch import Kind
from raftkv.state.apply.quota import max_txn_cost, txn_cost
from raftkv.state.apply.response_size import ResponseSize, newest_bytes
from raftkv.state.apply.work import scans_too_much

if TYPE_CHECKING:
    from collections.abc import Callable, Generator

    from raftkv.api.context import ApiContext
    from raftkv.rpc.service import Call
    from raftkv.scheduler import Job
    from raftkv.state.apply.results import Result

LONG_TXNS: Final = 2
"""Transactions with very many operations that are checked at a time. Parsed, each may take 100 MB."""
MAX_WAITING_TXNS: Final = 10_000
SPACE_RETRY_S: Final = 0.1


class Writes:
    def __init__(self, context: ApiContext) -> None:
        self._context = context
        self._node = context.node
        self._store, self._backend = context.node.store, context.node.backend
        self._quota = context.node.quota
        self._waiting_bytes = 0
        self._long_txns = FairQueue(LONG_TXNS, MAX_WAITING_TXNS, slots_per_flow=1)

    def lacks_space(self, txn: rpc_pb2.TxnRequest, message: bytes) -> bool:
        """Far from the quota, the exact cost does not matter."""
        return max_txn_cost(len(message)) >= self._quota.headroom_bytes and not self._quota.allows(txn_cost(txn))

    def delay(self, call: Call, message: bytes, handle: Callable[[], None]) -> None:
        """Calls `handle` once the quota no longer delays writes, if the client still waits."""
        self._start(call, message, self._delayed(handle))

    def _delayed(self, handle: Callable[[], None]) -> Job:
        while self._quota.delays_writes():
            yield SPACE_RETRY_S
        handle()

    def propose_with_key(self, call: Call, kind: int, message: bytes, key: bytes, operations: int = 1) -> None:
        """For a write that returns one key at most. Writes in flight may give that key a value like its own."""
        size_bytes = max(newest_bytes(self._store, self._backend.read(), key), len(message))
        if size_bytes <= LARGE_BYTES:
            self._context.propose(call, kind, message, operations=operations)
        else:
            self._start(call, message, self._propose_large(call, kind, message, operations, size_bytes))

    def propose_delete(self, call: Call, request: rpc_pb2.DeleteRangeRequest, message: bytes) -> None:
        """For an interval."""
        txn = rpc_pb2.TxnRequest(success=[rpc_pb2.RequestOp(request_delete_range=request)])
        self._start(
            call, message, self._check_and_propose(call, Kind.DELETE_RANGE, message, txn, TxnSummary.of(txn, 1))
        )

    def propose_txn(self, call: Call, txn: rpc_pb2.TxnRequest, message: bytes, summary: TxnSummary) -> None:
        if summary.scans or summary.returned_keys > 1:
            self._start(call, message, self._check_and_propose(call, Kind.TXN, message, txn, summary))
        elif summary.returned_keys:
            self.propose_with_key(call, Kind.TXN, message, summary.returned_key, summary.operations)
        else:
            self._context.propose(call, Kind.TXN, message, operations=summary.operations)

    def propose_long_txn(self, call: Call, message: bytes) -> None:
        """For one that is not validated yet. It is parsed again in its turn."""
        self._start(call, message, self._long_txn(call, message))

    def _start(self, call: Call, message: bytes, job: Job) -> None:
        """With a leader, waiting writes soon get their turn, so none is rejected. Without one, this bounds those that
        flow control does not hold back, such as the gateway's."""
        if self._node.leader_id or self._waiting_bytes + len(message) <= self._node.config.max_queue_bytes:
            start_unary(self._node.scheduler, call, self._counted(len(message), job))
        else:
            HITS.add(Limit.WRITE_BYTES)
            reject(call, errors.TOO_MANY_REQUESTS)

    def _counted(self, size_bytes: int, job: Job) -> Job:
        self._waiting_bytes += size_bytes
        try:
            yield from job
        finally:
            self._waiting_bytes -= size_bytes

    def _long_txn(self, call: Call, message: bytes) -> Job:
        with (yield from self._long_txns.wait(call)) as ticket:
            if not ticket.has_slot:
                reject(call, errors.TOO_MANY_REQUESTS)
                return
            txn = rpc_pb2.TxnRequest.FromString(message)
            if self.lacks_space(txn, message):
                self._context.reject_no_space(call)
                return
            summary = TxnSummary()
            yield from summary.check(txn, self._node.config.max_txn_ops)
            if summary.error is not None:
                reject(call, summary.error)
                return
            size_bytes = yield from self._check(call, Kind.TXN, message, txn, summary)
            del txn
        if size_bytes is not None:
            yield from self._propose(call, Kind.TXN, message, summary, size_bytes)

    def _check_and_propose(
        self, call: Call, kind: int, message: bytes, txn: rpc_pb2.TxnRequest, summary: TxnSummary
    ) -> Job:
        size_bytes = yield from self._check(call, kind, message, txn, summary)
        if size_bytes is not None:
            yield from self._propose(call, kind, message, summary, size_bytes)

    def _check(
        self, call: Call, kind: int, message: bytes, txn: rpc_pb2.TxnRequest, summary: TxnSummary
    ) -> Generator[Signal | float | None, None, int | None]:
        """Returns the size of the response, or None after rejecting the call. Raises TooManyRanges."""
        store, read = self._store, self._backend.read
        if summary.scans and (yield from scans_too_much(store, read, txn)):
            reject(call, errors.TXN_SCANS_TOO_MUCH)
            return None
        if summary.deletes_interval or summary.returned_keys:
            # Apply checks permissions again. But a caller without them must not have data measured, or raise an alarm.
            # A rejection ends the call, and with it the job.
            yield from called_back(partial(self._context.authorise_write, call, kind, message))
        if not summary.returned_keys:
            return 0
        size = ResponseSize(store, read, self._node.list_budget.max_txn_bytes(can_wait=True), MAX_REPLY_BYTES)
        return (yield from size.of_txn(txn))

    def _propose(self, call: Call, kind: int, message: bytes, summary: TxnSummary, size_bytes: int) -> Job:
        if summary.deletes_interval and not self._context.has_space_to_delete(call, kind, message):
            return
        if size_bytes <= LARGE_BYTES:
            self._context.propose(call, kind, message, operations=summary.operations)
        else:
            yield from self._propose_large(call, kind, message, summary.operations, size_bytes)

    def _propose_large(self, call: Call, kind: int, message: bytes, operations: int, size_bytes: int) -> Job:
        share = self._node.list_budget.promise(size_bytes, call.flow)
        try:
            yield from wait_for(share)
        except GeneratorExit:
            share.close()
            raise
        call.when_closed(share.close)

        def finish(call: Call, result: Result) -> None:
            self._context.finish(call, result, share)

        self._context.propose(call, kind, message, finish, operations)
