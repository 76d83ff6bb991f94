"""A RangeRequest, prepared once: interval, order, filters, and how many keys must be fetched.

The API rejects invalid requests. Here an unknown sort target means the key, as in etcd 3.5.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from raftkv.pb import rpc_pb2

_ALL_ABOVE: Final = b"\x00"
"""A range_end of one zero byte: no upper bound."""

NONE, ASCEND, DESCEND = 0, 1, 2
KEY: Final = 0
VERSION: Final = 1
CREATE: Final = 2
MOD: Final = 3
VALUE: Final = 4


class Filters(NamedTuple):
    """Inclusive bounds; 0 means no bound."""

    min_mod: int
    max_mod: int
    min_create: int
    max_create: int

    def admit(self, create: int, mod: int) -> bool:
        return not (
            mod < self.min_mod
            or (self.max_mod and mod > self.max_mod)
            or create < self.min_create
            or (self.max_create and create > self.max_create)
        )


def interval(key: bytes, range_end: bytes) -> tuple[bytes, bytes | None]:
    """The interval [start, end) of a request's key and range_end; end None means no upper bound.

    For a single key, end is the next possible key: the key and a zero byte.
    """
    if not range_end:
        return key, key + b"\x00"
    return key, None if range_end == _ALL_ABOVE else range_end


class RangeQuery:
    """A prepared RangeRequest. Never changed, so it can be used any number of times."""

    __slots__ = (
        "count_only",
        "descend",
        "end",
        "fetch",
        "filters",
        "key",
        "keys_only",
        "limit",
        "point",
        "revision",
        "single",
        "sort_target",
        "wants_value",
    )

    def __init__(
        self,
        key: bytes,
        range_end: bytes = b"",
        *,
        limit: int = 0,
        revision: int = 0,
        sort_order: int = NONE,
        sort_target: int = KEY,
        keys_only: bool = False,
        count_only: bool = False,
        filters: Filters | None = None,
    ) -> None:
        self.key = key
        self.end: bytes | None
        """The interval is [key, end); None means no upper bound."""
        self.key, self.end = interval(key, range_end)
        self.revision = max(revision, 0)
        """0 means the current revision."""
        self.limit = max(limit, 0)
        """0 means no limit."""
        self.keys_only = keys_only
        self.count_only = count_only
        self.filters = filters
        self.sort_target = sort_target if KEY <= sort_target <= VALUE else KEY
        self.descend = sort_order == DESCEND
        self.wants_value = sort_target == VALUE
        # Without a sort order, but with a sort target, etcd truncates to the limit before it sorts, unless there are
        # filters. In key order the walk can always stop at the limit.
        implicit = sort_order == NONE and filters is None
        self.fetch = self.limit + 1 if self.limit and (self.by_key or implicit) else 0
        """Fetching may stop after this many matches: one more than the limit, to know whether there are more. 0:
        never."""
        self.single = not (range_end or keys_only or count_only or filters)
        """A plain read of one key."""
        self.point = self.single and not self.revision
        """The same, of its newest state."""

    @property
    def by_key(self) -> bool:
        """In ascending key order, explicitly or by default."""
        return self.sort_target == KEY and not self.descend

    @property
    def plain(self) -> bool:
        """The response has all KeyValues in key order, up to the limit."""
        return self.by_key and self.filters is None

    def sort_value(self, create: int, mod: int, version: int, value: bytes) -> bytes | int:
        """What a KeyValue with these fields is sorted by, unless that is its key."""
        target = self.sort_target
        if target == CREATE:
            return create
        if target == MOD:
            return mod
        return value if target == VALUE else version

    @staticmethod
    def from_request(request: rpc_pb2.RangeRequest) -> RangeQuery:
        filters = None
        if (
            request.min_mod_revision
            or request.max_mod_revision
            or request.min_create_revision
            or request.max_create_revision
        ):
            filters = Filters(
                request.min_mod_revision,
                request.max_mod_revision,
                request.min_create_revision,
                request.max_create_revision,
            )
        return RangeQuery(
            request.key,
            request.range_end,
            limit=request.limit,
            revision=request.revision,
            sort_order=request.sort_order,
            sort_target=request.sort_target,
            keys_only=request.keys_only,
            count_only=request.count_only,
            filters=filters,
        )
