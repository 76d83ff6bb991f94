"""A transaction that only reads. It needs no log entry, and reads one snapshot in short steps.

The caller must validate the request, and adds the header of the response.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

from raftkv.pb.responses import SUCCEEDED, range_op_head
from raftkv.state.apply.errors import TooManyRanges
from raftkv.state.apply.responder import UNLIMITED
from raftkv.state.apply.response_size import Repeats
from raftkv.state.apply.txn import Snapshot, choose
from raftkv.state.mvcc.errors import MvccError
from raftkv.state.mvcc.query import RangeQuery
from raftkv.state.mvcc.scan import BYTES_PER_STEP, KEYS_PER_STEP, RangeScan
from raftkv.system.garbage import detached

if TYPE_CHECKING:
    from collections.abc import Iterable

    from raftkv.pb import rpc_pb2
    from raftkv.state.mvcc.store import Store
    from raftkv.steps import Steps
    from raftkv.storage.backend.handles import ReadTxn

SCANS_PER_STEP: Final = 8
"""Maximum ranges that one step reads, not counting single keys."""


class ReadOnlyTxn:
    """Used like a RangeScan: run `steps()`, then call `chunks()`. It reads the state in which it was created."""

    __slots__ = (
        "_branches",
        "_done",
        "_done_bytes",
        "_max_bytes",
        "_rejections",
        "_request",
        "_responses",
        "_revision",
        "_scan",
        "_scans",
        "_step_end_bytes",
        "_step_work",
        "_store",
        "_succeeded",
        "_view",
        "is_done",
    )

    is_joined: Final = True
    """`chunks` returns immediately, without more work."""

    def __init__(self, store: Store, txn: ReadTxn, request: rpc_pb2.TxnRequest, max_bytes: int = UNLIMITED) -> None:
        """`max_bytes`: no further range starts once the results repeat more data than this."""
        self._max_bytes = max_bytes
        self._store = store
        self._request = request
        self._view = Snapshot(store, txn)
        self._succeeded = False
        self._revision = store.current_revision
        self._rejections: dict[bool, MvccError] = {}
        """Why the branch for this outcome of the compares cannot run."""
        # Create all scans now: each one is planned for the current state.
        self._branches = (self._plan(request.failure, False), self._plan(request.success, True))
        self._scan: RangeScan | None = None
        """The range that is being read."""
        self._responses: list[list[bytes]] = []
        """For each complete range, the chunks of its RangeResponse after the header."""
        self._done: list[tuple[RangeQuery, int]] = []
        """For each complete range, its query and the size of its response."""
        self._done_bytes = 0
        self._scans, self._step_end_bytes = 0, BYTES_PER_STEP
        """The step ends at SCANS_PER_STEP, or when the responses have this size."""
        self._step_work = 0
        """Keys read in this step. It also ends at KEYS_PER_STEP."""
        self.is_done = False

    def _plan(self, branch: Iterable[rpc_pb2.RequestOp], succeeded: bool) -> list[RangeScan]:
        store, txn = self._store, self._view.txn
        queries = [RangeQuery.from_request(op.request_range) for op in branch]
        try:
            return [RangeScan(store, txn, query, store.current_revision) for query in queries]
        except MvccError as rejection:
            self._rejections[succeeded] = detached(rejection)
            return []

    @property
    def txn(self) -> ReadTxn:
        """May be replaced between steps by another transaction on the same snapshot."""
        return self._view.txn

    @txn.setter
    def txn(self, txn: ReadTxn) -> None:
        self._view.txn = txn

    @property
    def held_bytes(self) -> int:
        """Memory held by the results so far."""
        return self._done_bytes + (0 if self._scan is None else self._scan.held_bytes)

    @property
    def expected_bytes(self) -> int:
        """Memory that the results may take in the end, without the ranges that have not started."""
        return self._done_bytes + (0 if self._scan is None else self._scan.expected_bytes)

    def steps(self) -> Steps[None]:
        """Raises CompactedError or FutureRevisionError if the branch that runs reads such a revision, and
        TooManyRanges, but not in the first step."""
        choice = yield from choose(self._view, self._request)
        self._succeeded = choice.succeeded
        if choice.succeeded in self._rejections:
            raise self._rejections.pop(choice.succeeded)  # if it stayed, its traceback would close a cycle
        scans = self._branches[choice.succeeded]
        self._store.ranges += len(scans)
        for scan in scans:
            is_full = self._step_work >= KEYS_PER_STEP or self._done_bytes > self._step_end_bytes
            if is_full or self._scans == SCANS_PER_STEP:
                yield from self._end_step()
            self._scan, scan.txn = scan, self.txn
            for _ in scan.steps():
                yield from self._end_step()
                scan.txn = self.txn
            chunks = []
            for chunk in scan.chunks():
                chunks.append(chunk)
                if not scan.is_joined:
                    yield from self._end_step()
            self._scan = None
            self._responses.append(chunks)
            size_bytes = sum(map(len, chunks))
            self._done.append((scan.query, size_bytes))
            self._done_bytes += size_bytes
            self._scans += not scan.query.point
            self._step_work += scan.last_step_work
        self.is_done = True

    def _end_step(self) -> Steps[None]:
        yield
        if self._done_bytes > self._max_bytes and self._repeated_bytes() > self._max_bytes:
            raise TooManyRanges(self._max_bytes)
        self._scans, self._step_work, self._step_end_bytes = 0, 0, self.held_bytes + BYTES_PER_STEP

    def _repeated_bytes(self) -> int:
        repeats = Repeats()
        for query, size_bytes in sorted(self._done, key=lambda each: each[0].key):
            repeats.add(query, size_bytes)
        return repeats.size_bytes

    def chunks(self) -> Iterator[bytes]:
        """The body of the TxnResponse, without its header."""
        assert self.is_done
        if len(self._responses) > 1:
            self._store.transactions += 1
        if self._succeeded:
            yield SUCCEEDED
        for chunks in self._responses:
            yield range_op_head(self._revision, sum(map(len, chunks)))
            yield from chunks
