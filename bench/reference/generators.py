"""Runs the two Go load generators against a cluster, and reads the servers' CPU time around the measured load."""

from __future__ import annotations

import json
import math
import re
import resource
import subprocess
import tempfile
from collections.abc import Sequence
from pathlib import Path
from statistics import fmean
from time import perf_counter
from typing import Final, NamedTuple

from bench.harness import procfs
from bench.harness.errors import LoadError
from bench.harness.servers import Cluster, Server, clean_environment
from bench.reference.results import Values
from bench.reference.rows import Plan

ERROR_CHARACTERS: Final = 500
TOOL_TIMEOUT_S: Final = 120.0
"""Added to a multiple of the measured time. The tool has no timeouts of its own."""
MIN_TOOL_OPERATIONS: Final = 1000
"""With fewer, some clients would have no request."""
_MARGIN: Final = 1.15
_TOTALS: Final = frozenset({"operations", "seconds", "cpu_s", "busiest_cpu_s", "loop_cpu_s", "busiest_loop_cpu_s"})


class Clocks(NamedTuple):
    """Seconds of wall-clock and CPU time."""

    wall: float
    machine: float
    generator: float
    members: list[float]
    loops: list[float]

    @classmethod
    def read(cls, pids: Sequence[int], generator_s: float) -> Clocks:
        members, loops = [procfs.cpu_s(pid) for pid in pids], [procfs.main_thread_cpu_s(pid) for pid in pids]
        return cls(perf_counter(), procfs.machine_cpu_s(), generator_s, members, loops)

    def since(self, start: Clocks) -> Values:
        members = [now - then for now, then in zip(self.members, start.members, strict=True)]
        loops = [now - then for now, then in zip(self.loops, start.loops, strict=True)]
        wall_s, generator_s = self.wall - start.wall, self.generator - start.generator
        return {
            "cpu_s": sum(members),
            "busiest_cpu_s": max(members),
            "loop_cpu_s": sum(loops),
            "busiest_loop_cpu_s": max(loops),
            "generator_cores": generator_s / wall_s,
            "other_cores": max(self.machine - start.machine - generator_s - sum(members), 0.0) / wall_s,
        }


def run_go_client(binary: Path, cluster: Cluster, leader: Server, plan: Plan, workload: str) -> Values:
    """Raises LoadError, and OSError if a member has exited."""
    servers = sorted(cluster.servers, key=lambda server: server is not leader)
    command = [
        str(binary),
        f"-endpoints={','.join(server.url for server in servers)}",
        *(f"-objects={plan.objects}", f"-duration={plan.seconds:f}s", f"-warmup={plan.warmup_s:f}s"),
        f"-leader-pid={leader.pid}",
    ]
    if cluster.certificate:
        command += [f"-cert={cluster.certificate.cert}", f"-key={cluster.certificate.key}"]
    pids = cluster.pids
    values: Values = {}
    with (
        tempfile.TemporaryFile("w+") as errors,
        subprocess.Popen(
            [*command, workload], stdout=subprocess.PIPE, stderr=errors, text=True, env=clean_environment()
        ) as process,
    ):
        assert process.stdout is not None
        try:
            for line in process.stdout:
                if line == "begin\n":
                    start = Clocks.read(pids, procfs.cpu_s(process.pid))
                elif line == "end\n":
                    values |= Clocks.read(pids, procfs.cpu_s(process.pid)).since(start)
                else:
                    values |= json.loads(line)
        except BaseException:
            process.kill()
            raise
        if process.wait() != 0:
            errors.seek(0)
            raise LoadError(errors.read(ERROR_CHARACTERS).strip() or f"exit code {process.returncode}")
    return values


def run_tool(binary: Path, cluster: Cluster, plan: Plan, arguments: str) -> Values:
    """Runs etcd's `benchmark` for at least `plan.seconds`. Raises LoadError, OSError.

    The tool takes a number of operations and no duration, so the warm-up estimates the rate. If the measured run ends
    early, another makes up the time. Repeating it instead would discard the fastest runs.
    """

    def run_for(seconds: float, like: Values) -> Values:
        operations = max(math.ceil(like["operations"] / like["seconds"] * seconds), MIN_TOOL_OPERATIONS)
        return _run_tool_once(binary, cluster, plan, arguments, operations)

    latest = _run_tool_once(binary, cluster, plan, arguments, MIN_TOOL_OPERATIONS)
    while latest["seconds"] < plan.warmup_s:
        latest = run_for(2 * plan.warmup_s, latest)
    runs: list[Values] = []
    while (missing_s := plan.seconds - sum(run["seconds"] for run in runs)) > 0:
        latest = run_for(max(missing_s * _MARGIN, 2 * plan.warmup_s), latest)
        runs.append(latest)
    return combined(runs)


def combined(runs: Sequence[Values]) -> Values:
    """Adds up counts and times. Percentiles and CPU shares are averaged, weighted by operations."""
    weights = [run["operations"] for run in runs]
    readings = {name: [run[name] for run in runs] for name in runs[0]}
    return {name: sum(each) if name in _TOTALS else fmean(each, weights) for name, each in readings.items()}


def _run_tool_once(binary: Path, cluster: Cluster, plan: Plan, arguments: str, operations: int) -> Values:
    endpoints = ",".join(server.url for server in cluster.servers)
    command = [str(binary), *arguments.split(), f"--total={operations}", f"--endpoints={endpoints}", "--precise"]
    command.append("--dial-timeout=30s")  # with it, the tool connects before it starts its clock
    if cluster.certificate:
        cert, key = cluster.certificate
        command += [f"--cacert={cert}", f"--cert={cert}", f"--key={key}"]
    pids, timeout_s = cluster.pids, TOOL_TIMEOUT_S + 10 * plan.seconds
    start = Clocks.read(pids, _children_cpu_s())
    try:
        done = subprocess.run(
            command, capture_output=True, text=True, env=clean_environment(), timeout=timeout_s, check=False
        )
    except subprocess.TimeoutExpired:
        raise LoadError(f"benchmark did not finish within {timeout_s:g} s") from None
    cpu = Clocks.read(pids, _children_cpu_s()).since(start)
    if done.returncode != 0:
        raise LoadError(f"benchmark exited with {done.returncode}: {done.stderr[-ERROR_CHARACTERS:].strip()}")
    return parse_tool_output(done.stdout, operations) | cpu


def parse_tool_output(output: str, operations: int) -> Values:
    """Raises LoadError unless all operations succeeded. The tool's exit code does not show that."""
    _, failed, errors = output.partition("Error distribution:")
    if failed:
        raise LoadError(f"requests failed: {' '.join(errors.split())[:ERROR_CHARACTERS]}")

    def find(label: str) -> float:
        found = re.search(rf"^\s*{label}\s+(\d[\d.e+-]*)", output, re.MULTILINE)
        if found is None:
            raise LoadError(f"benchmark did not print {label!r}")
        return float(found[1])

    seconds = find("Total:")
    if (succeeded := round(find("Requests/sec:") * seconds)) != operations:
        raise LoadError(f"{succeeded} of {operations} requests succeeded")
    return {
        "operations": operations,
        "seconds": seconds,
        "p50_ms": find("50% in") * 1000,
        "p99_ms": find("99% in") * 1000,
    }


def _children_cpu_s() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime
