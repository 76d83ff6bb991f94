"""Space usage of the store: keys, revisions and bytes by prefix, counted in steps on a snapshot.

A prefix ends with a slash, as a directory does. A key without a further slash counts towards its parent prefix.
"""

from __future__ import annotations

from typing import Final

from raftkv.state.mvcc.codec import locate_key
from raftkv.state.mvcc.compression import event_bytes, head
from raftkv.state.mvcc.records import is_live
from raftkv.state.mvcc.userkeys import key_work, walk
from raftkv.state.mvcc.watch.range_index import prefix_end
from raftkv.steps import Steps
from raftkv.storage.backend.handles import ReadTxn
from raftkv.storage.backend.schema import KEY_CHUNK, Tables

KEYS_PER_STEP: Final = 1000
"""Keys or events per step: a few milliseconds."""
BYTES_PER_STEP: Final = 1 << 20
"""Bytes of stored events per step. The last one may exceed it."""
MAX_PREFIXES: Final = 100_000
MAX_PARENTS: Final = 100_000
MAX_DEPTH: Final = 100
"""A greater depth counts as this one: a key may have a million parts."""


class TooManyPrefixesError(Exception):
    """The result would be too long to be useful."""


class Usage:
    """The usage of one prefix."""

    __slots__ = ("keys", "revisions", "size_bytes")

    def __init__(self) -> None:
        self.keys = 0
        """Live keys."""
        self.revisions = 0
        """Stored revisions, deletions included."""
        self.size_bytes = 0
        """Size of the events of all these revisions, before compression."""


def prefix_of(key: bytes, begin: int, depth: int) -> bytes:
    """`key` up to the slash after its next `depth` parts, counted from `begin`. A leading slash does not end a part,
    because Kubernetes keys start with one."""
    at = begin
    for _ in range(depth):
        slash = key.find(b"/", at + 1)
        if slash < 0:
            break
        at = slash + 1
    return key[:at]


def count_usage(txn: ReadTxn, tables: Tables, prefix: bytes, depth: int) -> Steps[dict[bytes, Usage]]:
    """Counts the usage below each prefix. `txn`: a pinned snapshot. Raises TooManyPrefixesError."""
    prefixes, keys_left = _Prefixes(len(prefix), min(depth, MAX_DEPTH)), KEYS_PER_STEP
    for key, record in walk(txn, tables, prefix, prefix_end(prefix)):
        if is_live(record):
            prefixes.usage_of(key).keys += 1
        keys_left -= key_work(key)
        if keys_left <= 0:
            keys_left = KEYS_PER_STEP
            yield
    events_left = bytes_left = 0
    for _, stored in tables.events.items(txn):
        if events_left <= 0 or bytes_left <= 0:
            yield
            events_left, bytes_left = KEYS_PER_STEP, BYTES_PER_STEP
        events_left -= 1
        event = head(stored)
        bytes_left -= len(stored)
        begin, end = locate_key(event)
        key = event[begin:end]
        if key.startswith(prefix):
            usage = prefixes.usage_of(key)
            usage.revisions += 1
            usage.size_bytes += event_bytes(stored)
    return prefixes.found


class _Prefixes:
    __slots__ = ("_begin", "_by_parent", "_depth", "found")

    def __init__(self, begin: int, depth: int) -> None:
        self._begin = begin
        self._depth = depth
        self.found: dict[bytes, Usage] = {}
        """Prefix -> its usage. At most MAX_PREFIXES."""
        self._by_parent: dict[bytes, Usage] = {}
        """A cache: a key up to its last slash -> the same. The prefix depends on nothing else, and takes longer to
        find. Cleared at MAX_PARENTS."""

    def usage_of(self, key: bytes) -> Usage:
        parent = key[: key.rfind(b"/") + 1]
        return self._by_parent.get(parent) or self._find(key, parent)

    def _find(self, key: bytes, parent: bytes) -> Usage:
        name = prefix_of(key, self._begin, self._depth)
        found = self.found.get(name)
        if found is None:
            if len(self.found) >= MAX_PREFIXES:
                raise TooManyPrefixesError(f"there are more than {MAX_PREFIXES} prefixes")
            found = self.found[name] = Usage()
        if len(self._by_parent) >= MAX_PARENTS:
            self._by_parent.clear()
        if len(parent) <= KEY_CHUNK:
            self._by_parent[parent] = found
        return found
