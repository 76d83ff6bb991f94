"""The KeyValues that one step of a list has found, in key order. They are decompressed together."""

from __future__ import annotations

from typing import TypeAlias

from raftkv.state.mvcc.decompression import Buffers, Decompression
from raftkv.state.mvcc.range_cache import RangeCache

Cacheable: TypeAlias = tuple[bytes, bytes | None, bytes]
"""(start, end, newest) of an interval whose live keys were all read, as in `Run`."""


class Chunk(Decompression):
    """Consists of *parts*: adjacent KeyValues from the cache, or from the tables. It holds no transaction."""

    __slots__ = ("_cache", "_changes", "_keys_only", "_parts")

    def __init__(self, cache: RangeCache, changes: int, *, keys_only: bool = False) -> None:
        """`changes`: the cache's count of writes when the snapshot was taken."""
        super().__init__()
        self._cache = cache
        self._changes = changes
        self._keys_only = keys_only
        self._parts: list[tuple[int, int, Cacheable | None]] = []
        """(end of the result's buffers, end of all buffers, what to cache)."""

    def add_cached(self, encoded_kvs: bytes) -> None:
        self._buffers.append(encoded_kvs)
        self.size_bytes += len(encoded_kvs)
        self.end_part(None)

    def end_part(self, cacheable: Cacheable | None, *, omit_last: bool = False) -> None:
        """Makes a part of the KeyValues since the last one. `omit_last`: the last of them is only for the cache."""
        end = len(self._buffers)
        self._parts.append((end - 2 if omit_last else end, end, cacheable))

    def finish_parts(self) -> list[Buffers]:
        """Returns the parts that are not empty, and adds the new ones to the cache. Raises SchemaError."""
        buffers, begin = self.finish(), 0
        parts: list[Buffers] = []
        for wanted_end, part_end, cacheable in self._parts:
            if cacheable is not None:
                start, end, newest = cacheable
                self._cache.add(start, end, buffers[begin:part_end], newest, self._changes, keys_only=self._keys_only)
            if wanted_end > begin:
                parts.append(buffers[begin:wanted_end])
            begin = part_end
        return parts
