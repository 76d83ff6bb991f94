"""Runs the two Go load generators against a cluster, one slice at a time."""

from __future__ import annotations

import json
import math
import re
import resource
import subprocess
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import IO, Final, Protocol

from bench.harness import procfs
from bench.harness.errors import LoadError
from bench.harness.servers import Certificate, Cluster, Server, clean_environment
from bench.reference.results import Values
from bench.reference.rows import Plan

ERROR_CHARACTERS: Final = 500
TOOL_TIMEOUT_S: Final = 120.0
"""Added to a multiple of the measured time. The tool has no timeouts of its own."""
MIN_TOOL_OPERATIONS: Final = 300
"""A few for each client."""


class Load(Protocol):
    def run_slice(self) -> Values:
        """Raises LoadError, OSError."""

    def cpu_s(self) -> float:
        """The generator's own CPU time, from any fixed point."""


@contextmanager
def go_client(
    binary: Path, servers: Sequence[Server], certificate: Certificate | None, plan: Plan, arguments: str
) -> Iterator[Load]:
    """Starts bench/etcd_module/load and waits until it has warmed up. The leader is the first of the servers.

    Raises LoadError, OSError.
    """
    command = [
        str(binary),
        f"-endpoints={','.join(server.url for server in servers)}",
        *(f"-objects={plan.objects}", f"-keys={plan.keys}", f"-slices={plan.rounds}"),
        *(f"-duration={plan.seconds:f}s", f"-warmup={plan.warmup_s:f}s"),
        f"-leader-pid={servers[0].pid}",
        *((f"-cert={certificate.cert}", f"-key={certificate.key}") if certificate else ()),
        *arguments.split(),
    ]
    pipe = subprocess.PIPE
    with (
        tempfile.TemporaryFile("w+") as errors,
        subprocess.Popen(command, 0, stdin=pipe, stdout=pipe, stderr=errors, env=clean_environment()) as process,
    ):
        try:
            yield _GoClient(process, errors)
        finally:
            process.kill()


class _GoClient:
    def __init__(self, process: subprocess.Popen[bytes], errors: IO[str]) -> None:
        self._process: Final = process
        self._errors: Final = errors
        self._read_line()  # "ready"

    def run_slice(self) -> Values:
        assert self._process.stdin is not None
        with suppress(BrokenPipeError):  # it has exited, and reading reports why
            self._process.stdin.write(b"\n")
        values: Values = json.loads(self._read_line())
        return values

    def cpu_s(self) -> float:
        return procfs.cpu_s(self._process.pid)

    def _read_line(self) -> bytes:
        assert self._process.stdout is not None
        if line := self._process.stdout.readline():
            return line
        code = self._process.wait()
        self._errors.seek(0)
        raise LoadError(self._errors.read(ERROR_CHARACTERS).strip() or f"exit code {code}")


class Tool:
    """etcd's `benchmark`. It takes a number of operations and no duration, so each run is sized by the one before."""

    def __init__(self, binary: Path, cluster: Cluster, plan: Plan, arguments: str) -> None:
        """Warms up. Raises LoadError, OSError."""
        endpoints = ",".join(server.url for server in cluster.servers)
        self._command: Final = [str(binary), *arguments.split(), f"--endpoints={endpoints}", "--precise"]
        self._command.append("--dial-timeout=30s")  # with it, the tool connects before it starts its clock
        if cluster.certificate:
            cert, key = cluster.certificate
            self._command.extend((f"--cacert={cert}", f"--cert={cert}", f"--key={key}"))
        self._seconds: Final = plan.seconds
        self._rate = 0.0
        self._run(0)
        self._run(plan.warmup_s)

    def run_slice(self) -> Values:
        return self._run(self._seconds)

    def cpu_s(self) -> float:
        usage = resource.getrusage(resource.RUSAGE_CHILDREN)
        return usage.ru_utime + usage.ru_stime

    def _run(self, seconds: float) -> Values:
        operations = max(math.ceil(self._rate * seconds), MIN_TOOL_OPERATIONS)
        command, timeout_s = [*self._command, f"--total={operations}"], TOOL_TIMEOUT_S + 10 * seconds
        try:
            done = subprocess.run(
                command, capture_output=True, text=True, env=clean_environment(), timeout=timeout_s, check=False
            )
        except subprocess.TimeoutExpired:
            raise LoadError(f"benchmark did not finish within {timeout_s:g} s") from None
        if done.returncode != 0:
            raise LoadError(f"benchmark exited with {done.returncode}: {done.stderr[-ERROR_CHARACTERS:].strip()}")
        values = parse_tool_output(done.stdout, operations)
        self._rate = operations / values["seconds"]
        return values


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
