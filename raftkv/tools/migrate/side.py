"""The source or the target of an import: calls are retried until it responds, and its keys are read in pages."""

from __future__ import annotations

import asyncio
from bisect import bisect_left
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Sequence
from typing import TYPE_CHECKING, Final, TypeVar

from raftkv.client import AsyncClient, OutcomeUnknown, Refused, Unavailable
from raftkv.client._interval import TO_THE_END, after_prefix
from raftkv.client._methods import RANGE, READ_TXN, Method
from raftkv.pb import kv_pb2, rpc_pb2
from raftkv.tools.remedies import described

if TYPE_CHECKING:
    from google.protobuf.message import Message

    R = TypeVar("R", bound=Message)

T = TypeVar("T")

RETRY_S: Final = 0.3
TIMEOUT_S: Final = 60.0
"""A page may take long over a slow network. Connections to dead members are noticed earlier."""
RESERVED: Final = b"~raftkv-import"
"""The journal's key, after the prefix. It is never copied or compared."""

FIRST_PAGE_KEYS: Final = 100
MAX_PAGE_KEYS: Final = 10_000
"""Keys per page."""
MANY_PAGES: Final = 20
"""For each page, etcd counts all keys up to the end of the range. If more pages than this remain, the next keys are
listed first, so that each page can have its own range end."""
KEYS_AHEAD: Final = 50_000
PAGE_BYTES: Final = 8 << 20
"""The target size of a page. The key limit adapts to the size of the values seen so far."""
READS_PER_TXN: Final = 64
"""Point reads per transaction. Halved if the members have a lower --max-txn-ops."""


class Side:
    def __init__(self, name: str, client: AsyncClient, prefix: bytes) -> None:
        self.name: Final = name
        """"source" or "target"."""
        self.client: Final = client
        self._retrying_client: Final = client.with_timeout(TIMEOUT_S)
        self.prefix: Final = prefix
        self.reserved: Final = prefix + RESERVED
        self.last_error = ""
        """Why the last call failed; empty while it responds."""
        self._reads_per_txn = READS_PER_TXN

    async def call(self, method: Method[R], request: Message, check: Callable[[], Awaitable[None]] | None = None) -> R:
        """Retries until a member responds, so a write may be applied twice. `check` runs before each attempt. Raises
        EtcdError for a rejection."""
        while True:
            if check is not None:
                await check()
            try:
                response = await self._retrying_client.call(
                    method.name, request, method.response, repeatable=method.repeatable
                )
            except (Unavailable, OutcomeUnknown) as failure:
                self.last_error = described(failure)
                await asyncio.sleep(RETRY_S)
            else:
                self.last_error = ""
                return response

    async def newest(self) -> int:
        """The newest revision."""
        return (await self.call(RANGE, rpc_pb2.RangeRequest(key=self.reserved, keys_only=True))).header.revision

    async def count(self) -> int:
        first, last = self.interval()
        request = rpc_pb2.RangeRequest(key=first, range_end=last, count_only=True)
        return (await self.call(RANGE, request)).count

    async def pages(
        self, revision: int, start: bytes = b"", *, keys_only: bool = False
    ) -> AsyncIterator[rpc_pb2.RangeResponse]:
        """All keys from `start` on, as they were at this revision. Only the first page's `count` is the total.
        Raises Compacted."""
        first, last = self.interval(start)
        size = FIRST_PAGE_KEYS
        ahead: list[bytes] = []
        """The next keys, listed only for large ranges."""
        while True:
            if len(ahead) == KEYS_AHEAD and first > ahead[-1]:
                ahead = await self._keys(first, revision)
            at = bisect_left(ahead, first) + size
            end = ahead[at] if at < len(ahead) else ahead[-1] + b"\0" if len(ahead) == KEYS_AHEAD else last
            request = rpc_pb2.RangeRequest(key=first, range_end=end, limit=size, revision=revision, keys_only=keys_only)
            page = await self.call(RANGE, request)
            if page.kvs or end == last:
                yield page
            if page.more and page.kvs:
                first = page.kvs[-1].key + b"\0"
            elif end == last:
                return
            else:
                first = end
            size = max(1, min(2 * size, MAX_PAGE_KEYS, PAGE_BYTES * len(page.kvs) // (page.ByteSize() or 1)))
            if not ahead and page.count > MANY_PAGES * size and not keys_only:
                ahead = await self._keys(first, revision)

    async def _keys(self, first: bytes, revision: int) -> list[bytes]:
        """The next KEYS_AHEAD keys, without their values."""
        request = rpc_pb2.RangeRequest(
            key=first, range_end=self.interval()[1], limit=KEYS_AHEAD, revision=revision, keys_only=True
        )
        return [kv.key for kv in (await self.call(RANGE, request)).kvs]

    async def read(self, keys: Sequence[bytes], revision: int = 0) -> dict[bytes, kv_pb2.KeyValue]:
        """Those of the keys that exist. `revision` 0: as they are now."""
        found: dict[bytes, kv_pb2.KeyValue] = {}
        start = 0
        while start < len(keys):
            some = keys[start : start + self._reads_per_txn]
            ranges = [rpc_pb2.RangeRequest(key=key, revision=revision) for key in some]
            request = rpc_pb2.TxnRequest(success=[rpc_pb2.RequestOp(request_range=each) for each in ranges])
            try:
                responses = (await self.call(READ_TXN, request)).responses
            except Refused as rejection:
                if "too many operations" not in rejection.text or self._reads_per_txn == 1:
                    raise
                self._reads_per_txn //= 2
                continue
            found.update((kv.key, kv) for each in responses for kv in each.response_range.kvs)
            start += len(some)
        return found

    def key_for(self, key: bytes, other: Side) -> bytes:
        """The key of this side that corresponds to a key of the other."""
        return self.prefix + key[len(other.prefix) :]

    def interval(self, start: bytes = b"") -> tuple[bytes, bytes]:
        """(key, range_end) for all keys of this side from `start` on."""
        return max(self.prefix, start) or TO_THE_END, after_prefix(self.prefix)


async def concurrently(items: Iterable[T], do: Callable[[T], Awaitable[None]], max_in_flight: int) -> None:
    limit = asyncio.Semaphore(max_in_flight)

    async def one(item: T) -> None:
        async with limit:
            await do(item)

    async with asyncio.TaskGroup() as group:
        for item in items:
            group.create_task(one(item))


async def prefetched(items: AsyncIterator[T]) -> AsyncIterator[T]:
    """Yields the same items, fetching the next while the caller processes the current one."""

    async def fetch() -> T | None:
        return await anext(items, None)

    task = asyncio.create_task(fetch())
    try:
        while (item := await task) is not None:
            task = asyncio.create_task(fetch())
            yield item
    finally:
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)
