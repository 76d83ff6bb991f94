"""Finds the differences between both sides, each at a fixed revision.

Both are read page by page in key order, so memory use does not depend on the size of the store.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from typing import TYPE_CHECKING, Final, NamedTuple

from raftkv.tools.migrate.side import prefetched

if TYPE_CHECKING:
    from raftkv.pb import kv_pb2
    from raftkv.tools.migrate.leases import Leases
    from raftkv.tools.migrate.side import Side

MAX_EXAMINED: Final = 512
"""Keys whose values are fetched together."""


class RevisionPair(NamedTuple):
    """The revisions at which source and target should have the same content."""

    source: int
    target: int


START: Final = RevisionPair(0, 0)


class Difference(NamedTuple):
    key: bytes
    """With the source's prefix."""
    what: str
    kv: kv_pb2.KeyValue | None
    """The value in the source; None if the key is absent there."""


class Comparison:
    """`since`: both sides were equal at these revisions, so only the values of keys that changed later are read.
    `start`: keys before this one are skipped."""

    def __init__(
        self,
        source: Side,
        target: Side,
        leases: Leases,
        now: RevisionPair,
        since: RevisionPair,
        start: bytes = b"",
    ) -> None:
        self._source: Final = source
        self._target: Final = target
        self._leases: Final = leases
        self._now: Final = now
        self._since: Final = since
        self.keys = 0
        """Keys of the source that were compared."""
        self.reached = start
        """All keys before this one were compared."""

    async def differences(self) -> AsyncIterator[Difference]:
        """In the order of the keys. Raises Compacted."""
        reads_values = self._since == START
        changed: list[bytes] = []
        async for key, kv, copy in self._pairs(keys_only=not reads_values):
            self.keys += kv is not None
            self.reached = key
            if reads_values:
                if (difference := self._difference(key, kv, copy)) is not None:
                    yield difference
                continue
            if kv is None or copy is None or self._has_changed(kv, copy):
                changed.append(key)
            if len(changed) == MAX_EXAMINED:
                for difference in await self._examined(changed):
                    yield difference
                changed.clear()
        for difference in await self._examined(changed):
            yield difference

    async def _pairs(
        self, *, keys_only: bool
    ) -> AsyncIterator[tuple[bytes, kv_pb2.KeyValue | None, kv_pb2.KeyValue | None]]:
        """Each key with its value in the source and in the target."""
        start = self.reached
        copied_start = self._target.key_for(start, self._source) if start else b""
        kvs = _kvs(self._source, self._now.source, start, keys_only)
        copies = _kvs(self._target, self._now.target, copied_start, keys_only)
        kv, copy = await anext(kvs, None), await anext(copies, None)
        while kv is not None or copy is not None:
            copied = b"" if copy is None else self._source.key_for(copy.key, self._target)
            if copy is None or (kv is not None and kv.key < copied):
                assert kv is not None
                yield kv.key, kv, None
                kv = await anext(kvs, None)
            elif kv is None or copied < kv.key:
                yield copied, None, copy
                copy = await anext(copies, None)
            else:
                yield copied, kv, copy
                kv, copy = await anext(kvs, None), await anext(copies, None)

    def _has_changed(self, kv: kv_pb2.KeyValue, copy: kv_pb2.KeyValue) -> bool:
        return kv.mod_revision > self._since.source or copy.mod_revision > self._since.target

    async def _examined(self, keys: Sequence[bytes]) -> list[Difference]:
        """Compare the values of these keys."""
        if not keys:
            return []
        copies = {self._target.key_for(key, self._source): key for key in keys}
        held = await self._source.read(keys, self._now.source)
        copied = await self._target.read(list(copies), self._now.target)
        found = (self._difference(key, held.get(key), copied.get(copy)) for copy, key in copies.items())
        return [each for each in found if each is not None]

    def _difference(self, key: bytes, kv: kv_pb2.KeyValue | None, copy: kv_pb2.KeyValue | None) -> Difference | None:
        if kv is None:
            return None if copy is None else Difference(key, "only in the target", None)
        if copy is None:
            return Difference(key, "missing in the target", kv)
        if kv.value != copy.value:
            return Difference(key, "different value", kv)
        # The copy has no lease if that is gone: such a key is about to be deleted, or was orphaned by corruption.
        if copy.lease not in (self._leases.target_id(kv.lease), self._leases.copy_of(kv.lease)):
            return Difference(key, "different lease", kv)
        return None


async def _kvs(side: Side, revision: int, start: bytes, keys_only: bool) -> AsyncIterator[kv_pb2.KeyValue]:
    async for page in prefetched(side.pages(revision, start, keys_only=keys_only)):
        for kv in page.kvs:
            if kv.key != side.reserved:
                yield kv
