"""KV.RangeStream, of etcd 3.7: the answer of a Range, sent in pieces as they are read.

Every piece carries keys; header, `more` and count come with the last one. A slow client gets the next piece when it has
taken the one before, as of the same revision. Nothing is kept meanwhile: neither memory nor pages of the store. So the
revision may be compacted before the end, as with etcd. Each piece of a large answer has its own share of the budget of
bytes in flight, and waits for it like any other large answer.

Another order, or a filter, needs the whole answer before the first key can be sent. etcd and raftkv answer
UNIMPLEMENTED then, and clients use Range. An exception is a sort target without a sort order: see `ordered_stream`.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final, TypeAlias

from raftkv.api.errors import Status, refuse, status_of
from raftkv.api.ordered_stream import RANGE_RESPONSE, OrderedStream
from raftkv.api.registry_counts import ROOT
from raftkv.api.txn_check import check_range
from raftkv.backend import BackendError
from raftkv.mvcc import MvccError, RangeQuery
from raftkv.mvcc.scan import SLICE_BYTES
from raftkv.pb import rpc_pb2
from raftkv.pb.splice import framed, varint
from raftkv.rpc.codes import Code
from raftkv.server.errors import TooManyRequests
from raftkv.server.upkeep.list_budget import LARGE_BYTES

if TYPE_CHECKING:
    from raftkv.api.context import ApiContext
    from raftkv.api.long_read import ReadParts
    from raftkv.api.registry_counts import PrefixCount
    from raftkv.auth import Identity
    from raftkv.backend import ReadPin
    from raftkv.mvcc import RangePages, RangeScan
    from raftkv.rpc.service import Call
    from raftkv.server.upkeep.list_budget import BudgetShare

ReadWhole: TypeAlias = "Callable[[tuple[Any, rpc_pb2.RangeRequest, PrefixCount | None], Exception | None], None]"
"""`KV.on_range_confirmed`."""

NO_ORDERS: Final = Status(Code.UNIMPLEMENTED, "RangeStream does not support custom sort orders")
NO_FILTERS: Final = Status(Code.UNIMPLEMENTED, "RangeStream does not support revision filters")

# Encoded field tags of RangeResponse.
_MORE: Final = b"\x18\x01"
_COUNT: Final = b"\x20"


class RangeStream:
    """The receiver of one RangeStream call, and its task among the slices while there is something to send."""

    __slots__ = (
        "_call",
        "_closed",
        "_context",
        "_count_of_prefix",
        "_counting",
        "_header",
        "_last",
        "_ordered",
        "_pages",
        "_parts",
        "_pin",
        "_read_whole",
        "_request",
        "_restarts",
        "_share",
        "_waits_for_client",
    )

    def __init__(self, context: ApiContext, parts: ReadParts, call: Call, read_whole: ReadWhole) -> None:
        """`read_whole`: how a Range is served, once it is known whether it may be."""
        self._context = context
        self._parts = parts
        self._call = call
        self._read_whole = read_whole
        self._ordered: OrderedStream | None = None
        self._request: rpc_pb2.RangeRequest | None = None
        self._restarts = False
        """There was no room for the first piece, so it was dropped. Read it again when there is room."""
        self._share: BudgetShare | None = None
        """For the next piece. May still wait for room."""
        self._pages: RangePages | None = None
        self._header = b""
        """Its revision is the one that was current when the read began."""
        self._last = b""
        """The last keys, which are sent together with the count."""
        self._counting: RangeScan | None = None
        self._pin: ReadPin | None = None
        """Held only while the rest is counted: how long that takes does not depend on the client."""
        self._waits_for_client = False
        self._closed = False
        self._count_of_prefix: PrefixCount | None = None

    def on_message(self, message: bytes) -> None:
        request = self._context.parse(self._call, rpc_pb2.RangeRequest.FromString, message)
        if request is None:
            return
        if request.key.startswith(ROOT):
            self._count_of_prefix = self._context.registry["RangeStream"].note(request.key, len(message))
        self._request = request
        refused = check_range_stream(request)
        if refused is not None:
            refuse(self._call, refused)
        elif not RangeQuery.from_request(request).by_key:
            self._ordered = OrderedStream(self._call)
            asked = (self._ordered, request, self._count_of_prefix)
            if request.serializable:
                self._read_whole(asked, None)
            else:
                self._parts.linearizable(self._read_whole, asked)
        elif request.serializable:
            self._on_confirmed((self._call, request), None)
        else:
            self._parts.linearizable(self._on_confirmed, (self._call, request))

    def _on_confirmed(self, asked: tuple[Call, rpc_pb2.RangeRequest], error: Exception | None) -> None:
        call, request = asked
        if error is not None:
            refuse(call, status_of(error))
        else:
            self._authorise(request)

    def _authorise(self, request: rpc_pb2.RangeRequest) -> None:
        def check(identity: Identity) -> None:
            self._context.auth.check_read(identity, request.key, request.range_end)

        self._context.authorise(self._call, check, self._scan, request)

    def _scan(self, request: rpc_pb2.RangeRequest) -> None:
        store, query = self._parts.store, RangeQuery.from_request(request)
        self._header = self._context.header(store.current_revision)
        try:
            if query.count_only:
                query = RangeQuery(request.key, request.range_end, revision=request.revision, count_only=True)
                self._count(query)
            else:
                self._pages = store.pages(query)
        except MvccError as refusal:
            refuse(self._call, status_of(refusal))
            return
        if self.step():  # most answers fit into one slice
            self._parts.scheduler.add(self)

    # --- slices -------------------------------------------------------------------------------------------------------

    def step(self) -> bool:
        # The rights may have changed since the last piece.
        if self._closed or not self._context.permits(self._call, self._context.auth.check_identity):
            return False
        if self._restarts:
            assert self._request is not None, "it has begun before"
            self._restarts = False
            self._authorise(self._request)
            return False
        try:
            return self._send_next() if self._counting is None else self._count_on()
        except (MvccError, BackendError, TooManyRequests) as failure:
            refuse(self._call, status_of(failure))
            return False

    def _has_share(self, size_bytes: int) -> bool:
        """False: this task is added again when there is room. Raises TooManyRequests."""
        if self._share is None:
            self._share = self._parts.budget.ask(size_bytes)
            self._share.on_room = lambda: self._parts.scheduler.add(self)
        return self._share.granted

    def _send_next(self) -> bool:
        assert self._pages is not None
        is_first = not self._pages.returned
        if not is_first and not self._has_share(SLICE_BYTES):
            return False
        kvs = self._pages.next(self._parts.backend.read())
        if is_first and len(kvs) > LARGE_BYTES and not self._has_share(len(kvs)):
            self._restarts = True
            return False
        if not self._pages.done:
            if kvs and not self._send(kvs):
                self._waits_for_client = True
            return not self._waits_for_client
        self._last = kvs
        if self._pages.is_cut:
            self._count(self._pages.rest())
            return self._count_on()
        self._finish(0)
        return False

    def _count(self, query: RangeQuery) -> None:
        self._counting = self._parts.store.scan(self._parts.backend.read(), query)

    def _count_on(self) -> bool:
        assert self._counting is not None
        if self._counting.step():
            self._finish(self._counting.result().total)
            return False
        if self._pin is None:
            self._pin = self._parts.backend.pin()
            self._counting.txn = self._pin.txn  # the same state: nothing was written since the first slice
        return True

    def _finish(self, left: int) -> None:
        """`left`: keys of the interval that are not returned."""
        returned = 0 if self._pages is None else self._pages.returned
        more = _MORE if left and self._pages is not None else b""
        count = _COUNT + varint(returned + left) if returned + left else b""
        self._send(self._header + self._last + more + count)
        self._call.finish()

    def _send(self, fields: bytes) -> bool:
        """`fields`: of a RangeResponse. False: the client does not keep up; wait for `on_writable`."""
        piece = framed(RANGE_RESPONSE, fields)
        if self._count_of_prefix is not None:
            self._count_of_prefix.sent_bytes += len(piece)
        share, self._share = self._share, None
        if share is None:
            return self._call.send(piece)
        share.sends(len(piece), self._call.cut_off)
        return self._call.send_counted(piece, share.release)

    # --- the client's side --------------------------------------------------------------------------------------------

    def on_half_close(self) -> None: ...

    def on_writable(self) -> None:
        if self._waits_for_client:
            self._waits_for_client = False
            self._parts.scheduler.add(self)

    def on_closed(self) -> None:
        self._closed = True
        if self._ordered is not None:
            self._ordered.on_closed()
        if self._share is not None:
            self._share.close()
        if self._pin is not None:
            self._pin.close()
            self._pin = None


def check_range_stream(request: rpc_pb2.RangeRequest) -> Status | None:
    """As for a Range; and the answer must be one that can be sent as it is read."""
    refused = check_range(request)
    if refused is not None:
        return refused
    query = RangeQuery.from_request(request)
    if request.sort_order != rpc_pb2.RangeRequest.NONE and not query.by_key:
        return NO_ORDERS
    return NO_FILTERS if query.filters is not None else None
