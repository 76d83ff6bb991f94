"""One of the two clusters: it is asked until it answers, and its keys are read in pages."""

from __future__ import annotations

import asyncio
from bisect import bisect_left
from collections.abc import AsyncIterator, Sequence
from typing import TYPE_CHECKING, Final, TypeVar

from raftkv.client import AsyncClient, Refused, Unavailable
from raftkv.client._interval import TO_THE_END, after_prefix
from raftkv.client._methods import RANGE, READ_TXN, Method
from raftkv.pb import kv_pb2, rpc_pb2
from raftkv.tools.remedies import described

if TYPE_CHECKING:
    from google.protobuf.message import Message

    R = TypeVar("R", bound=Message)

T = TypeVar("T")

RETRY_S: Final = 0.3
ANSWER_S: Final = 60.0
"""A page may take long over a slow network. Connections to dead members are noticed earlier."""
RESERVED: Final = b"~raftkv-import"
"""The key, behind the prefix, of the journal of an import. It is no part of what is copied or compared."""

FIRST_PAGE: Final = 100
LARGEST_PAGE: Final = 10_000
"""Keys in a page."""
MANY_PAGES: Final = 20
"""To answer a page, etcd counts all keys from there to the end of the interval. With more pages than this to come, the
next keys are asked for first, so that each page has an end of its own."""
KEYS_AHEAD: Final = 50_000
PAGE_BYTES: Final = 8 << 20
"""What a page should have. Its size in keys follows the size of the values before."""
KEYS_AT_ONCE: Final = 64
"""In one request for single keys. Fewer if the members have a lower --max-txn-ops."""


class Side:
    def __init__(self, name: str, client: AsyncClient, prefix: bytes) -> None:
        self.name: Final = name
        """"source" or "target"."""
        self.client: Final = client
        self._patient: Final = client.with_timeout(ANSWER_S)
        self.prefix: Final = prefix
        self.reserved: Final = prefix + RESERVED
        self.trouble = ""
        """Why it does not answer at present."""
        self._keys_at_once = KEYS_AT_ONCE

    async def call(self, method: Method[R], request: Message) -> R:
        """Asks until some member answers. Raises EtcdError for a refusal, and OutcomeUnknown for a write that must not
        be repeated."""
        while True:
            try:
                answer = await self._patient.call(method.name, request, method.response, repeatable=method.repeatable)
            except Unavailable as failure:
                self.trouble = described(failure)
                await asyncio.sleep(RETRY_S)
            else:
                self.trouble = ""
                return answer

    async def newest(self) -> int:
        """The newest revision."""
        return (await self.call(RANGE, rpc_pb2.RangeRequest(key=self.reserved, keys_only=True))).header.revision

    async def count(self, revision: int = 0) -> int:
        first, last = self.interval()
        request = rpc_pb2.RangeRequest(key=first, range_end=last, count_only=True, revision=revision)
        return (await self.call(RANGE, request)).count

    async def pages(
        self, revision: int, start: bytes = b"", *, keys_only: bool = False
    ) -> AsyncIterator[rpc_pb2.RangeResponse]:
        """All keys from `start` on, as they were at this revision. The first page has the count of all, the others
        perhaps that of a part. Raises Compacted."""
        first, last = self.interval(start)
        size = FIRST_PAGE
        ahead: list[bytes] = []
        """The next keys, if that is worth its time."""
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
            size = max(1, min(2 * size, LARGEST_PAGE, PAGE_BYTES * len(page.kvs) // (page.ByteSize() or 1)))
            if not ahead and page.count > MANY_PAGES * size and not keys_only:
                ahead = await self._keys(first, revision)

    async def _keys(self, first: bytes, revision: int) -> list[bytes]:
        """The next ones, without their values."""
        request = rpc_pb2.RangeRequest(
            key=first, range_end=self.interval()[1], limit=KEYS_AHEAD, revision=revision, keys_only=True
        )
        return [kv.key for kv in (await self.call(RANGE, request)).kvs]

    async def read(self, keys: Sequence[bytes], revision: int = 0) -> dict[bytes, kv_pb2.KeyValue]:
        """Those of the keys that exist. `revision` 0: as they are now."""
        found: dict[bytes, kv_pb2.KeyValue] = {}
        start = 0
        while start < len(keys):
            some = keys[start : start + self._keys_at_once]
            ranges = [rpc_pb2.RangeRequest(key=key, revision=revision) for key in some]
            request = rpc_pb2.TxnRequest(success=[rpc_pb2.RequestOp(request_range=each) for each in ranges])
            try:
                answers = (await self.call(READ_TXN, request)).responses
            except Refused as rejection:
                if "too many operations" not in rejection.text or self._keys_at_once == 1:
                    raise
                self._keys_at_once //= 2
                continue
            found.update((kv.key, kv) for answer in answers for kv in answer.response_range.kvs)
            start += len(some)
        return found

    def interval(self, start: bytes = b"") -> tuple[bytes, bytes]:
        """All keys of this side, from `start` on, as requests name them."""
        return max(self.prefix, start) or TO_THE_END, after_prefix(self.prefix)


async def ahead(items: AsyncIterator[T]) -> AsyncIterator[T]:
    """The same items. While one is used, the next one is fetched."""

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
