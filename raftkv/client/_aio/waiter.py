"""A position in the queue for a lock or an election. The first in the queue holds the lock, or is the leader.

The keys are those of etcd's own locks and elections: NAME/LEASE, ordered by create revision. Clients in other languages
can therefore take part.
"""

from __future__ import annotations

import math
import time
from typing import TYPE_CHECKING, Final

from raftkv.client._aio.lease import AsyncLease
from raftkv.client._aio.watch import AsyncWatch
from raftkv.client._errors import Compacted, EtcdError, LeaseLost, Unavailable
from raftkv.client._interval import Data, encoded
from raftkv.client._lease_state import CLOSED, KEY_DELETED
from raftkv.client._methods import RANGE, READ_TXN, TXN
from raftkv.client._requests import range_request
from raftkv.client._txn import Key, Op, TxnPlan
from raftkv.client._values import KeyValue, first_kv
from raftkv.pb import rpc_pb2
from raftkv.rpc.codes import Code

if TYPE_CHECKING:
    from raftkv.client._aio.calls import AsyncCalls
    from raftkv.client._txn import Compare

_REPEATABLE_TXN: Final = TXN._replace(repeatable=True)


class AsyncWaiter:
    def __init__(self, calls: AsyncCalls, name: Data, ttl: int, subject: str) -> None:
        """`subject`: what error messages call the thing that is held."""
        self._subject: Final = subject
        self._watch: AsyncWatch | None = None
        self._calls: Final = calls
        self.prefix: Final = encoded(name) + b"/"
        self.lease: Final = AsyncLease(calls, ttl)
        self.key = b""
        """Empty before `queue`."""
        self.revision = 0
        """The revision that created the key. Later waiters have greater ones."""
        self.is_first = False
        """This waiter has reached the front of the queue."""

    async def queue(self, value: Data, timeout_s: float | None) -> bool:
        """Join the queue and wait until this waiter is first; False after `timeout_s`. Raises EtcdError. Unless it is
        first, it has left the queue again."""
        try:
            await self._join(value)
            await self._wait(timeout_s)
        finally:
            # If `close` has ended the wait, the key expires: a call would open a connection that nobody closes.
            if not self.is_first and not (self.lease.is_lost and self.lease._state.why_lost == CLOSED):
                await self.leave()
        return self.is_first

    async def _join(self, value: Data) -> None:
        await self.lease.grant()
        self.key = self.prefix + f"{self.lease.id:x}".encode()
        plan = TxnPlan()
        plan.when.append(Key(self.key).missing())
        plan.then.append(Op.put(self.key, value, lease=self.lease))
        plan.otherwise.append(Op.get(self.key))
        # Only we use this key, so a retry after a broken connection finds what the first attempt wrote.
        done = plan.result(await self._calls.call(_REPEATABLE_TXN, plan.request()))
        mine = done.results[0]
        self.revision = mine.create_revision if isinstance(mine, KeyValue) else done.revision
        self.lease._watch_key(self.key, self.revision)

    async def _wait(self, timeout_s: float | None) -> None:
        deadline = math.inf if timeout_s is None else time.monotonic() + timeout_s
        self.lease._state.on_end.append(self._interrupt)
        while True:
            self._check_waiting()
            try:
                ahead, revision = await self._ahead()
                self._check_waiting()
                if ahead is None:
                    self.is_first = True
                    return
                left_s = deadline - time.monotonic()
                if left_s <= 0:
                    return
                await self._wait_for_delete(ahead.key, revision + 1, min(left_s, self.lease.ttl))
            except Unavailable:  # the place in the queue lasts as long as the lease
                if time.monotonic() >= deadline:
                    raise

    async def leave(self) -> None:
        await self.lease.revoke()

    async def leave_block(self, has_failed: bool) -> None:
        """Leave at the end of `with`. Raises LeaseLost if the block may have overlapped with another holder."""
        try:
            if not has_failed and not self.lease.is_lost and not self.lease._state.has_ended:
                await self._confirm()
        finally:
            await self.leave()
        if self.lease.is_lost and not has_failed:
            raise self.lease._lost(f"{self._subject} was lost inside the `with` block")

    def check(self) -> None:
        if self.lease.is_lost:
            raise self.lease._lost(f"{self._subject} was lost")
        if self.lease._state.has_ended:
            raise LeaseLost(f"{self._subject} is not held: this client has deleted its key", Code.FAILED_PRECONDITION)

    @property
    def guard(self) -> Compare:
        return Key(self.key).create_revision == self.revision

    def _check_waiting(self) -> None:
        if self.lease.is_lost:
            raise self.lease._lost(f"gave up waiting for {self._subject}")
        if self.lease._state.has_ended:
            raise LeaseLost(f"{self._subject} was given up while waiting for it", Code.CANCELLED)

    async def _ahead(self) -> tuple[KeyValue | None, int]:
        """The waiter just before this one, and the current revision. Ends the lease if our own key is gone."""
        before = range_request(
            prefix=self.prefix,
            sort="create_revision",
            descending=True,
            limit=1,
            keys_only=True,
            max_create_revision=self.revision - 1,
        )
        request = rpc_pb2.TxnRequest(compare=[self.guard._message], success=[rpc_pb2.RequestOp(request_range=before)])
        response = await self._calls.call(READ_TXN, request)
        if not response.succeeded:
            self.lease._state.end(KEY_DELETED)
            return None, response.header.revision
        return first_kv(response.responses[0].response_range), response.header.revision

    async def _confirm(self) -> None:
        """The watch on the key may not have reported a recent deletion yet."""
        try:
            mine = first_kv(await self._calls.call(RANGE, range_request(self.key, keys_only=True)))
        except EtcdError:
            return  # the lease's own clock decides
        if mine is None or mine.create_revision != self.revision:
            self.lease._state.end(KEY_DELETED)

    async def _wait_for_delete(self, key: bytes, revision: int, timeout_s: float) -> None:
        """Wait until the key is deleted, the timeout passes, or our own lease ends."""
        watch = self._watch = AsyncWatch(self._calls, key, b"", revision, False, False, True)
        try:
            self._check_waiting()
            await watch.next(timeout_s)
        except Compacted:
            pass  # check the queue again
        finally:
            self._watch = None
            await watch.close()

    def _interrupt(self) -> None:
        if (watch := self._watch) is not None:
            watch.cancel()
