"""KV.RangeStream (etcd 3.7): a Range response, sent in chunks as they are read.

Every chunk carries keys; the header, `more` and the count come with the last one. A slow client gets the next chunk, at
the same revision, when it has read the previous one. At most one chunk is read ahead, and no database pages are held,
so the revision may be compacted before the end, as in etcd. Each chunk of a large response waits for its own share of
the budget of bytes in flight.

Any other sort order, or a filter, needs the whole result before the first key can be sent. etcd and raftkv then return
UNIMPLEMENTED, and clients fall back to Range. The exception is a sort target without a sort order: etcd sorts each
chunk separately, so keys may be repeated or skipped. raftkv reads it as a Range, and sends that response in chunks.
"""

from __future__ import annotations

from functools import partial
from itertools import chain
from typing import TYPE_CHECKING, Final

from raftkv.api.errors import Status, reject, status_of
from raftkv.api.grpc.long_read import LongRead, first_step, on_snapshot, wait_for
from raftkv.api.long_call import rejecting, run_for
from raftkv.api.readers import GuardedCall
from raftkv.api.registry_counts import ROOT
from raftkv.api.txn_check import check_range
from raftkv.pb import rpc_pb2
from raftkv.pb.responses import range_stream_response, range_tail
from raftkv.rpc.codes import Code
from raftkv.scheduler import Signal
from raftkv.server.maintenance.list_budget import LARGE_BYTES
from raftkv.state.mvcc.query import RangeQuery
from raftkv.state.mvcc.scan import BYTES_PER_STEP

if TYPE_CHECKING:
    from raftkv.api.context import ApiContext
    from raftkv.rpc.service import Call, Release
    from raftkv.scheduler import Job, Task
    from raftkv.server.maintenance.list_budget import BudgetShare
    from raftkv.state.auth.identity import Identity
    from raftkv.state.mvcc.chunk import Chunk
    from raftkv.state.mvcc.scan import RangeScan
    from raftkv.steps import Steps

NO_ORDERS: Final = Status(Code.UNIMPLEMENTED, "RangeStream does not support custom sort orders")
NO_FILTERS: Final = Status(Code.UNIMPLEMENTED, "RangeStream does not support revision filters")


