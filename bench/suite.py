"""The suites and their stages, and the stage for simple load.

In each round, every case is measured on both clusters, one right after the other, in alternating order. A result is the
median of all rounds.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

from bench import procfs
from bench.cases import (
    CLUSTER_CASES,
    GATEWAY_CASES,
    OBJECT_BYTES,
    OBJECT_CASES,
    RATE,
    SECURE_CASES,
    SINGLE_CASES,
    SMALL_BYTES,
    SMALLER,
    UNCACHED_CASE,
    Case,
    Plan,
    Target,
    size_text,
)
from bench.catchup import CatchUp
from bench.failover import Failover
from bench.idle import Idle
from bench.large import LargeStore, disk_bytes
from bench.registry.stage import Registry
from bench.restart import Restart
from bench.room import TakenRoom
from bench.rows import Measurement, Outcome, memory_row, rows_of
from bench.servers import NO_FLAGS, NO_QUOTA, Cluster, Flags
from bench.stage import Report, Stage, in_turns, measure, wait_idle
from bench.workers import Workers

QUIET_S: Final = 22.0
"""From the last call to reading the memory after the load. By then both servers have given free memory back."""


class Loads(NamedTuple):
    """The stage for cases that need only clients."""

    cases: tuple[Case, ...]
    memory_target: Target | None = None
    """Target for the memory after the load."""
    is_secure: bool = False
    """Clients use TLS."""
    flags: Flags = NO_FLAGS
    note: str = ""
    """Added to the titles of memory rows, to distinguish the stages."""

    @property
    def titles(self) -> Sequence[str]:
        return [case.title for case in self.cases]

    def method(self, plan: Plan) -> str:
        return (
            f"Medians of {plan.rounds} alternating round{'s' if plan.rounds > 1 else ''} of {plan.seconds:g} s"
            f" after {plan.warmup_s:g} s of warm-up; ± is half the range. {self._values(plan)}"
        )

    def _values(self, plan: Plan) -> str:
        if not any(case.pods for case in self.cases):
            return f"Values of {SMALL_BYTES} bytes; {plan.read_keys:,} keys to read."
        return (
            f"Values like those that kube-apiserver stores for pods; {plan.read_keys:,} keys to read, fewer of large"
            f" values: {plan.read_bytes / 1e6:g} MB together."
        )

    def chosen(self, words: Sequence[str]) -> Loads | None:
        cases = tuple(case for case in self.cases if any(word in case.title for word in words))
        return self._replace(cases=cases) if cases else None

    def measurement_count(self, plan: Plan) -> int:
        return 2 * plan.rounds * len(self.cases)

    def run(self, plan: Plan, clusters: Sequence[Cluster], report: Report) -> Outcome:
        for cluster in clusters:
            if self.is_secure:
                cluster.secure()
            wait_idle(cluster)
        idle = _memories(clusters)
        measurements: list[Measurement] = []
        for number in range(plan.rounds):
            for case in self.cases:
                for cluster in in_turns(clusters, number):
                    measured = measure(cluster, plan, case, number)
                    measurements.append(measured)
                    rate = RATE.form.format(measured.result.per_s)
                    report(f"{number + 1}/{plan.rounds} {case.title}: {cluster.name} {rate}")
        time.sleep(QUIET_S)
        loaded = _memories(clusters)
        rows = [row for case in self.cases for row in rows_of(case, measurements)]
        rows.append(memory_row(f"memory when idle{self.note}", idle))
        rows.append(memory_row(f"memory after the load{self.note}", loaded, self.memory_target))
        return Outcome(rows, measurements)


def _memories(clusters: Sequence[Cluster]) -> dict[str, procfs.Memory]:
    """Memory of all members together."""
    return {cluster.name: procfs.total_memory(cluster.pids) for cluster in clusters}


class Suite(NamedTuple):
    """Benchmarks on clusters of one size. The command line and the page use its name."""

    name: str
    heading: str
    size: int
    """Members of each cluster."""
    stages: tuple[Stage, ...]
    disk_bytes: Callable[[Plan], int] | None = None
    """Largest size of its data. None: small."""

    def chosen(self, words: Sequence[str]) -> Suite | None:
        """The part with one of the words in the titles; everything without words; None if there is none."""
        if not words:
            return self
        stages = tuple(part for stage in self.stages if (part := stage.chosen(words)) is not None)
        return self._replace(stages=stages) if stages else None

    def measurement_count(self, plan: Plan) -> int:
        return sum(stage.measurement_count(plan) for stage in self.stages)


SINGLE: Final = Suite("single", "One member", 1, (Loads(SINGLE_CASES, SMALLER),))
CLUSTER: Final = Suite(
    "cluster",
    "Three members",
    3,
    (
        Loads(CLUSTER_CASES),
        Failover(),
        CatchUp("catch-up, default settings"),
        CatchUp(
            "catch-up, log cut short",
            # etcd keeps 5,000 entries, each of one put; an entry of raftkv's holds a batch of puts.
            {"etcd": ("--snapshot-count=1000",), "raftkv": ("--snapshot-count=1000", "--snapshot-catchup-entries=50")},
        ),
    ),
)
EDGES: Final = Suite(
    "edges",
    "TLS, gateway, idle connections",
    1,
    (Loads(SECURE_CASES, is_secure=True, note=", TLS"), Loads(GATEWAY_CASES), Idle()),
)
OBJECTS: Final = Suite(
    "objects",
    "Real objects",
    1,
    (
        *(
            Loads(cases, memory_target=SMALLER, flags=NO_QUOTA, note=f", {size_text(cases[0].value_bytes)}")
            for cases in OBJECT_CASES
        ),
        Loads((UNCACHED_CASE,), flags={"raftkv": ("--list-cache-bytes=0",)}, note=", not cached"),
    ),
)
ROOM: Final = Suite("room", "Room and memory", 1, (TakenRoom(), TakenRoom(OBJECT_BYTES), TakenRoom(SMALL_BYTES)))
RESTART: Final = Suite("restart", "Restart of filled members", 1, (Restart(OBJECT_BYTES), Restart(SMALL_BYTES)))
REGISTRY: Final = Suite("registry", "Kubernetes", 1, (Registry(),))
WORKERS: Final = Suite("workers", "With a worker", 1, (Workers(),))
SUITES: Final = (SINGLE, CLUSTER, EDGES, OBJECTS, REGISTRY, ROOM, RESTART, WORKERS)
"""Those that are run when none is named."""
LARGE: Final = Suite("large", "A large store", 1, (LargeStore(),), disk_bytes)
STORE: Final = (OBJECTS, ROOM, RESTART, LARGE)
"""These suites measure the store."""
