"""Leader elections."""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import TYPE_CHECKING, Self

from raftkv.client._aio.waiter import AsyncWaiter
from raftkv.client._aio.watch import AsyncWatch
from raftkv.client._errors import Compacted, LeaseLost, NotLeader
from raftkv.client._interval import Data, after_prefix, encoded
from raftkv.client._methods import RANGE, TXN
from raftkv.client._requests import range_request
from raftkv.client._txn import Op, TxnPlan
from raftkv.client._values import KeyValue, first_kv
from raftkv.rpc.codes import Code

if TYPE_CHECKING:
    from raftkv.client._aio.calls import AsyncCalls
    from raftkv.client._txn import Compare


class AsyncElection:
    """A named election, created by `client.election`. It interoperates with etcd's elections of the same name."""

    def __init__(self, calls: AsyncCalls, name: Data, ttl: int) -> None:
        self._calls = calls
        self._name = encoded(name)
        self._ttl = ttl

    def campaign(self, value: Data = b"") -> AsyncLeadership:
        """Create a candidate: `with` waits until it is elected, and resigns on exit.

        `value`: published while this candidate leads, for example its address.
        """
        return AsyncLeadership(self._calls, self._name, value, self._ttl)

    async def leader(self) -> KeyValue | None:
        """The current leader's key and value, or None if there is no leader."""
        return (await self._leader())[0]

    async def observe(self) -> AsyncIterator[KeyValue]:
        """Yield the current leader, then every change of leader or value.

        >>> async for leader in client.election("scheduler").observe():
        ...     print(leader.text)
        """
        first = self._name + b"/"
        last_yielded: KeyValue | None = None
        while True:
            leader, revision = await self._leader()
            if leader is not None and leader != last_yielded:
                last_yielded = leader
                yield leader
            # Watch the leader's own key or, without a leader, the whole prefix.
            key, last = (first, after_prefix(first)) if leader is None else (leader.key, b"")
            watch = AsyncWatch(self._calls, key, last, revision + 1, False, True, True)
            try:
                async for event in watch:
                    if leader is None or event.kind == "delete":
                        break
                    last_yielded = event.kv
                    yield event.kv
            except Compacted:
                pass  # start over from the current state
            finally:
                await watch.close()

    async def _leader(self) -> tuple[KeyValue | None, int]:
        request = range_request(prefix=self._name + b"/", sort="create_revision", limit=1)
        response = await self._calls.call(RANGE, request)
        return first_kv(response), response.header.revision


class AsyncLeadership:
    """A candidate in an election, created by `election.campaign`."""

    def __init__(self, calls: AsyncCalls, name: bytes, value: Data, ttl: int) -> None:
        self._calls = calls
        self._value = value
        self._waiter = AsyncWaiter(calls, name, ttl)

    async def __aenter__(self) -> Self:
        await self.win()
        return self

    async def __aexit__(self, kind: object, *_exception: object) -> None:
        was_lost = self.is_lost
        await self.resign()
        if was_lost and kind is None:
            raise LeaseLost("leadership was lost inside the `with` block", Code.NOT_FOUND)

    async def win(self, timeout: float | None = None) -> bool:
        """Wait until elected; after `timeout` seconds, withdraw and return False."""
        if self._waiter.key:
            raise RuntimeError("this candidate has already campaigned: call campaign() for a new one")
        leads = False
        try:
            await self._waiter.join(self._value)
            leads = await self._waiter.wait(timeout)
        finally:
            if not leads:
                await self._waiter.leave()
        return leads

    async def resign(self) -> None:
        """Give up leadership, or withdraw from the election."""
        await self._waiter.leave()

    async def proclaim(self, value: Data) -> None:
        """Update the published value. Raises NotLeader if this candidate no longer leads."""
        plan = TxnPlan()
        plan.when.append(self.guard)
        plan.then.append(Op.put(self._waiter.key, value, lease=self._waiter.lease))
        if not (await self._calls.call(TXN, plan.request())).succeeded:
            raise _not_leader()

    @property
    def key(self) -> bytes:
        """This candidate's key."""
        return self._waiter.key

    @property
    def token(self) -> int:
        """The fencing token, greater than that of every earlier leader. See `Lock.token`."""
        return self._waiter.revision

    @property
    def guard(self) -> Compare:
        """A comparison that holds only while this candidate leads. See `Lock.guard`. Raises NotLeader if it has not
        been elected yet."""
        if not self._waiter.is_first:
            raise _not_leader()
        return self._waiter.guard

    @property
    def is_lost(self) -> bool:
        """Whether this candidate's lease was lost."""
        return self._waiter.lease.is_lost

    def check(self) -> None:
        """Raise LeaseLost if this candidate no longer leads."""
        self._waiter.lease.check()


def _not_leader() -> NotLeader:
    return NotLeader("election: not leader", Code.FAILED_PRECONDITION)
