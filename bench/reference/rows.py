"""The rows of the reference benchmark, and the plan of a run."""

from __future__ import annotations

from enum import Enum, auto
from typing import Final, NamedTuple

MAX_WARMUP_S: Final = 1.0


class Kind(Enum):
    FILL = auto()
    CLIENTS = auto()
    """A workload of bench/etcd_module/load, in which each client waits for its response."""
    FIXED_RATE = auto()
    """One in which requests are sent on schedule."""
    TOOL = auto()
    """A command of etcd's `benchmark` tool."""
    DISK = auto()
    MEMORY = auto()
    FAILOVER = auto()
    RESTART = auto()


class Site(NamedTuple):
    """The conditions of a cluster. Rows with the same site run on the same clusters."""

    is_filled: bool = False
    is_single: bool = False
    """One member, whatever the plan says."""
    round_trip_ms: float = 0
    has_slow_disk: bool = False
    is_sustained: bool = False
    """Its rows have one long slice, since pauses would hide the cost of checkpoints. They report the bytes written."""


LOOPBACK: Final = Site(is_filled=True)
EMPTY: Final = Site()
SINGLE: Final = Site(is_single=True)
ZONES: Final = Site(round_trip_ms=1, has_slow_disk=True)
REGIONS: Final = Site(round_trip_ms=10, has_slow_disk=True)
LARGE: Final = Site(is_filled=True, is_single=True, has_slow_disk=True)
AGED: Final = Site(is_filled=True, is_single=True, has_slow_disk=True, is_sustained=True)
MANY_KEYS: Final = Site(is_single=True, has_slow_disk=True, is_sustained=True)


class Row(NamedTuple):
    name: str
    title: str
    kind: Kind
    arguments: str = ""
    """For the load generator."""
    site: Site = LOOPBACK
    compacts: bool = False
    """It leaves old revisions behind, which are compacted before the next row."""
    length: int = 1
    """Its slice takes this many times as long as the plan says."""


_MANY: Final = "-conns=100 -clients=1000"
_ONE: Final = "-clients=1 -leader"
_TOOL_CLIENTS: Final = "--conns=8 --clients=64"

FILL: Final = Row("fill", "fill with 10 KB objects", Kind.FILL, "fill")
DISK: Final = Row("disk", "disk after the fill", Kind.DISK)
"""Only then do all subjects hold the same data: later, the faster one has written more."""
AGE: Final = Row("age", "overwrite random objects", Kind.FILL, "age", compacts=True)
"""Not reported. It precedes all other rows of a filled store."""
LOAD_KEYS: Final = Row("load-keys", "load many small keys, 100 at a time", Kind.FILL, "-clients=8 load-keys", MANY_KEYS)
ROWS: Final = (
    FILL,
    DISK,
    Row("pages", "pages of 500 objects", Kind.CLIENTS, "pages"),
    Row("update", "get + compare-and-swap, 3 watchers", Kind.CLIENTS, "update", compacts=True),
    Row("update-list", "updates while 2 clients list", Kind.CLIENTS, "update-list", compacts=True),
    Row("get", "get 256 B, 1,000 clients", Kind.CLIENTS, f"{_MANY} get"),
    Row("put", "put 256 B, 1,000 clients", Kind.CLIENTS, f"{_MANY} put", compacts=True),
    Row(
        "stm",
        "benchmark stm, 64 clients",
        Kind.TOOL,
        f"stm --keys=100000 --keys-per-txn=4 --txn-wr-percent=50 --val-size=256 {_TOOL_CLIENTS}",
        compacts=True,
    ),
    Row("get-one", "get 256 B, one client", Kind.CLIENTS, f"{_ONE} get"),
    Row("put-one", "put 256 B, one client", Kind.CLIENTS, f"{_ONE} put", compacts=True),
    Row("memory", "memory of the largest member", Kind.MEMORY),
    Row("failover", "kill -9 of the leader", Kind.FAILOVER, "failover"),
    # Last on its site, because its leases stay, and the faster subject has more of them.
    Row("lease", "lease grant + put", Kind.CLIENTS, "lease"),
    Row("lock", "lock + unlock after 10,000 uses", Kind.CLIENTS, "lock", EMPTY),
    Row("keys-only", "list 10,000 keys without values", Kind.CLIENTS, "keys-only", EMPTY),
    Row("keepalive", "benchmark lease-keepalive, one member", Kind.TOOL, f"lease-keepalive {_TOOL_CLIENTS}", SINGLE),
    Row("get-1ms", "300 gets/s, members 1 ms apart", Kind.FIXED_RATE, "-rate=300 get", ZONES),
    Row("put-1ms", "300 puts/s, members 1 ms apart", Kind.FIXED_RATE, "-rate=300 put", ZONES),
    Row("get-10ms", "300 gets/s, members 10 ms apart", Kind.FIXED_RATE, "-rate=300 get", REGIONS),
    Row("put-10ms", "300 puts/s, members 10 ms apart", Kind.FIXED_RATE, "-rate=300 put", REGIONS),
    LOAD_KEYS,
    Row(
        "keys-steady",
        "update many small keys, 1,000/s",
        Kind.FIXED_RATE,
        "-rate=1000 update-keys",
        MANY_KEYS,
        length=30,
    ),
    Row(
        "keys-busy",
        "update many small keys, 200 clients",
        Kind.CLIENTS,
        "-clients=200 update-keys",
        MANY_KEYS,
        length=15,
    ),
    Row("aged-steady", "update aged objects, 200/s", Kind.FIXED_RATE, "-rate=200 put-objects", AGED, length=30),
    Row("restart", "first list after a restart", Kind.RESTART, "first-list", LARGE),
)
"""In the order in which they run."""
_NAMES: Final = tuple(row.name for row in ROWS)


class Plan(NamedTuple):
    """The defaults are those of a published run."""

    rows: tuple[str, ...] = _NAMES
    rounds: int = 6
    """In a round, each subject gets one slice."""
    seconds: float = 1.0
    """Of a slice."""
    objects: int = 30_000
    kills: int = 4
    """The rounds of the row `failover`."""
    restarts: int = 2
    """The rounds of the row `restart`."""
    restart_objects: int = 100_000
    keys: int = 1_000_000
    members: int = 3
    tls: bool = True

    @property
    def warmup_s(self) -> float:
        return min(self.seconds / 2, MAX_WARMUP_S)

    @property
    def chosen_rows(self) -> list[Row]:
        return [row for row in ROWS if row.name in self.rows]

    def rounds_of(self, row: Row) -> int:
        special = {Kind.DISK: 1, Kind.MEMORY: 1, Kind.FAILOVER: self.kills, Kind.RESTART: self.restarts}
        return 1 if row.site.is_sustained or row is AGE else special.get(row.kind, self.rounds)

    def members_at(self, site: Site) -> int:
        return 1 if site.is_single else self.members

    def objects_at(self, site: Site) -> int:
        if not site.is_filled:
            return 0
        return self.restart_objects if site == LARGE else self.objects
