"""Lists one level of keys: with Inspect.Children, or with Range if the server lacks that method.

Inspect.Children cannot read at a revision, so Range does not either: both continue by name, in the newest state. A
listing can therefore move from one kind of server to the other, and a compaction cannot end it.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import Final

from raftkv.client._aio.auth import AsyncAuth
from raftkv.client._aio.calls import AsyncCalls
from raftkv.client._errors import PermissionDenied, Refused
from raftkv.client._interval import after_prefix, earlier_end, interval, is_before
from raftkv.client._methods import CHILDREN, LOCAL_CHILDREN, LOCAL_RANGE, RANGE
from raftkv.client._namespace import interval_in
from raftkv.client._requests import range_request
from raftkv.client._values import Child
from raftkv.pb import inspect_pb2
from raftkv.prefix_tree import folder_of
from raftkv.rpc.codes import Code

PAGE_SIZE: Final = 500
"""The most children in a response of Inspect.Children, and the most keys in one of Range."""


class AsyncChildren:
    """The children of one prefix."""

    def __init__(self, calls: AsyncCalls, prefix: bytes, serializable: bool) -> None:
        self._namespace = calls.namespace
        self._calls = AsyncCalls(calls.cluster, calls.timeout_s)
        """These calls add no namespace, because permissions name whole keys."""
        self._prefix = calls.namespace + prefix
        self._start, self._end = interval_in(calls.namespace, *interval(None, prefix, None, None))
        self._serializable = serializable
        self._children_method = LOCAL_CHILDREN if serializable else CHILDREN
        self._range_method = LOCAL_RANGE if serializable else RANGE

    async def __aiter__(self) -> AsyncIterator[Child]:
        request = inspect_pb2.ChildrenRequest(
            prefix=self._prefix, start=self._start, limit=PAGE_SIZE, linearizable=not self._serializable
        )
        while True:
            try:
                page = await self._calls.call(self._children_method, request)
            except Refused as rejection:
                if rejection.code is not Code.UNIMPLEMENTED:
                    raise
                break
            for each in page.children:
                yield self._child(each.name, each.is_prefix, each.keys)
            if not page.next:
                return
            request.start = page.next
        async for child in self._with_range(request.start):
            yield child

    def _child(self, name: bytes, is_prefix: bool, keys: int) -> Child:
        return Child(name.removeprefix(self._namespace), is_prefix, keys)

    async def _with_range(self, start: bytes) -> AsyncIterator[Child]:
        """Yield the children from `start` on. `_parts` may yield one several times, so its counts are added up."""
        child: Child | None = None
        for readable in await self._readable(start):
            async for part in self._parts(*readable):
                if child is None:
                    child = part
                elif child.name == part.name:
                    child = child._replace(keys=child.keys + part.keys)
                else:
                    yield child
                    child = part
        if child is not None:
            yield child

    async def _parts(self, start: bytes, end: bytes) -> AsyncIterator[Child]:
        """Yield the child that each key of a range belongs to. If a page ends inside a prefix, the rest of that prefix
        is counted as one part, and skipped."""
        while is_before(start, end):
            request = range_request(
                start=start, end=end, limit=PAGE_SIZE, keys_only=True, serializable=self._serializable
            )
            page = await self._calls.call(self._range_method, request)
            for kv in page.kvs:
                folder = folder_of(kv.key, self._prefix)
                yield self._child(folder or kv.key, is_prefix=bool(folder), keys=1)
            if not page.more:
                return
            last = page.kvs[-1].key
            start = last + b"\0"
            if folder := folder_of(last, self._prefix):
                folder_end = earlier_end(after_prefix(folder), end)
                yield self._child(folder, is_prefix=True, keys=await self._count(start, folder_end))
                start = folder_end

    async def _count(self, start: bytes, end: bytes) -> int:
        request = range_request(start=start, end=end, count_only=True, serializable=self._serializable)
        return (await self._calls.call(self._range_method, request)).count

    async def _readable(self, start: bytes) -> list[tuple[bytes, bytes]]:
        """Find the ranges from `start` on that the user may read. Raises PermissionDenied if none is known."""
        try:
            await self._count(start, self._end)
        except PermissionDenied:
            # Range rejects a request unless all of it is permitted.
            readable = _within(await self._granted(), start, self._end)
            if not readable:
                raise
            return readable
        return [(start, self._end)]

    async def _granted(self) -> list[tuple[bytes, bytes]]:
        """Fetch the ranges that the user's roles may read. Every user may look up their own roles."""
        credentials = self._calls.cluster.credentials
        if credentials is None:
            return []  # with a certificate or a token, the client does not know the user's name
        auth = AsyncAuth(self._calls)
        return [
            (permission.key, permission.range_end or permission.key + b"\0")
            for role in await auth.roles_of(credentials.user)
            for permission in await auth.permissions_of(role)
            if permission.access != "write"
        ]


def _within(ranges: list[tuple[bytes, bytes]], start: bytes, end: bytes) -> list[tuple[bytes, bytes]]:
    """Cut `ranges` to [start, end), in ascending order and without overlaps."""
    parts = []
    for range_start, range_end in sorted(ranges):
        part_start = max(range_start, start)
        part_end = earlier_end(range_end, end)
        if is_before(part_start, part_end):
            parts.append((part_start, part_end))
            if part_end == end:
                break
            start = part_end
    return parts
