"""The rows of the reference benchmark, and the plan of a run."""

from __future__ import annotations

from enum import Enum, auto
from typing import Final, NamedTuple


class Kind(Enum):
    GO_CLIENT = auto()
    """A workload of bench/etcd_module/load, with the name of the row."""
    TOOL = auto()
    """A command of etcd's `benchmark` tool."""
    DISK = auto()
    MEMORY = auto()
    FAILOVER = auto()


class Row(NamedTuple):
    name: str
    title: str
    kind: Kind
    tool_arguments: str = ""
    compacts: bool = False
    """It leaves old revisions behind, which are compacted before the next row."""


HOT_KEY: Final = "/bench/hot"
"""`benchmark range` reads a single key."""
_MANY_CLIENTS: Final = "--conns=100 --clients=1000"

ROWS: Final = (
    Row("fill", "fill with 10 KB objects", Kind.GO_CLIENT),
    # Only here do all subjects hold the same data: later, the faster one has written more.
    Row("disk", "disk after the fill", Kind.DISK),
    Row("pages", "pages of 500 objects", Kind.GO_CLIENT),
    Row("update", "get + compare-and-swap, 3 watchers", Kind.GO_CLIENT, compacts=True),
    Row("update-list", "updates while 2 clients list", Kind.GO_CLIENT, compacts=True),
    Row("get", "get 256 B, 1,000 clients", Kind.TOOL, f"range {HOT_KEY} {_MANY_CLIENTS}"),
    Row(
        "put",
        "put 256 B, 1,000 clients",
        Kind.TOOL,
        f"put --key-size=8 --val-size=256 --key-space-size=100000 {_MANY_CLIENTS}",
        compacts=True,
    ),
    Row(
        "stm",
        "benchmark stm",
        Kind.TOOL,
        "stm --keys=100000 --keys-per-txn=4 --txn-wr-percent=50 --val-size=256 --conns=10 --clients=100",
        compacts=True,
    ),
    Row("latency", "put 256 B, one client", Kind.GO_CLIENT, compacts=True),
    Row("memory", "memory of the largest member", Kind.MEMORY),
    Row("failover", "kill -9 of the leader", Kind.FAILOVER),
    # Last, because its leases stay, and the faster subject has more of them.
    Row("lease", "lease grant + put", Kind.GO_CLIENT),
)
"""In the order in which they run on one cluster."""
_NAMES: Final = tuple(row.name for row in ROWS)


class Plan(NamedTuple):
    """The defaults are those of a published run."""

    rows: tuple[str, ...] = _NAMES
    rounds: int = 2
    seconds: float = 10.0
    objects: int = 30_000
    kills: int = 5
    """In each round."""
    members: int = 3
    tls: bool = True

    @property
    def warmup_s(self) -> float:
        return self.seconds / 10

    @property
    def chosen_rows(self) -> list[Row]:
        return [row for row in ROWS if row.name in self.rows]
