"""One round of one subject: all rows on a new cluster, while no other subject runs."""

from __future__ import annotations

import os
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final, NamedTuple

from bench.harness import procfs
from bench.harness.disk import allocated_bytes, scratch
from bench.harness.errors import BenchError, LoadError, ServerError
from bench.harness.peaks import Sampler
from bench.harness.servers import NO_QUOTA, Cluster, Program, running
from bench.harness.status import connect, wait_caught_up, wait_leader
from bench.reference.generators import run_go_client, run_tool
from bench.reference.results import Values
from bench.reference.rows import HOT_KEY, Kind, Plan, Row
from raftkv.client import EtcdError

IDLE_CORES: Final = 0.15
"""Below this, the members have no deferred work left that would be charged to the next row."""
IDLE_WINDOW_S: Final = 0.2
MAX_SETTLE_S: Final = 15.0
COMPACTION_TIMEOUT_S: Final = 600.0
_FAILURES: Final = (BenchError, EtcdError, OSError)


class Generators(NamedTuple):
    go_client: Path
    tool: Path


OnRow = Callable[[Row, list[Values], str], None]
"""Gets the readings of a row, or none and the reason."""


def run_trial(program: Program, plan: Plan, generators: Generators, root: Path, on_row: OnRow) -> None:
    """Calls `on_row` once for each row. If the cluster becomes unusable, the remaining rows fail."""
    pending = plan.chosen_rows
    os.sync()  # the writes of the previous subject
    with scratch(root) as directory:
        try:
            with (
                running(program, directory / "cluster", plan.members, NO_QUOTA, tls=plan.tls) as cluster,
                Sampler(lambda: cluster.pids) as sampler,
            ):
                trial = _Trial(cluster, plan, generators, sampler)
                if "fill" not in plan.rows:
                    trial.fill()
                while pending:
                    row, (readings, error) = pending[0], trial.attempt(pending[0])
                    on_row(pending.pop(0), readings, error)
                    if error and row.name == "fill":
                        raise LoadError("the store could not be filled")
                    if row.compacts and pending:
                        trial.compact()
        except _FAILURES as failure:
            for row in pending:
                on_row(row, [], str(failure))


class _Trial:
    def __init__(self, cluster: Cluster, plan: Plan, generators: Generators, sampler: Sampler) -> None:
        self._cluster: Final = cluster
        self._plan: Final = plan
        self._generators: Final = generators
        self._sampler: Final = sampler

    def fill(self) -> None:
        self._go_client("fill")

    def attempt(self, row: Row) -> tuple[list[Values], str]:
        """The readings, or why there are none. Raises ServerError if a member has exited."""
        try:
            wait_leader(self._cluster)
            self._settle()
            return self._measure(row), ""
        except ServerError:
            raise
        except _FAILURES as failure:
            self._cluster.check_running()
            return [], str(failure)

    def compact(self) -> None:
        with connect(self._cluster, wait_leader(self._cluster).server, COMPACTION_TIMEOUT_S) as client:
            client.compact(client.maintenance.status().header.revision, physical=True)

    def _measure(self, row: Row) -> list[Values]:
        if row.kind is Kind.DISK:
            return [{"bytes": max(allocated_bytes(server.data_dir) for server in self._cluster.servers)}]
        if row.kind is Kind.MEMORY:
            return [self._memory()]
        if row.kind is Kind.FAILOVER:
            return [self._failover() for _ in range(self._plan.kills)]
        term = wait_leader(self._cluster).term
        values = self._tool(row) if row.kind is Kind.TOOL else self._go_client(row.name)
        return [values | {"elections": wait_leader(self._cluster).term - term}]

    def _go_client(self, workload: str) -> Values:
        leader = wait_leader(self._cluster).server
        return run_go_client(self._generators.go_client, self._cluster, leader, self._plan, workload)

    def _tool(self, row: Row) -> Values:
        with connect(self._cluster, self._cluster.servers[0], COMPACTION_TIMEOUT_S) as client:
            client.put(HOT_KEY, os.urandom(256))
        return run_tool(self._generators.tool, self._cluster, self._plan, row.tool_arguments)

    def _memory(self) -> Values:
        peaks = self._sampler.peaks
        return {
            "peak_anonymous_bytes": peaks.anon_bytes,
            "peak_resident_bytes": peaks.rss_bytes,
            "anonymous_bytes": max(procfs.memory(pid).anon_bytes for pid in self._cluster.pids),
        }

    def _failover(self) -> Values:
        cluster, plan = self._cluster, self._plan
        leader = wait_leader(cluster).server
        values = run_go_client(self._generators.go_client, cluster, leader, plan, "failover")
        leader.kill()  # reaps it: the generator has already killed it
        leader.start()
        wait_caught_up(cluster, wait_leader(cluster).server, leader)
        self._settle()
        return values

    def _settle(self) -> None:
        pids, give_up_s = self._cluster.pids, time.monotonic() + MAX_SETTLE_S
        while time.monotonic() < give_up_s:
            before_s = sum(map(procfs.cpu_s, pids))
            time.sleep(IDLE_WINDOW_S)
            if sum(map(procfs.cpu_s, pids)) - before_s <= IDLE_CORES * IDLE_WINDOW_S:
                return
