"""Definitions of the benchmarks: sizes and times, metrics, targets, and the load cases."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, Literal, NamedTuple

from bench.driving import PUT_JSON, WATCH
from bench.load import LoadResult


class Plan(NamedTuple):
    """Sizes and times of a run. Rounds alternate between the programs, and results are medians of the rounds."""

    rounds: int
    seconds: float
    warmup_s: float
    read_keys: int
    """Number of keys that ranges and lists read."""
    read_bytes: int
    """Limit of their total size: with large values there are fewer keys."""
    objects: int
    """Number of objects of OBJECT_BYTES, for measuring size and restart."""
    small_keys: int
    """Number of objects of SMALL_BYTES, for the same."""
    large_bytes: int
    """Total size of all objects in the large store."""
    kills: int
    """How often to kill the leader of each cluster."""
    absences: int
    """How often to stop a follower of each cluster, for each setting."""
    missed_puts: int
    """Number of puts while the follower is stopped."""
    steady_per_s: float
    """Rate of puts before and during its return."""
    settle_s: float
    """Pause after the missed puts and after the last idle connection, so that their remaining work is not measured."""
    baseline_s: float
    idle_connections: int
    nodes: int
    """Size of the Kubernetes cluster whose API servers make the calls of `bench registry`."""
    pods: int


SMALL_BYTES: Final = 256
OBJECT_BYTES: Final = 10_000
"""About the size of a pod in Kubernetes."""

QUICK: Final = Plan(
    rounds=1,
    seconds=0.8,
    warmup_s=0.2,
    read_keys=5_000,
    read_bytes=40_000_000,
    objects=3_000,
    small_keys=50_000,
    large_bytes=300_000_000,
    kills=1,
    absences=1,
    missed_puts=10_000,
    steady_per_s=500,
    settle_s=0.5,
    baseline_s=1.0,
    idle_connections=500,
    nodes=100,
    pods=3_000,
)
DEFAULT: Final = Plan(
    rounds=3,
    seconds=2.0,
    warmup_s=0.5,
    read_keys=50_000,
    read_bytes=40_000_000,
    objects=30_000,
    small_keys=1_000_000,
    large_bytes=10_000_000_000,
    kills=10,
    absences=3,
    missed_puts=100_000,
    steady_per_s=1_000,
    settle_s=3.0,
    baseline_s=5.0,
    idle_connections=10_000,
    nodes=500,
    pods=15_000,
)


class Metric(NamedTuple):
    """One number of a measurement, and its format."""

    name: str
    read: Callable[[LoadResult], float]
    form: str


RATE: Final = Metric("per second", lambda result: result.per_s, "{:,.0f}/s")
COST: Final = Metric("server CPU", lambda result: result.server_cpu_us or 0.0, "{:,.1f} µs")
"""Per operation, for all members together. Other programs on the machine have the least effect on it."""
P50: Final = Metric("p50", lambda result: result.p50_ms, "{:.3g} ms")
P99: Final = Metric("p99", lambda result: result.p99_ms, "{:.3g} ms")


class Target(NamedTuple):
    """The limit for raftkv's value divided by that of etcd."""

    limit: float
    at_most: bool
    own: str = ""
    """If not empty, the limit is for raftkv's value alone, shown in this format."""

    def met(self, ratio: float | None, value: float) -> bool:
        """`value` is that of raftkv. Without a ratio (etcd's value is 0) a target for the ratio is not met."""
        reached = value if self.own else ratio
        if reached is None:
            return False
        return reached <= self.limit if self.at_most else reached >= self.limit

    def __str__(self) -> str:
        sign = "≤" if self.at_most else "≥"
        return f"raftkv {sign} {self.own.format(self.limit)}" if self.own else f"{sign} {self.limit:g}"


Metrics = tuple[tuple[Metric, Target | None], ...]


