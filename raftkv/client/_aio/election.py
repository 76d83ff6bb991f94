"""Leader elections."""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import TYPE_CHECKING, Self

from raftkv.client._aio.waiter import AsyncWaiter
from raftkv.client._aio.watch import AsyncWatch
from raftkv.client._errors import Compacted, LeaseLost, NotLeader, Unavailable
from raftkv.client._interval import Data, after_prefix, encoded
from raftkv.client._methods import RANGE, TXN
from raftkv.client._requests import range_request
from raftkv.client._txn import Op, TxnPlan
from raftkv.client._values import Header, KeyValue, first_kv, header_of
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
        """Yield the current leader, then every change of leader or value, until the client is closed.

        >>> async for leader in client.election("scheduler").observe():
        ...     print(leader.text)
        """
        first = self._name + b"/"
        last_yielded: KeyValue | None = None
        cluster = self._calls.cluster
        closed_at, has_started = cluster.closed_at, False
        while cluster.closed_at == closed_at:
            try:
                leader, header = await self._leader()
            except Unavailable:
                if not has_started:
                    raise
                continue  # like a watch, it outlasts an outage
            has_started = True
            if leader is not None and leader != last_yielded:
                last_yielded = leader
                yield leader
            # Watch the leader's own key or, without a leader, the whole prefix.
            key, last = (first, after_prefix(first)) if leader is None else (leader.key, b"")
            watch = AsyncWatch(self._calls, key, last, header.revision + 1, False, True, True)
            watch._reader.start_after(header)
            cluster.watches.add(watch)  # before the check, so that a later `close` finds it
            if cluster.closed_at != closed_at:
                return
            try:
                async for event in watch:
                    if leader is None or event.kind == "delete":
                        break
                    last_yielded = event.kv
                    yield event.kv
            except (Compacted, Unavailable):
                pass  # start over from the current state
            finally:
                await watch.close()

    async def _leader(self) -> tuple[KeyValue | None, Header]:
        request = range_request(prefix=self._name + b"/", sort="create_revision", limit=1)
        response = await self._calls.call(RANGE, request)
        return first_kv(response), header_of(response.header)


class AsyncLeadership:
    """A candidate in an election, created by `election.campaign`. It loses leadership as a `Lock` is lost."""

    def __init__(self, calls: AsyncCalls, name: bytes, value: Data, ttl: int) -> None:
        self._calls = calls
        self._value = value
        self._waiter = AsyncWaiter(calls, name, ttl, "leadership")

    async def __aenter__(self) -> Self:
        await self.win()
        return self

    async def __aexit__(self, kind: object, *_exception: object) -> None:
        await self._waiter.leave_block(has_failed=kind is not None)

    async def win(self, timeout: float | None = None) -> bool:
        """Wait until elected; after `timeout` seconds, withdraw and return False."""
        if self._waiter.key:
            raise RuntimeError("this candidate has already campaigned: call campaign() for a new one")
        return await self._waiter.queue(self._value, timeout)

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
        """Whether this candidate has lost its leadership, or its place in the election, before it resigned."""
        return self._waiter.lease.is_lost

    def check(self) -> None:
        """Raise LeaseLost if this candidate no longer leads."""
        self._waiter.check()
        if self._waiter.is_first and self._waiter.lease._state.is_released:
            raise LeaseLost("this candidate has resigned", Code.FAILED_PRECONDITION)

    async def wait_lost(self, timeout: float | None = None) -> bool:
        """Wait until leadership is lost. False after `timeout` seconds, or once this candidate has resigned."""
        return await self._waiter.lease.wait_lost(timeout)


def _not_leader() -> NotLeader:
    return NotLeader("election: not leader", Code.FAILED_PRECONDITION)
