"""The queue of requests that become log entries, and the callbacks that wait for their results.

All requests that arrive while one batch is being written go into the next log entry together: group commit. This module
is independent of Raft, and sees only the kind and bytes of a request.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Sequence
from itertools import compress
from typing import TYPE_CHECKING, Any, Final, Protocol, TypeAlias

from raftkv.observability.metrics import new_histogram
from raftkv.observability.recent_latency import RecentLatency
from raftkv.server.callbacks import is_abandoned
from raftkv.server.errors import RequestTimedOut
from raftkv.state.apply import HASHED_RESPONSES, ITEM_BYTES, encode_batch

if TYPE_CHECKING:
    from raftkv.server.callbacks import Context, Finish
    from raftkv.server.slow_requests import SlowRequests
    from raftkv.state.apply import Result


class ErrorOf(Protocol):
    """Returns the error for a request that has waited since `started_s` and timed out."""

    def __call__(self, started_s: float, *, proposed: bool) -> Exception: ...


MAX_ENTRY_BYTES: Final = 1 << 20
"""A batch is closed when it has grown to this; one request may be larger. Also the most that one append carries."""
MAX_QUEUED_BYTES: Final = 64 << 20
"""Requests that wait to be proposed. When the queue is full, new ones are rejected, so memory does not grow."""
MAX_QUEUED: Final = 50_000
"""The same, for very small requests."""

Waiter: TypeAlias = "tuple[Finish[Any], Any]"
"""A callback and its context."""


class Proposals:
    __slots__ = (
        "_batch_format",
        "_bytes",
        "_clock",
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
    )

    def __init__(
        self,
        member_id: int,
        first_number: int,
        clock: Callable[[], float],
        slow: SlowRequests | None = None,
        batch_format: Callable[[], int] = lambda: HASHED_RESPONSES,
    ) -> None:
        """`clock` gives seconds of a monotonic clock. `slow` records how long batches took.

        No number from `first_number` on may have been used before a restart of this member: entries from before the
        restart may still be applied, and would complete a newer proposal.
        """
        self._member_id = member_id
        self._clock = clock
        self._slow = slow
        self._batch_format = batch_format
        self._next_number = first_number
        self._requests: list[tuple[int, bytes]] = []
        self._waiters: list[Waiter] = []
        """Parallel to `_requests`."""
        self._since: list[float] = []
        """Parallel to `_requests`: when each arrived. Each has its own timeout for finding a leader."""
        self._bytes = 0
        self._in_flight: dict[int, tuple[float, list[Waiter], float]] = {}
        """Batch number -> (when proposed, waiters, when the first arrived), ascending. `expire` removes those that wait
        too long."""
        self.latency = RecentLatency()
        """From arrival until applied or expired. All requests of a batch count as its oldest one."""
        self.batch_requests = new_histogram("raftkv_batch_requests")
        self.failed = 0
        """Proposals that failed without a result (etcd_server_proposals_failed_total)."""

    @property
    def queued(self) -> int:
        return len(self._requests)

    @property
    def pending(self) -> int:
        """Requests that clients wait for (etcd_server_proposals_pending)."""
        return len(self._requests) + sum(len(waiters) for _, waiters, _ in self._in_flight.values())

    def add(self, kind: int, message: bytes, finish: Finish[Context], context: Context) -> bool:
        """Returns False if the queue is full."""
        requests = self._requests
        size = self._bytes + len(message)
        if size > MAX_QUEUED_BYTES or len(requests) >= MAX_QUEUED:
            return False
        requests.append((kind, message))
        self._since.append(self._clock())
        self._waiters.append((finish, context))
        self._bytes = size
        return True

    def add_first(self, kind: int, message: bytes, finish: Finish[Context], context: Context) -> None:
        """Add a small request before the others. Something must be `queued`."""
        self._requests.insert(0, (kind, message))
        self._since.insert(0, self._since[0])
        self._waiters.insert(0, (finish, context))
        self._bytes += len(message)

    def take_batch(self) -> tuple[int, bytes]:
        """Number and data of the next log entry. Something must be `queued`."""
        arrived_s = self._since[0]
        requests, waiters = self._cut()
        number = self._next_number
        self._next_number += 1
        self._in_flight[number] = (self._clock(), waiters, arrived_s)
        self.batch_requests.observe(len(requests))
        return number, encode_batch(self._member_id, number, requests, self._batch_format())

    def register(self, finish: Finish[Context], context: Context) -> int:
        """A batch number for a request that gets a log entry of its own."""
        number = self._next_number
        self._next_number += 1
        now = self._clock()
        self._in_flight[number] = (now, [(finish, context)], now)
        return number

    def is_waiting(self, number: int) -> bool:
        """Whether the batch has neither been applied nor timed out."""
        return number in self._in_flight

    def _cut(self) -> tuple[Sequence[tuple[int, bytes]], list[Waiter]]:
        requests, waiters = self._requests, self._waiters
        if self._bytes + ITEM_BYTES * len(requests) <= MAX_ENTRY_BYTES:
            self._requests, self._waiters, self._since, self._bytes = [], [], [], 0
            return requests, waiters
        size, count = 0, 0
        for _, message in requests:
            size += len(message) + ITEM_BYTES
            if count and size > MAX_ENTRY_BYTES:
                break
            count += 1
        self._drop_first(count)
        return requests[:count], waiters[:count]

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
        started_s, waiters, arrived_s = batch
        for (finish, context), result in zip(waiters, results, strict=True):
            finish(context, result)
        now = self._clock()
        self.latency.observe(now - arrived_s, len(waiters))
        if self._slow is not None:
            self._slow.note("writes", len(waiters), now - started_s)

    def expire(self, before: float, error_of: ErrorOf) -> None:
        """Fail all requests that arrived before that time. Those in the log may still be applied later."""
        if self._since and self._since[0] < before:
            count = bisect_left(self._since, before)
            late = list(zip(self._waiters[:count], self._since[:count], strict=True))
            self.latency.observe(self._clock() - self._since[0], count)
            self._drop_first(count)
            for waiter, since in late:
                self._fail((waiter,), error_of(since, proposed=False))
        for number, (proposed_at, waiters, arrived_s) in list(self._in_flight.items()):
            if proposed_at >= before:
                return
            del self._in_flight[number]
            self.latency.observe(self._clock() - arrived_s, len(waiters))
            self._fail(waiters, error_of(proposed_at, proposed=True))

    def drop_abandoned(self) -> None:
        """Remove queued requests whose client is gone or whose deadline has passed.

        Their context has an attribute `cancelled` that is True, as `rpc.service.Call` does.
        """
        gone = [is_abandoned(context) for _, context in self._waiters]
        if any(gone):
            abandoned = list(compress(self._waiters, gone))
            kept = [not each for each in gone]
            self._requests = list(compress(self._requests, kept))
            self._waiters = list(compress(self._waiters, kept))
            self._since = list(compress(self._since, kept))
            self._bytes = sum(len(message) for _, message in self._requests)
            self._fail(abandoned, RequestTimedOut())

    def fail_batch(self, number: int, error: Exception) -> None:
        self._fail(self._in_flight.pop(number)[1], error)

    def fail_queued(self, error: Exception) -> None:
        """Fail all requests that are not proposed yet."""
        waiters, self._requests, self._waiters, self._since, self._bytes = self._waiters, [], [], [], 0
        self._fail(waiters, error)

    def fail_in_flight(self, error: Exception) -> None:
        """Fail all proposed requests. They may be in the log, or already applied in an installed snapshot."""
        in_flight, self._in_flight = self._in_flight, {}
        for _, waiters, _ in in_flight.values():
            self._fail(waiters, error)

    def fail_all(self, error: Exception) -> None:
        self.fail_in_flight(error)
        self.fail_queued(error)

    def _fail(self, waiters: Sequence[Waiter], error: Exception) -> None:
        self.failed += len(waiters)
        for finish, context in waiters:
            finish(context, error)
