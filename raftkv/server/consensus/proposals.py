"""The queue of requests that become log entries, and the callbacks that wait for their results.

All requests that arrive while one batch is being written go into the next log entry together: group commit. This module
sees only the kind and bytes of a request, and of Raft only the term in which it was proposed.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Sequence
from itertools import compress
from typing import TYPE_CHECKING, Any, Final, Protocol, TypeAlias

from raftkv.observability.limit_hits import HITS, Limit
from raftkv.observability.metrics.tables import new_histogram
from raftkv.observability.recent_latency import RecentLatency
from raftkv.server.callbacks import is_abandoned
from raftkv.server.errors import RequestTimedOut
from raftkv.server.hooks import Hook
from raftkv.state.apply.batch import ITEM_BYTES, encode_batch

if TYPE_CHECKING:
    from raftkv.server.callbacks import Context, Finish
    from raftkv.server.slow_requests import SlowRequests
    from raftkv.state.apply.results import Result


class ErrorOf(Protocol):
    """Returns the error for a request that has waited since `started_s` and timed out."""

    def __call__(self, started_s: float, *, proposed: bool) -> Exception: ...


MAX_ENTRY_BYTES: Final = 1 << 20
"""A batch is closed when it has grown to this; one request may be larger. Also the most that one append carries."""
MAX_ABANDONED_BYTES: Final = 16 << 20
"""A longer queue is searched for requests whose client has gone. Those no longer count towards the request budget."""

Waiter: TypeAlias = "tuple[Finish[Any], Any]"
"""A callback and its context."""


class _Batch:
    """A proposed entry that is not applied yet. The three lists are parallel, as in the queue."""

    __slots__ = ("on_lost", "proposed_s", "requests", "since", "term", "waiters")

    def __init__(
        self,
        term: int,
        proposed_s: float,
        requests: list[tuple[int, bytes]],
        waiters: list[Waiter],
        since: list[float],
        on_lost: Callable[[], None] | None = None,
    ) -> None:
        self.term = term
        self.proposed_s = proposed_s
        self.requests = requests
        self.waiters = waiters
        self.since = since
        self.on_lost = on_lost
        """See `Proposals.register`. Such a batch has a waiter, but no request."""


class Proposals:
    __slots__ = (
        "_bytes",
        "_clock",
        "_compress",
        "_in_flight",
        "_member_id",
        "_next_number",
        "_requests",
        "_since",
        "_slow",
        "_waiters",
        "batch_requests",
        "failed",
        "latency",
        "max_queued",
        "max_queued_bytes",
        "proposed",
        "retried",
    )

    def __init__(
        self,
        member_id: int,
        first_number: int,
        clock: Callable[[], float],
        slow: SlowRequests | None = None,
        *,
        compress: bool = True,
        max_queued: int = 50_000,
        max_queued_bytes: int = 256 << 20,
    ) -> None:
        """`clock` gives seconds of a monotonic clock. `slow` records how long batches took.

        No number from `first_number` on may have been used before a restart of this member: entries from before the
        restart may still be applied, and would complete a newer proposal.
        """
        self._member_id = member_id
        self._clock = clock
        self._slow = slow
        self._compress = compress
        self.max_queued = max_queued
        self.max_queued_bytes = max_queued_bytes
        """Of the requests that wait to be proposed. Beyond either, new ones are rejected, so memory does not grow."""
        self._next_number = first_number
        self._requests: list[tuple[int, bytes]] = []
        self._waiters: list[Waiter] = []
        """Parallel to `_requests`."""
        self._since: list[float] = []
        """Parallel to `_requests`: when each arrived. Each has its own timeout for finding a leader."""
        self._bytes = 0
        self._in_flight: dict[int, _Batch] = {}
        """By batch number, ascending. `expire` removes those that wait too long."""
        self.latency = RecentLatency()
        """From arrival until applied or expired. All requests of a batch count as its oldest one."""
        self.batch_requests = new_histogram("raftkv_batch_requests")
        self.failed = 0
        """Proposals that failed without a result (etcd_server_proposals_failed_total)."""
        self.retried = 0
        """Proposals that were lost with a leader, and queued again (raftkv_proposals_retried_total)."""
        self.proposed: Final[Hook[[int, Sequence[Waiter]]]] = Hook()
        """With the number of a batch that is about to be proposed, and its waiters."""

    @property
    def queued(self) -> int:
        return len(self._requests)

    @property
    def queue(self) -> Sequence[tuple[int, bytes]]:
        return self._requests

    @property
    def pending(self) -> int:
        """Requests that clients wait for (etcd_server_proposals_pending)."""
        return len(self._requests) + sum(len(batch.waiters) for batch in self._in_flight.values())

    def pending_share(self, size_bytes: int) -> float:
        """The size of the pending requests as a share of `size_bytes`, at most 1."""
        pending_bytes = self._bytes
        for batch in self._in_flight.values():
            if pending_bytes < size_bytes:
                pending_bytes += sum([len(message) + ITEM_BYTES for _, message in batch.requests])
        return min(pending_bytes / max(size_bytes, 1), 1.0)

    def add(self, kind: int, message: bytes, finish: Finish[Context], context: Context) -> bool:
        """Returns False if the queue is full."""
        requests = self._requests
        size = self._bytes + len(message)
        if size > self.max_queued_bytes or len(requests) >= self.max_queued:
            HITS.add(Limit.WRITE_BYTES if size > self.max_queued_bytes else Limit.WRITES)
            return False
        requests.append((kind, message))
        self._since.append(self._clock())
        self._waiters.append((finish, context))
        self._bytes = size
        return True

    def add_together(self, requests: Sequence[tuple[int, bytes]], finish: Finish[Context], context: Context) -> None:
        """Add a few small requests, even to a full queue. They share an entry if the queue is below MAX_ENTRY_BYTES."""
        self._requests += requests
        self._since += [self._clock()] * len(requests)
        self._waiters += [(finish, context)] * len(requests)
        self._bytes += sum(len(message) for _, message in requests)

    def add_first(self, kind: int, message: bytes, finish: Finish[Context], context: Context) -> None:
        """Add a small request before the others. Something must be `queued`."""
        self._requests.insert(0, (kind, message))
        self._since.insert(0, self._since[0])
        self._waiters.insert(0, (finish, context))
        self._bytes += len(message)

    def take_batch(self, term: int) -> tuple[int, bytes]:
        """Number and data of the next log entry, which the caller proposes in `term`. Something must be `queued`."""
        batch = self._cut(term)
        number = self._start(batch)
        self.batch_requests.observe(len(batch.requests))
        self.proposed.emit(number, batch.waiters)
        data = encode_batch(self._member_id, number, batch.requests, compress=self._compress)
        return number, data

    def register(self, term: int, finish: Finish[Context], context: Context, on_lost: Callable[[], None]) -> int:
        """A batch number for a request that gets a log entry of its own in `term`. If that entry is lost with the
        leader, `on_lost` is called instead of `finish`."""
        now = self._clock()
        return self._start(_Batch(term, now, [], [(finish, context)], [now], on_lost))

    def _start(self, batch: _Batch) -> int:
        number = self._next_number
        self._next_number += 1
        self._in_flight[number] = batch
        return number

    def is_waiting(self, number: int) -> bool:
        """Whether the batch has neither been applied, nor been lost, nor timed out."""
        return number in self._in_flight

    def has_in_flight_before(self, term: int) -> bool:
        """Whether a batch of an earlier term is still waiting."""
        for oldest in self._in_flight.values():
            return oldest.term < term
        return False

    def _cut(self, term: int) -> _Batch:
        requests, waiters, since = self._requests, self._waiters, self._since
        if self._bytes + ITEM_BYTES * len(requests) <= MAX_ENTRY_BYTES:
            self._requests, self._waiters, self._since, self._bytes = [], [], [], 0
            return _Batch(term, self._clock(), requests, waiters, since)
        size, count = 0, 0
        for _, message in requests:
            size += len(message) + ITEM_BYTES
            if count and size > MAX_ENTRY_BYTES:
                break
            count += 1
        self._drop_first(count)
        return _Batch(term, self._clock(), requests[:count], waiters[:count], since[:count])

    def _drop_first(self, count: int) -> None:
        self._requests, self._waiters, self._since = (
            self._requests[count:],
            self._waiters[count:],
            self._since[count:],
        )
        self._bytes = sum(len(message) for _, message in self._requests)

    def complete(self, proposer: int, number: int, results: Sequence[Result]) -> None:
        """Deliver the results of one applied batch. Batches of other members, and from before a restart, have no
        waiters."""
        if proposer != self._member_id:
            return
        batch = self._in_flight.pop(number, None)
        if batch is None:
            return
        waiters = batch.waiters
        for (finish, context), result in zip(waiters, results, strict=True):
            finish(context, result)
        now = self._clock()
        self.latency.observe(now - batch.since[0], len(waiters))
        if self._slow is not None:
            self._slow.note("writes", len(waiters), now - batch.proposed_s)

    def retry_lost(self, applied_term: int) -> None:
        """Put the requests of batches from before that term back at the front of the queue. An entry of that term was
        applied, and `complete` was called for all entries before it.

        A batch can only become an entry of the term in which it was proposed, and terms never decrease along the log.
        So these batches were not applied and never will be (docs/internals/design.md).
        """
        if not self.has_in_flight_before(applied_term):
            return
        lost = [batch for batch in self._in_flight.values() if batch.term < applied_term]
        self._in_flight = {number: batch for number, batch in self._in_flight.items() if batch.term >= applied_term}
        queued = [batch for batch in lost if batch.on_lost is None]
        self._requests = [each for batch in queued for each in batch.requests] + self._requests
        self._waiters = [each for batch in queued for each in batch.waiters] + self._waiters
        self._since = [each for batch in queued for each in batch.since] + self._since
        self._bytes = sum(len(message) for _, message in self._requests)
        for batch in lost:
            self.retried += len(batch.waiters)
            if batch.on_lost is not None:
                batch.on_lost()
        self.drop_abandoned()

    def expire(self, before: float, error_of: ErrorOf) -> None:
        """Fail all requests that arrived before that time. Those in the log may still be applied later."""
        if self._bytes > MAX_ABANDONED_BYTES:
            self.drop_abandoned()
        if self._since and self._since[0] < before:
            count = bisect_left(self._since, before)
            late = list(zip(self._waiters[:count], self._since[:count], strict=True))
            self.latency.observe(self._clock() - self._since[0], count)
            self._drop_first(count)
            for waiter, since in late:
                self._fail((waiter,), error_of(since, proposed=False))
        for number, batch in list(self._in_flight.items()):
            if batch.proposed_s >= before:
                return
            del self._in_flight[number]
            self.latency.observe(self._clock() - batch.since[0], len(batch.waiters))
            self._fail(batch.waiters, error_of(batch.proposed_s, proposed=True))

    def drop_abandoned(self) -> None:
        """Remove queued requests whose client is gone or whose deadline has passed.

        Their context has an attribute `cancelled` that is True, as `rpc.service.Call` does.
        """
        gone = [is_abandoned(context) for _, context in self._waiters]
        self._fail(self.withdraw(gone), RequestTimedOut())

    def withdraw(self, gone: list[bool]) -> list[Waiter]:
        """Remove the queued requests for which `gone` is true. Returns their waiters, without calling them."""
        withdrawn = list(compress(self._waiters, gone))
        if withdrawn:
            kept = [not each for each in gone]
            self._requests = list(compress(self._requests, kept))
            self._waiters = list(compress(self._waiters, kept))
            self._since = list(compress(self._since, kept))
            self._bytes = sum(len(message) for _, message in self._requests)
        return withdrawn

    def fail_batch(self, number: int, error: Exception) -> None:
        self._fail(self._in_flight.pop(number).waiters, error)

    def fail_queued(self, error: Exception) -> None:
        """Fail all requests that are not proposed yet."""
        waiters, self._requests, self._waiters, self._since, self._bytes = self._waiters, [], [], [], 0
        self._fail(waiters, error)

    def fail_in_flight(self, error: Exception) -> None:
        """Fail all proposed requests. They may be in the log, or already applied in an installed snapshot."""
        in_flight, self._in_flight = self._in_flight, {}
        for batch in in_flight.values():
            self._fail(batch.waiters, error)

    def fail_all(self, error: Exception) -> None:
        self.fail_in_flight(error)
        self.fail_queued(error)

    def _fail(self, waiters: Sequence[Waiter], error: Exception) -> None:
        self.failed += len(waiters)
        for finish, context in waiters:
            finish(context, error)
