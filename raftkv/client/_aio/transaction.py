"""Optimistic read-modify-write transactions."""

from __future__ import annotations

import random
import time
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Final, TypeVar

from raftkv.client._errors import Compacted, Conflict
from raftkv.client._interval import Data, LeaseLike, encoded, lease_id
from raftkv.client._io.aio import sleep
from raftkv.client._methods import RANGE, TXN
from raftkv.client._requests import get_request
from raftkv.client._txn import Key, Op, TxnPlan
from raftkv.client._values import KeyValue, first_kv
from raftkv.rpc.codes import Code

if TYPE_CHECKING:
    from raftkv.client._aio.calls import AsyncCalls

T = TypeVar("T")

MIN_PAUSE_S: Final = 0.002
MAX_PAUSE_S: Final = 0.1


class AsyncTransaction:
    """One attempt of `client.transact`. It reads as of one revision, and buffers its writes until the commit."""

    def __init__(self, calls: AsyncCalls) -> None:
        self._calls: Final = calls
        self._revision = 0
        self._reads: Final[dict[bytes, KeyValue | None]] = {}
        self._writes: Final[dict[bytes, KeyValue | None]] = {}
        self._is_over = False

    async def get(self, key: Data) -> KeyValue | None:
        """Read one key; None if it does not exist. A value that this transaction wrote has no revisions yet."""
        name = self._name(key)
        if name in self._writes:
            return self._writes[name]
        if name in self._reads:
            return self._reads[name]
        response = await self._calls.call(RANGE, get_request(name, self._revision, False))
        self._revision = self._revision or response.header.revision
        return self._reads.setdefault(name, first_kv(response))

    def put(self, key: Data, value: Data, *, lease: LeaseLike = 0) -> None:
        """Store a value at the commit."""
        name = self._name(key)
        self._writes[name] = KeyValue(name, encoded(value), 0, 0, 0, lease_id(lease))

    def delete(self, key: Data) -> None:
        """Delete a key at the commit."""
        self._writes[self._name(key)] = None

    def _name(self, key: Data) -> bytes:
        if self._is_over:
            raise RuntimeError("this transaction is over: use it only inside the function that `transact` calls")
        return encoded(key)

    async def _commit(self) -> bool:
        """False if a key that was read has changed since."""
        plan = TxnPlan()
        for key, kv in self._reads.items():
            plan.when.append(Key(key).mod_revision == (0 if kv is None else kv.mod_revision))
        for key, kv in self._writes.items():
            plan.then.append(Op.delete(key) if kv is None else Op.put(key, kv.value, lease=kv.lease))
        if not self._writes and len(self._reads) <= 1:
            return True
        return (await self._calls.call(TXN._replace(repeatable=not self._writes), plan.request())).succeeded


async def transact(calls: AsyncCalls, work: Callable[[AsyncTransaction], Awaitable[T]]) -> T:
    deadline = time.monotonic() + calls.timeout_s
    pause_s = MIN_PAUSE_S
    while True:
        attempt = AsyncTransaction(calls)
        try:
            result = await work(attempt)
            if await attempt._commit():
                return result
        except Compacted:
            if time.monotonic() >= deadline:
                raise
        finally:
            attempt._is_over = True
        if time.monotonic() >= deadline:
            text = f"other clients kept changing the keys of the transaction for {calls.timeout_s:g} s"
            raise Conflict(f"{text}; retry, or use a longer timeout", Code.ABORTED)
        await sleep(random.uniform(0, pause_s))
        pause_s = min(2 * pause_s, MAX_PAUSE_S)
