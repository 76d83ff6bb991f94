"""One subject's cluster at one site, and how each kind of row is measured on it."""

from __future__ import annotations

import time
from collections.abc import Generator, Iterator
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path
from time import perf_counter
from typing import Final, NamedTuple

from bench.harness import procfs
from bench.harness.disk import allocated_bytes
from bench.harness.peaks import Sampler
from bench.harness.servers import NO_QUOTA, Cluster, Program, Server, running
from bench.harness.slow import Slowness
from bench.harness.status import connect, wait_caught_up, wait_leader
from bench.reference.generators import Load, Tool, go_client
from bench.reference.results import Values
from bench.reference.rows import Kind, Plan, Row, Site

IDLE_CORES: Final = 0.15
"""Below this, the members have no deferred work left that would slow down the next subject."""
IDLE_WINDOW_S: Final = 0.1
MAX_SETTLE_S: Final = 15.0
COMPACTION_TIMEOUT_S: Final = 600.0
STOP_TIMEOUT_S: Final = 60.0
EMPTY_DISK_BYTES: Final = 2**32
DISK_BYTES_PER_OBJECT: Final = 2**15


class Binaries(NamedTuple):
    go_client: Path
    tool: Path
    slow: Path


@contextmanager
def started(program: Program, site: Site, plan: Plan, binaries: Binaries, directory: Path) -> Iterator[Trial]:
    """Raises BenchError, OSError."""
    disk_bytes = EMPTY_DISK_BYTES + plan.objects_at(site) * DISK_BYTES_PER_OBJECT
    slowness = Slowness(binaries.slow, site.round_trip_ms, disk_bytes) if site.has_slow_disk else None
    with (
        running(program, directory, plan.members_at(site), NO_QUOTA, tls=plan.tls, slowness=slowness) as cluster,
        Sampler(lambda: cluster.pids) as sampler,
    ):
        wait_leader(cluster)
        yield Trial(cluster, site, plan, binaries, sampler)


class Trial:
    def __init__(self, cluster: Cluster, site: Site, plan: Plan, binaries: Binaries, sampler: Sampler) -> None:
        self._cluster: Final = cluster
        self._site: Final = site
        self._plan: Final = plan
        self._binaries: Final = binaries
        self._sampler: Final = sampler

    def describe(self) -> str:
        """What a profiler or another client needs."""
        cluster = self._cluster
        members = ", ".join(f"{server.url} (pid {server.pid})" for server in self._leader_first())
        return f"{cluster.name}, leader first: {members}; in {cluster.directory}"

    def readings(self, row: Row) -> Generator[Values, None, None]:
        """One for each round, after which the members are idle. Raises BenchError, EtcdError, OSError."""
        self._cluster.check_running()
        self._settle()
        if row.kind is Kind.DISK:
            yield {"bytes": max(allocated_bytes(server.data_dir) for server in self._cluster.servers)}
        elif row.kind is Kind.MEMORY:
            yield self._memory()
        elif row.kind in (Kind.FAILOVER, Kind.RESTART):
            while True:
                values = self._failover(row) if row.kind is Kind.FAILOVER else self._restart(row)
                self._settle()
                yield values
        elif row.kind is Kind.TOOL:
            yield from self._slices(row, Tool(self._binaries.tool, self._cluster, self._plan, row.arguments))
        else:
            with self._go_client(row, self._leader_first()) as load:
                yield from self._slices(row, load)

    def compact(self) -> None:
        with connect(self._cluster, wait_leader(self._cluster).server, COMPACTION_TIMEOUT_S) as client:
            client.compact(client.maintenance.status().header.revision, physical=True)
        self._settle()

    def _slices(self, row: Row, load: Load) -> Iterator[Values]:
        term = wait_leader(self._cluster).term
        self._settle()
        for rounds_left in reversed(range(self._plan.rounds_of(row))):
            written_bytes = self._written_bytes() if row.site.is_sustained else 0
            start = _Clocks.read(self._cluster, load)
            values = load.run_slice()
            self._settle()  # so the CPU time includes the work that the members have deferred
            values |= _Clocks.read(self._cluster, load).since(start)
            if row.site.is_sustained:
                values["written_bytes"] = self._written_bytes() - written_bytes
            if not rounds_left:
                values["elections"] = wait_leader(self._cluster).term - term
            yield values

    def _written_bytes(self) -> int:
        return sum(disk.written_bytes() for disk in self._cluster.disks)

    def _leader_first(self) -> list[Server]:
        leader = wait_leader(self._cluster).server
        return sorted(self._cluster.servers, key=lambda server: server is not leader)

    def _go_client(self, row: Row, servers: list[Server]) -> AbstractContextManager[Load]:
        plan = self._plan._replace(objects=self._plan.objects_at(self._site), seconds=self._plan.seconds * row.length)
        return go_client(self._binaries.go_client, servers, self._cluster.certificate, plan, row.arguments)

    def _memory(self) -> Values:
        peaks = self._sampler.peaks
        return {
            "peak_anonymous_bytes": peaks.anon_bytes,
            "peak_resident_bytes": peaks.rss_bytes,
            "anonymous_bytes": max(procfs.memory(pid).anon_bytes for pid in self._cluster.pids),
        }

    def _failover(self, row: Row) -> Values:
        leader, *_ = servers = self._leader_first()
        with self._go_client(row, servers) as load:
            values = load.run_slice()
        leader.kill()  # reaps it: the generator has already killed it
        leader.start()
        wait_caught_up(self._cluster, wait_leader(self._cluster).server, leader)
        return values

    def _restart(self, row: Row) -> Values:
        [server], [disk] = self._cluster.servers, self._cluster.disks
        server.stop(STOP_TIMEOUT_S)
        disk.drop_cache()
        with self._go_client(row, [server]) as load:
            server.start()
            return load.run_slice()

    def _settle(self) -> None:
        pids, give_up_s = self._cluster.pids, time.monotonic() + MAX_SETTLE_S
        while time.monotonic() < give_up_s:
            before_s = sum(map(procfs.cpu_s, pids))
            time.sleep(IDLE_WINDOW_S)
            if sum(map(procfs.cpu_s, pids)) - before_s <= IDLE_CORES * IDLE_WINDOW_S:
                return


class _Clocks(NamedTuple):
    """Seconds of wall-clock and CPU time."""

    wall: float
    machine: float
    generator: float
    slowness: float
    members: list[float]
    loops: list[float]

    @classmethod
    def read(cls, cluster: Cluster, load: Load) -> _Clocks:
        members, loops = list(map(procfs.cpu_s, cluster.pids)), list(map(procfs.main_thread_cpu_s, cluster.pids))
        slowness = sum(map(procfs.cpu_s, cluster.slowness_pids))
        return cls(perf_counter(), procfs.machine_cpu_s(), load.cpu_s(), slowness, members, loops)

    def since(self, start: _Clocks) -> Values:
        members = [now - then for now, then in zip(self.members, start.members, strict=True)]
        loops = [now - then for now, then in zip(self.loops, start.loops, strict=True)]
        wall_s, generator_s = self.wall - start.wall, self.generator - start.generator
        known_s = generator_s + sum(members) + self.slowness - start.slowness
        return {
            "cpu_s": sum(members),
            "busiest_cpu_s": max(members),
            "busiest_loop_cpu_s": max(loops),
            "generator_cores": generator_s / wall_s,
            "other_cores": max(self.machine - start.machine - known_s, 0.0) / wall_s,
        }