class Case(NamedTuple):
    title: str
    workload: str
    connections: int
    clients: int
    metrics: Metrics = ((RATE, None), (P99, None), (COST, None))
    prefix: str = "put/"
    """`{round}` is replaced by the number of the round, for keys that must be new."""
    key_space: int | None = 100_000
    """None: read_keys of the plan."""
    deadline_s: float | None = None
    through: Literal["leader", "follower"] = "leader"
    """The member that gets the load."""
    value_bytes: int = SMALL_BYTES
    pods: bool = False
    """Values like those of pods."""

    def keys(self, plan: Plan) -> int:
        """Number of different keys."""
        if self.key_space is not None:
            return self.key_space
        return min(plan.read_keys, plan.read_bytes // self.value_bytes)


_FASTER: Final = Target(1.5, at_most=False)
_AS_PROMPT: Final = Target(1.1, at_most=True)
_PUT_METRICS: Final[Metrics] = ((RATE, _FASTER), (P50, None), (P99, None), (COST, None))

SINGLE_CASES: Final = (
    Case("put, 1 client", "put", 1, 1, ((P50, _AS_PROMPT), (P99, None))),
    Case("put, 64 clients on 64 connections", "put", 64, 64, _PUT_METRICS),
    Case("put, 64 clients on 8 connections", "put", 8, 64, _PUT_METRICS),
    Case("put, 512 clients on 64 connections", "put", 64, 512, _PUT_METRICS),
    Case("put with deadlines, 64 on 64", "put", 64, 64, deadline_s=5.0),
    Case("txn (create), 64 on 64", "txn", 64, 64, prefix="txn{round}/", key_space=10_000_000),
    Case("range, 64 on 64", "range", 64, 64, prefix="read/", key_space=None),
    Case("range, 512 on 64", "range", 64, 512, prefix="read/", key_space=None),
    Case("range serializable, 512 on 64", "range-serializable", 64, 512, prefix="read/", key_space=None),
    Case("list, page of 500, 8 on 8", "list-page", 8, 8, prefix="read/", key_space=None),
    Case("list, all keys, 1 client", "list-all", 1, 1, ((RATE, None), (P50, None)), "read/", None),
    Case("watch, 1 writer, 100 watchers", WATCH, 4, 100, ((RATE, None), (P50, None), (P99, None)), "watch/"),
)

_TWICE_AS_FAST: Final = Target(2.0, at_most=False)
NO_SLOWER: Final = Target(1.0, at_most=True)
SMALLER: Final = Target(0.25, at_most=True)
_READS_FASTER: Final = Target(1.3, at_most=False)
_CLUSTER_PUT_METRICS: Final[Metrics] = ((RATE, _TWICE_AS_FAST), (P50, None), (P99, NO_SLOWER), (COST, None))
_CLUSTER_RANGE_METRICS: Final[Metrics] = ((RATE, _READS_FASTER), (P99, None), (COST, None))

CLUSTER_CASES: Final = (
    Case("put, leader, 64 clients on 64 connections", "put", 64, 64, _CLUSTER_PUT_METRICS),
    Case("put, leader, 512 clients on 64 connections", "put", 64, 512, _CLUSTER_PUT_METRICS),
    Case("range, leader, 64 on 64", "range", 64, 64, _CLUSTER_RANGE_METRICS, "read/", None),
    Case("put, follower, 64 on 64", "put", 64, 64, through="follower"),
    Case(
        "range serializable, follower, 64 on 64",
        "range-serializable",
        *(64, 64),
        prefix="read/",
        key_space=None,
        through="follower",
    ),
)

_SECURE_PUT_METRICS: Final[Metrics] = ((RATE, Target(1.3, at_most=False)), (P50, None), (P99, None), (COST, None))
_GATEWAY_PUT_METRICS: Final[Metrics] = ((RATE, Target(1.0, at_most=False)), (P50, None), (P99, None), (COST, None))

SECURE_CASES: Final = (
    Case("put over TLS, 64 clients on 64 connections", "put", 64, 64, _SECURE_PUT_METRICS),
    Case("range over TLS, 64 on 64", "range", 64, 64, prefix="read/", key_space=None),
)
GATEWAY_CASES: Final = (
    Case("put through the gateway, 1 client", PUT_JSON, 1, 1, _GATEWAY_PUT_METRICS),
    Case("put through the gateway, 64 clients on 64 connections", PUT_JSON, 64, 64, _GATEWAY_PUT_METRICS),
)


def size_text(size_bytes: int) -> str:
    return f"{size_bytes // 1000} KB" if size_bytes >= 1000 else f"{size_bytes} bytes"


def _object_cases(value_bytes: int) -> tuple[Case, ...]:
    size = size_text(value_bytes)
    puts: Metrics = ((RATE, _FASTER), (P99, None), (COST, None))
    pages: Metrics = ((RATE, _TWICE_AS_FAST), (P50, None), (COST, None))
    few: Metrics = ((RATE, None), (P50, None), (COST, None))
    cases = (
        Case(f"put new keys, {size}", "put", 64, 64, puts, "new{round}/", 10_000_000),
        Case(f"overwrite, {size}", "overwrite", 64, 64, puts, "read/", None),
        Case(f"range, {size}", "range", 64, 64, prefix="read/", key_space=None),
        Case(f"page of 500 keys, {size}", "list-page", 4, 4, pages, "read/", None),
        Case(f"list, {size}", "list-all", 1, 1, few, "read/", None),
    )
    return tuple(case._replace(value_bytes=value_bytes, pods=True) for case in cases)


OBJECT_CASES: Final = tuple(map(_object_cases, (SMALL_BYTES, 1_000, 4_000, OBJECT_BYTES, 40_000)))
"""The same cases for each size of objects. As in etcd's own benchmark, 64 clients have 64 connections."""

LARGE_STORE_CASES: Final = tuple(
    case._replace(prefix=f"{case.value_bytes}/{case.prefix}") for cases in OBJECT_CASES for case in cases
)
"""The same for one store, in which each size has its own keys."""

UNCACHED_CASE: Final = Case(
    f"page of 500 keys, not cached, {size_text(OBJECT_BYTES)}",
    "list-page",
    *(4, 4),
    prefix="read/",
    key_space=None,
    value_bytes=OBJECT_BYTES,
    pods=True,
)
"""For a raftkv without its cache for lists, which has all keys of the other cases."""
