"""A transaction that only reads. It needs no log entry, and reads one snapshot in short steps.

The caller must validate the request, and adds the header of the response.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

from raftkv.apply import in_slices
from raftkv.apply.responder import UNLIMITED
from raftkv.apply.txn import OP_RANGE, RESPONSES, SUCCEEDED, Snapshot, op_header
from raftkv.mvcc import MvccError, RangeQuery, RangeScan
from raftkv.mvcc.scan import SLICE_BYTES
from raftkv.pb.splice import varint

if TYPE_CHECKING:
    from collections.abc import Iterable

    from raftkv.apply.in_slices import Steps
    from raftkv.apply.txn import Choice
    from raftkv.backend import ReadTxn
    from raftkv.mvcc import Store
    from raftkv.pb import rpc_pb2

MAX_WALKS: Final = 8
"""Most ranges that one step reads, not counting single keys."""


class TooManyRanges(Exception):
    """The ranges read so far exceed the limit, and more would follow."""

    def __init__(self, limit_bytes: int) -> None:
        super().__init__(limit_bytes)
        self.limit_bytes = limit_bytes


class ReadOnlyTxn:
    """Used like a RangeScan: call `step()` until it returns True, then `pieces()`. It reads the state in which it was
    created."""

    __slots__ = (
        "_at",
        "_branches",
        "_choosing",
        "_done_bytes",
        "_header",
        "_max_bytes",
        "_pieces",
        "_replies",
        "_scans",
        "_store",
        "_succeeded",
        "_view",
    )

    def __init__(self, store: Store, txn: ReadTxn, request: rpc_pb2.TxnRequest, max_bytes: int = UNLIMITED) -> None:
        """`max_bytes`: no further range begins beyond it. The last one may have any size, like a Range."""
        self._max_bytes = max_bytes
        self._store = store
        self._view = Snapshot(store, txn)
        self._choosing: Steps[Choice] | None = in_slices.choose(self._view, request)
        """Evaluates the compares. None: it is known which branch runs."""
        self._succeeded = False
        self._header = op_header(store.current_revision)
        # Create all scans now: each one is planned for the current state.
        self._branches = (self._plan(request.failure), self._plan(request.success))
        self._scans: list[RangeScan] = []
        """Those of the branch that runs."""
        self._at = 0
        """Position of the current scan."""
        self._pieces: Iterator[bytes] | None = None
        """Result of the current scan, once it has ended."""
        self._replies: list[list[bytes]] = []
        """For each scan, the pieces of its RangeResponse after the header."""
        self._done_bytes = 0
        """Size of the complete replies."""

    def _plan(self, branch: Iterable[rpc_pb2.RequestOp]) -> list[RangeScan] | MvccError:
        """The scans of a branch, or why it cannot run."""
        store, txn = self._store, self._view.txn
        queries = [RangeQuery.from_request(op.request_range) for op in branch]
        try:
            return [RangeScan(store, txn, query, store.current_revision) for query in queries]
        except MvccError as refusal:
            return refusal

    @property
    def txn(self) -> ReadTxn:
        """May be replaced between steps by another transaction on the same snapshot."""
        return self._view.txn

    @txn.setter
    def txn(self, txn: ReadTxn) -> None:
        self._view.txn = txn

    @property
    def is_done(self) -> bool:
        return self._choosing is None and self._at == len(self._scans)

    @property
    def is_joined(self) -> bool:
        """`pieces` returns at once, without more work."""
        return True

    @property
    def held_bytes(self) -> int:
        """Memory that the results take so far."""
        return self._done_bytes + (self._scans[self._at].held_bytes if self._at < len(self._scans) else 0)

    @property
    def expected_bytes(self) -> int:
        """Memory that the results may take in the end, without the ranges that have not begun."""
        return self._done_bytes + (self._scans[self._at].expected_bytes if self._at < len(self._scans) else 0)

    def step(self) -> bool:
        """Do one step. Returns True when everything is read; then call `pieces`.

        Raises CompactedError or FutureRevisionError if the branch that runs reads such a revision, and
        TooManyRanges, but not in the first step."""
        if self._choosing is not None and not self._choose(self._choosing):
            return False
        if self._done_bytes > self._max_bytes and not self.is_done:
            raise TooManyRanges(self._max_bytes)
        walks, most_bytes = 0, self.held_bytes + SLICE_BYTES
        while not self.is_done:
            scan = self._scans[self._at]
            if walks == MAX_WALKS or self.held_bytes > most_bytes or not self._read_on(scan):
                return False
            walks += not scan.query.point
        return True

    def _choose(self, choosing: Steps[Choice]) -> bool:
        """Returns True when all compares are evaluated."""
        try:
            next(choosing)
        except StopIteration as end:
            self._succeeded = end.value.succeeded
        else:
            return False
        scans = self._branches[self._succeeded]
        if isinstance(scans, MvccError):
            raise scans
        self._choosing = None
        self._scans, self._replies = scans, [[] for _ in scans]
        self._store.ranges += len(scans)
        return True

    def _read_on(self, scan: RangeScan) -> bool:
        """Returns True when this range is complete."""
        if self._pieces is None:
            scan.txn = self._view.txn
            if not scan.step():
                return False
            self._pieces = scan.pieces()
        for piece in self._pieces:
            self._replies[self._at].append(piece)
            if not scan.is_joined:
                return False
        self._done_bytes += sum(map(len, self._replies[self._at]))
        self._pieces = None
        self._at += 1
        return True

    def pieces(self) -> Iterator[bytes]:
        """The body of the TxnResponse, without its header."""
        assert self.is_done
        if len(self._scans) > 1:
            self._store.transactions += 1
        if self._succeeded:
            yield SUCCEEDED
        for pieces in self._replies:
            size_bytes = len(self._header) + sum(map(len, pieces))
            reply = OP_RANGE + varint(size_bytes)
            yield RESPONSES + varint(len(reply) + size_bytes) + reply + self._header
            yield from pieces