class RangeStream:
    """The receiver of one RangeStream call."""

    __slots__ = ("_call", "_closed", "_context", "_node", "_task", "_unsent", "_writable")

    def __init__(self, context: ApiContext, call: Call) -> None:
        self._context = context
        self._node = context.node
        self._call = GuardedCall(context.readers, call)
        self._task: Task | None = None
        self._unsent: list[tuple[Chunk, BudgetShare | None]] = []
        self._writable = Signal()
        self._closed = False

    def on_message(self, message: bytes) -> None:
        context, call = self._context, self._call
        request = context.parse(call, rpc_pb2.RangeRequest.FromString, message)
        if request is None:
            return
        key, range_end = request.key, request.range_end
        count = context.registry["RangeStream"].note(key, len(message)) if key.startswith(ROOT) else None

        def check(identity: Identity) -> None:
            context.auth.check_read(identity, key, range_end)

        def on_confirmed(_call: Call, error: Exception | None) -> None:
            if error is not None:
                reject(call, status_of(error))
            else:
                run_for(call, authorise)

        def authorise() -> None:
            if not self._closed:
                read = LongRead(context, call, count, check)
                context.authorise(call, check, partial(self._start, read), request)

        rejection = check_range_stream(request)
        if rejection is not None:
            reject(call, rejection)
        elif request.serializable:
            on_confirmed(call, None)
        else:
            context.linearizable(on_confirmed, call)

    def on_half_close(self) -> None: ...

    def on_writable(self) -> None:
        self._writable.notify()

    def on_closed(self) -> None:
        self._closed = True
        self._call.on_closed()
        if self._task is not None:
            self._task.cancel()

    def _start(self, read: LongRead, request: rpc_pb2.RangeRequest) -> None:
        self._call.require(read.check, self._context.identity(self._call).user)
        query = RangeQuery.from_request(request)
        is_paged = query.by_key and not query.count_only
        job = self._read_pages(read, query) if is_paged else self._read_whole(read, query)
        self._task = self._node.scheduler.start(rejecting(self._call, job), self._call.flow)
        if self._closed:  # while it waited for the read index, or in the first step
            self._task.cancel()

    def _scan(self, query: RangeQuery) -> RangeScan:
        return self._node.store.scan(self._node.backend.read(), query)

    # --- a count, or another order: read as a Range -------------------------------------------------------------------

    def _read_whole(self, read: LongRead, query: RangeQuery) -> Job:
        scan = self._scan(query)
        finishing = read.finish(scan, first_step(scan), partial(self._scan, query), self._send_all)
        del scan  # it is dropped if the read has to wait
        yield from finishing

    def _send_all(self, chunks: list[bytes], release: Release) -> None:
        """The header comes with the last keys, `more` and the count."""
        header, *body = chunks
        for chunk in filter(None, body[:-2]):
            self._call.send_counted(range_stream_response(chunk), release)
        self._call.send_counted(range_stream_response(header, *body[-2:]), release)
        self._call.finish()

    # --- key order: sent as they are read -----------------------------------------------------------------------------

    def _read_pages(self, read: LongRead, query: RangeQuery) -> Job:
        """A chunk that the thread decompresses is sent in the next step, after reading the next one."""
        store, backend, budget = self._node.store, self._node.backend, self._node.list_budget
        header, pages = self._context.header_now(), store.pages(query)
        share: BudgetShare | None = None  # for the next chunk. A small first one needs none
        unsent = self._unsent
        try:
            while True:
                chunk = pages.next(backend.read())
                if share is None and chunk.size_bytes > LARGE_BYTES:
                    share = budget.acquire(chunk.size_bytes, self._call.flow)
                    if not share.granted:  # nothing is sent yet, so drop these keys and restart later
                        del chunk
                        yield from wait_for(share)
                        header, pages = self._context.header_now(), store.pages(query)
                        continue
                if chunk.size_bytes or pages.done:
                    unsent.append((chunk, share))
                    share = None
                if pages.done:
                    break
                keep = 1 if chunk.start() else 0
                del chunk
                yield self._send_unsent(read, keep)
                if share is None and pages.returned:
                    share = budget.acquire(BYTES_PER_STEP, self._call.flow)
                    if unsent and not share.granted:  # it may be waiting for the share of that chunk
                        yield self._send_unsent(read, keep=0)
                    yield from wait_for(share)
            if len(unsent) > 1:
                yield self._send_unsent(read, keep=1)
            left = (yield from self._count(pages.rest())) if pages.limit_reached else 0
            self._send_next(read, header, range_tail(left > 0, pages.returned + left))
            self._call.finish()
        finally:
            for each in filter(None, [share, *(held for _, held in unsent)]):
                each.close()
            unsent.clear()

    def _count(self, query: RangeQuery) -> Steps[int]:
        """This may pin a snapshot: how long it takes does not depend on the client."""
        while True:
            scan = self._scan(query)
            yield from on_snapshot(self._node.backend, scan, first_step(scan))
            if scan.is_done:
                return scan.result().total

    def _send_unsent(self, read: LongRead, keep: int) -> Signal | None:
        """Send all but the last `keep` chunks. Returns what to wait for if the client is not keeping up."""
        is_writable = True
        while len(self._unsent) > keep:
            is_writable = self._send_next(read)
        return None if is_writable else self._writable

    def _send_next(self, read: LongRead, header: bytes = b"", tail: bytes = b"") -> bool:
        """Returns False if the client is not keeping up."""
        chunk, share = self._unsent[0]
        message = range_stream_response(header, *chain(*chunk.finish_parts()), tail)
        del self._unsent[0]  # only now, so that the share is closed if the chunk is corrupt
        read.note_sent(len(message), share)
        return self._call.send(message) if share is None else self._call.send_counted(message, share.release)


def check_range_stream(request: rpc_pb2.RangeRequest) -> Status | None:
    """The checks of a Range, and that the result can be sent as it is read."""
    rejection = check_range(request)
    if rejection is not None:
        return rejection
    query = RangeQuery.from_request(request)
    if request.sort_order != rpc_pb2.RangeRequest.NONE and not query.by_key:
        return NO_ORDERS
    return NO_FILTERS if query.filters is not None else None
