"""etcdserverpb.KV: proposes writes, and serves reads from the store.

Only validation and responses are here. The node replicates writes and confirms reads; `apply` executes writes.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any

from raftkv.api.errors import reject, reject_if_corrupt, status_of
from raftkv.api.grpc.long_read import KeyRead, LongRead
from raftkv.api.grpc.range_stream import RangeStream
from raftkv.api.grpc.writes import Writes
from raftkv.api.long_call import start_unary
from raftkv.api.registry_counts import ROOT
from raftkv.api.txn_check import TxnSummary, check_put, check_range, is_long_txn
from raftkv.pb import rpc_pb2
from raftkv.rpc.service import CallContext
from raftkv.server.maintenance.list_budget import LARGE_BYTES
from raftkv.state.apply.access import check_range as check_range_access
from raftkv.state.apply.access import check_txn as check_txn_access
from raftkv.state.apply.batch import Kind
from raftkv.state.apply.quota import put_cost, txn_cost
from raftkv.state.apply.read_only_txn import ReadOnlyTxn
from raftkv.state.apply.results import Response, Result
from raftkv.state.mvcc.errors import MvccError
from raftkv.state.mvcc.query import RangeQuery

if TYPE_CHECKING:
    from collections.abc import Callable

    from raftkv.api.context import ApiContext, Handlers
    from raftkv.api.grpc.long_read import Scan
    from raftkv.api.readers import IdentityCheck
    from raftkv.api.registry_counts import PrefixCount
    from raftkv.rpc.service import Call
    from raftkv.state.apply.access import Caller
    from raftkv.state.mvcc.scan import RangeScan
    from raftkv.steps import Steps


class _Read(CallContext):
    """A Range, or a read-only Txn."""

    __slots__ = ("count", "is_txn", "request")

    def __init__(self, call: Call, request: Any, count: PrefixCount | None, is_txn: bool) -> None:
        self.call = call
        self.request = request
        self.count = count
        """Where to count the bytes of the response."""
        self.is_txn = is_txn


class KV:
    """A read goes through three steps: *confirmed* (this member's store is new enough), *authorised*, and *scanned*,
    which produces the response. A large response is finished by `LongRead`."""

    __slots__ = (
        "_auth",
        "_backend",
        "_context",
        "_deletions",
        "_linearizable",
        "_max_txn_ops",
        "_node",
        "_puts",
        "_quota",
        "_ranges",
        "_store",
        "_txns",
        "_writes",
    )

    def __init__(self, context: ApiContext) -> None:
        node = context.node
        self._context = context
        self._auth = context.auth
        self._node = node
        self._store, self._backend, self._linearizable = node.store, node.backend, context.linearizable
        self._quota = node.quota
        self._max_txn_ops = node.config.max_txn_ops
        self._writes = Writes(context)
        counts = context.registry
        self._puts, self._deletions, self._txns = counts["Put"], counts["DeleteRange"], counts["Txn"]
        self._ranges = counts["Range"]

    def handlers(self) -> Handlers:
        return {
            "etcdserverpb.KV/Range": self.range,
            "etcdserverpb.KV/RangeStream": self.range_stream,
            "etcdserverpb.KV/Put": self.put,
            "etcdserverpb.KV/DeleteRange": self.delete_range,
            "etcdserverpb.KV/Txn": self.txn,
            "etcdserverpb.KV/Compact": self.compact,
        }

    # --- writes -------------------------------------------------------------------------------------------------------

    def put(self, call: Call, request: rpc_pb2.PutRequest, message: bytes) -> None:
        if self._quota.delays_writes():
            self._writes.delay(call, message, partial(self.put, call, request, message))
            return
        key = request.key
        if key.startswith(ROOT):
            self._puts.note(key, len(message))
        if not self._quota.allows(put_cost(request)):
            self._context.reject_no_space(call)
        elif (error := check_put(request)) is not None:
            reject(call, error)
        elif request.prev_kv:
            self._writes.propose_with_key(call, Kind.PUT, message, key)
        else:
            self._context.propose(call, Kind.PUT, message)

    def delete_range(self, call: Call, request: rpc_pb2.DeleteRangeRequest, message: bytes) -> None:
        if request.key.startswith(ROOT):
            self._deletions.note(request.key, len(message))
        if request.prev_kv and request.range_end:
            self._writes.propose_delete(call, request, message)
        elif request.prev_kv:
            self._writes.propose_with_key(call, Kind.DELETE_RANGE, message, request.key)
        elif request.range_end:
            self._context.propose_deletion(call, Kind.DELETE_RANGE, message)
        else:
            self._context.propose(call, Kind.DELETE_RANGE, message)

    def txn(self, call: Call, request: rpc_pb2.TxnRequest, message: bytes) -> None:
        if self._quota.delays_writes() and txn_cost(request):
            self._writes.delay(call, message, partial(self.txn, call, request, message))
            return
        # A Kubernetes API server writes the one key that it compares, so that key identifies the resource.
        compares = request.compare
        if compares and (key := compares[0].key).startswith(ROOT):
            self._txns.note(key, len(message))
        if is_long_txn(request, len(message), self._max_txn_ops):
            self._writes.propose_long_txn(call, message)
            return
        if self._writes.lacks_space(request, message):  # etcd checks that before it validates the request
            self._context.reject_no_space(call)
            return
        summary = TxnSummary.of(request, self._max_txn_ops)
        if summary.error is not None:
            reject(call, summary.error)
        elif not summary.is_read_only:
            self._writes.propose_txn(call, request, message, summary)
        elif summary.is_serializable:
            self._on_confirmed(_Read(call, request, None, is_txn=True), None)
        else:
            self._linearizable(self._on_confirmed, _Read(call, request, None, is_txn=True))

    def compact(self, call: Call, request: rpc_pb2.CompactionRequest, message: bytes) -> None:
        if request.physical:
            self._context.propose(call, Kind.COMPACT, message, self._finish_physical)
        else:
            self._context.propose(call, Kind.COMPACT, message)

    def _finish_physical(self, call: Call, result: Result) -> None:
        """The response waits until this member has deleted what the compaction made unreadable."""
        if isinstance(result, Response):
            self._node.compactor.when_finished(lambda: self._context.finish(call, result))
        else:
            self._context.finish(call, result)

    # --- reads --------------------------------------------------------------------------------------------------------

    def range(self, call: Call, request: rpc_pb2.RangeRequest, message: bytes) -> None:
        key = request.key
        count = self._ranges.note(key, len(message)) if key.startswith(ROOT) else None
        rejection = check_range(request)
        if rejection is not None:
            reject(call, rejection)
        elif request.serializable:
            self._on_confirmed(_Read(call, request, count, is_txn=False), None)
        else:
            self._linearizable(self._on_confirmed, _Read(call, request, count, is_txn=False))

    def range_stream(self, call: Call) -> RangeStream:
        return RangeStream(self._context, call)

    def _on_confirmed(self, read: _Read, error: Exception | None) -> None:
        """`error`: why the read cannot be linearizable."""
        if error is not None:
            reject(read.call, status_of(error))
        elif (flow := read.call.flow) is None:
            self._authorise(read)
        else:  # one round confirms the reads of all connections together
            flow.run(self._authorise, read)

    def _authorise(self, read: _Read) -> None:
        if read.call.cancelled:
            return
        if self._auth.enabled:
            self._context.authorise(read.call, self._access(read), self._scan, read)
        else:
            self._scan(read)

    def _access(self, read: _Read) -> IdentityCheck:
        check: Callable[[Caller, Any], None] = check_txn_access if read.is_txn else check_range_access
        return lambda identity: check(self._context.caller(identity), read.request)

    def _scan(self, read: _Read) -> None:
        call = read.call
        header = self._context.header_now()
        try:
            body = self._scan_txn(read) if read.is_txn else self._scan_range(read)
        except MvccError as rejection:
            reject(call, status_of(rejection))
            return
        except Exception as failure:
            reject_if_corrupt(call, failure)
            raise
        if body is not None:
            call.reply(header + body)
            if read.count is not None:
                read.count.sent_bytes += len(header) + len(body)

    def _scan_range(self, read: _Read) -> bytes | None:
        """The response without its header, or None if `LongRead` sends it."""
        query = RangeQuery.from_request(read.request)
        if query.point:
            body = self._store.range(self._backend.read(), query).body
            if len(body) <= LARGE_BYTES or read.call.flow is None:
                return body
            key = KeyRead(self._backend.read(), body)
            self._finish_long(read, key, key.steps(), partial(self._read_key, query))
            return None
        scan = self._start_range(query)
        steps = scan.steps()
        next(steps, None)
        if scan.is_done and scan.held_bytes <= LARGE_BYTES:
            return scan.result().body
        self._finish_long(read, scan, steps, partial(self._start_range, query))
        return None

    def _scan_txn(self, read: _Read) -> bytes | None:
        """Like `_scan_range`."""
        scan = self._start_txn(read.request)
        steps = scan.steps()
        next(steps, None)
        if scan.is_done and scan.held_bytes <= LARGE_BYTES:
            return b"".join(scan.chunks())
        self._finish_long(read, scan, steps, partial(self._start_txn, read.request))
        return None

    def _read_key(self, query: RangeQuery) -> KeyRead:
        return KeyRead(self._backend.read(), self._store.range(self._backend.read(), query).body)

    def _start_range(self, query: RangeQuery) -> RangeScan:
        return self._store.scan(self._backend.read(), query)

    def _start_txn(self, request: rpc_pb2.TxnRequest) -> ReadOnlyTxn:
        max_bytes = self._node.list_budget.max_txn_bytes(can_wait=True)
        return ReadOnlyTxn(self._store, self._backend.read(), request, max_bytes)

    def _finish_long(self, read: _Read, scan: Scan, steps: Steps[None], new_scan: Callable[[], Scan]) -> None:
        """The first step of `scan` has shown that the response is, or may become, a large one."""
        call = read.call
        long_read = LongRead(self._context, call, read.count, self._access(read))
        start_unary(self._node.scheduler, call, long_read.finish(scan, steps, new_scan, call.reply_in_parts))
