"""Reads with a large answer: done in slices, within the budget of bytes in flight (docs/limits.md).

Owns what happens to a Range, or to a Txn of ranges, after its first slice: room in the budget, the snapshot, the other
slices, and the answer in pieces. Knows nothing of requests: it is given a function that begins the scan again.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, NamedTuple, Protocol

from raftkv.api.errors import Status, refuse, status_of
from raftkv.apply.read_only_txn import TooManyRanges
from raftkv.backend import BackendError
from raftkv.mvcc import MvccError
from raftkv.rpc.codes import Code
from raftkv.server.errors import TooManyRequests
from raftkv.server.upkeep.list_budget import LARGE_BYTES, MAX_REPLY_BYTES

if TYPE_CHECKING:
    from raftkv.api.context import ApiContext, IdentityCheck
    from raftkv.api.registry_counts import PrefixCount
    from raftkv.backend import Backend, ReadPin, ReadTxn
    from raftkv.mvcc import Store
    from raftkv.rpc.service import Call
    from raftkv.server.callbacks import Linearizable
    from raftkv.server.scheduler import Scheduler
    from raftkv.server.slow_requests import SlowRequests
    from raftkv.server.upkeep.list_budget import BudgetShare, ListBudget


class ReadParts(NamedTuple):
    """The parts of a member that take part in reading its store."""

    store: Store
    backend: Backend
    linearizable: Linearizable
    scheduler: Scheduler
    budget: ListBudget
    slow_requests: SlowRequests
    now: Callable[[], float]


class Scan(Protocol):
    """What is read in slices: a RangeScan or a ReadOnlyTxn."""

    txn: ReadTxn

    @property
    def is_done(self) -> bool: ...

    @property
    def is_joined(self) -> bool: ...

    @property
    def held_bytes(self) -> int: ...

    @property
    def expected_bytes(self) -> int: ...

    def step(self) -> bool: ...

    def pieces(self) -> Iterator[bytes]: ...


class LongRead:
    """One read, and its task among the slices.

    If the budget has no room for the answer, what was read so far is dropped, and the read waits without holding
    memory or a snapshot. When there is room it checks the caller's rights again, for they may have changed, and scans
    the newest state. A read that is done later than asked for is as linearizable.
    """

    __slots__ = (
        "_call",
        "_check",
        "_context",
        "_count",
        "_new_scan",
        "_parts",
        "_pieces",
        "_pin",
        "_reply_parts",
        "_scan",
        "_share",
        "_started_s",
    )

    def __init__(
        self,
        context: ApiContext,
        parts: ReadParts,
        call: Call,
        count: PrefixCount | None,
        check: IdentityCheck,
        new_scan: Callable[[], Scan],
    ) -> None:
        """`count`: where to count the bytes of the answer. `new_scan`: a scan of the store as it is now."""
        self._context = context
        self._parts = parts
        self._call = call
        self._count = count
        self._check = check
        self._new_scan = new_scan
        self._share: BudgetShare
        """Known from `start` on."""
        self._scan: Scan | None = None
        """None while the read waits for room."""
        self._pin: ReadPin | None = None
        self._reply_parts: list[bytes] = []
        """Of the answer. The first is the header, whose revision is that of the snapshot."""
        self._pieces: Iterator[bytes] | None = None
        """The rest of the answer, once everything is found."""
        self._started_s = 0.0

    def start(self, scan: Scan) -> None:
        """`scan` has just done its first slice."""
        budget, expected_bytes = self._parts.budget, scan.expected_bytes
        try:
            if expected_bytes > LARGE_BYTES:
                self._share = budget.ask(expected_bytes)
            else:  # it is long only because it counts many keys, so it does not wait
                self._share = budget.count(expected_bytes or 1)
        except TooManyRequests as refusal:
            refuse(self._call, status_of(refusal))
            return
        self._call.when_closed(self._close)
        self._share.on_room = self._continue
        if self._share.granted:
            self._read_on(scan)

    def _continue(self) -> None:
        self._parts.scheduler.add(self)

    def step(self) -> bool:
        if self._call.cancelled:  # so that the pages of the snapshot can be used again
            self._close()
            return False
        if self._scan is None:
            self._context.authorise(self._call, self._check, self._scan_newest, None)
            return False
        if self._pieces is not None:
            return self._assemble(self._scan, self._pieces)
        expected_bytes = self._scan.expected_bytes
        if expected_bytes > LARGE_BYTES and not self._share.grow_to(expected_bytes):
            return False  # `on_room` adds this task again
        if self._scan.held_bytes > MAX_REPLY_BYTES:
            text = f"grpc: trying to send message larger than max ({self._scan.held_bytes} vs. {MAX_REPLY_BYTES})"
            refuse(self._call, Status(Code.RESOURCE_EXHAUSTED, text))
            return False
        try:
            is_read = self._scan.step()
        except (MvccError, TooManyRanges) as refusal:  # a transaction learns only step by step what it reads
            refuse(self._call, status_of(refusal))
            return False
        return not is_read or self._finish_reading(self._scan)

    def _scan_newest(self, _argument: None) -> None:
        """There is room now."""
        try:
            scan = self._new_scan()
            scan.step()
        except MvccError as refusal:
            refuse(self._call, status_of(refusal))
            return
        self._read_on(scan)

    def _read_on(self, scan: Scan) -> None:
        """Directly behind the first slice of `scan`."""
        self._scan = scan
        self._reply_parts.append(self._context.header_now())
        self._started_s = self._parts.now()
        if scan.is_done:
            if self._finish_reading(scan):
                self._continue()
            return
        try:
            self._pin = self._parts.backend.pin()
        except BackendError as failure:
            refuse(self._call, status_of(failure))
            return
        scan.txn = self._pin.txn  # the same state: nothing was written since the first slice
        self._continue()

    def _finish_reading(self, scan: Scan) -> bool:
        self._unpin()
        self._parts.slow_requests.note("reads", 1, self._parts.now() - self._started_s)
        # The rights may have changed while it was read.
        if not self._context.permits(self._call, self._context.auth.check_identity):
            return False
        self._pieces = scan.pieces()
        return not scan.is_joined or self._assemble(scan, self._pieces)

    def _assemble(self, scan: Scan, pieces: Iterator[bytes]) -> bool:
        """One piece in a slice; but all at once if they are there already."""
        for piece in pieces:
            self._reply_parts.append(piece)
            if not scan.is_joined:
                return True
        self._reply()
        return False

    def _reply(self) -> None:
        size_bytes = sum(map(len, self._reply_parts))
        if self._count is not None:
            self._count.sent_bytes += size_bytes
        self._share.sends(size_bytes, self._call.cut_off)
        self._call.reply_in_parts(self._reply_parts, self._share.release)

    def _close(self) -> None:
        """The call has ended without an answer."""
        self._unpin()
        self._share.close()

    def _unpin(self) -> None:
        if self._pin is not None:
            self._pin.close()
            self._pin = None
