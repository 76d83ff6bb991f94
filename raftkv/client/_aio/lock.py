"""A distributed lock."""

from __future__ import annotations

from typing import TYPE_CHECKING, Self

from raftkv.client._aio.waiter import AsyncWaiter
from raftkv.client._errors import LeaseLost, LockTimeout
from raftkv.client._interval import Data
from raftkv.rpc.codes import Code

if TYPE_CHECKING:
    from raftkv.client._aio.calls import AsyncCalls
    from raftkv.client._txn import Compare


class AsyncLock:
    """A distributed lock, created by `client.lock`. Waiters acquire it in order of arrival, and it interoperates with
    etcd's locks of the same name.

    It is lost if its lease expires or is revoked, if its key is deleted, or if the client is closed. Then `is_lost`
    becomes true, `wait_lost` returns, `check` raises LeaseLost, and so does leaving the `with` block. A transaction
    with `guard` may delete `key`: that releases the lock together with its writes.

    A process that is paused for longer than `ttl` may write before it notices. Such writes must be rejected: pass
    `token` along, or add `guard` to a transaction.
    """

    def __init__(self, calls: AsyncCalls, name: Data, ttl: int, timeout: float | None = None) -> None:
        self._calls = calls
        self._name = name
        self._ttl = ttl
        self._timeout = timeout
        self._waiter: AsyncWaiter | None = None
        self._last: AsyncWaiter | None = None
        """The waiter of the latest `acquire`, also after the release."""

    async def __aenter__(self) -> Self:
        if not await self.acquire():
            text = f"the lock {self._name!r} is still held by another client after {self._timeout:g} s"
            raise LockTimeout(text, Code.DEADLINE_EXCEEDED)
        return self

    async def __aexit__(self, kind: object, *_exception: object) -> None:
        waiter, self._waiter = self._waiter, None
        if waiter is not None:
            await waiter.leave_block(has_failed=kind is not None)

    async def acquire(self, timeout: float | None = None) -> bool:
        """Wait for the lock; False if it is still held after `timeout` seconds, by default those of `client.lock`."""
        if self._waiter is not None:
            raise RuntimeError("this lock object is in use: create one for each holder")
        waiter = self._waiter = self._last = AsyncWaiter(self._calls, self._name, self._ttl, "the lock")
        try:
            return await waiter.queue(b"", self._timeout if timeout is None else timeout)
        finally:
            if not waiter.is_first:
                self._waiter = None

    async def release(self) -> None:
        """Release the lock, if it is held."""
        waiter, self._waiter = self._waiter, None
        if waiter is not None:
            await waiter.leave()

    @property
    def token(self) -> int:
        """The fencing token, greater than that of every earlier holder. A service that tracks the greatest token it has
        seen, and rejects smaller ones, is safe from a holder that has lost the lock."""
        return self._held.revision

    @property
    def key(self) -> bytes:
        """The key that represents this holder."""
        return self._held.key

    @property
    def guard(self) -> Compare:
        """A comparison that holds only while the lock is held.

        >>> await client.txn().when(lock.guard).then(Op.put("report", "done")).commit()
        """
        return self._held.guard

    @property
    def is_lost(self) -> bool:
        """Whether the lock was lost before it was released."""
        return self._last is not None and self._last.lease.is_lost

    def check(self) -> None:
        """Raise LeaseLost if the lock is lost or is not held."""
        self._held.check()

    async def wait_lost(self, timeout: float | None = None) -> bool:
        """Wait until the lock is lost. False after `timeout` seconds, or once the lock is released."""
        waiter = self._waiter
        return self.is_lost if waiter is None else await waiter.lease.wait_lost(timeout)

    @property
    def _held(self) -> AsyncWaiter:
        if self._waiter is None or not self._waiter.is_first:
            raise LeaseLost("the lock is not held", Code.FAILED_PRECONDITION)
        return self._waiter
