"""Describes the machine: CPU, memory, kernel, file system and the speed of fdatasync. Linux only."""

from __future__ import annotations

import os
import platform
import statistics
import sysconfig
import tempfile
from pathlib import Path
from time import perf_counter
from typing import Final, NamedTuple

_SYNCS: Final = 50
_SYNC_BYTES: Final = 4096
_BUSY_PER_CORE: Final = 0.3
MEMORY_FILESYSTEMS: Final = frozenset({"tmpfs", "ramfs"})


class Machine(NamedTuple):
    cores: int
    cpu_model: str
    memory_bytes: int
    kernel: str
    python: str
    filesystem: str
    sync_ms: float
    """Median time to append 4 KiB with fdatasync."""
    load_average: float
    """Load average of the minute before the first measurement."""

    def __str__(self) -> str:
        return (
            f"{self.cores} cores of {self.cpu_model}, {self.memory_bytes / 2**30:.0f} GiB,"
            f" Linux {self.kernel}, {self.filesystem} (fdatasync: {self.sync_ms:.2f} ms), Python {self.python}"
        )

    @property
    def warnings(self) -> list[str]:
        found = []
        if self.load_average > _BUSY_PER_CORE * self.cores:
            found.append(
                f"The machine was not quiet: load average {self.load_average:.1f} on {self.cores} cores"
                " before the first measurement."
            )
        if self.filesystem in MEMORY_FILESYSTEMS:
            found.append(f"The data was on {self.filesystem}, where a sync costs nothing.")
        return found


def describe_machine(directory: Path) -> Machine:
    """This machine, with the file system of `directory`. Measures 50 small writes there."""
    return Machine(
        cores=len(os.sched_getaffinity(0)),
        cpu_model=_first_value("/proc/cpuinfo", "model name") or platform.machine(),
        memory_bytes=os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES"),
        kernel=platform.release(),
        python=_python(),
        filesystem=_filesystem(directory),
        sync_ms=_sync_ms(directory),
        load_average=os.getloadavg()[0],
    )


def _python() -> str:
    """The version, and whether it has profile-guided optimization, on which raftkv's speed depends."""
    is_optimized = "--enable-optimizations" in (sysconfig.get_config_var("CONFIG_ARGS") or "")
    return f"{platform.python_version()} {'with' if is_optimized else 'without'} PGO"


def _first_value(path: str, name: str) -> str:
    for line in Path(path).read_text().splitlines():
        key, _, value = line.partition(":")
        if key.strip() == name:
            return value.strip()
    return ""


def _filesystem(directory: Path) -> str:
    """The type of the mount with the longest path above `directory`."""
    directory = directory.resolve()
    best, found = -1, "unknown"
    for line in Path("/proc/self/mounts").read_text().splitlines():
        _, mount, kind, *_ = line.split(" ")
        # A later mount on the same path hides the earlier one.
        if directory.is_relative_to(mount) and len(mount) >= best:
            best, found = len(mount), kind
    return found


def _sync_ms(directory: Path) -> float:
    times = []
    with tempfile.TemporaryFile(dir=directory, buffering=0) as file:
        for _ in range(_SYNCS):
            started = perf_counter()
            file.write(bytes(_SYNC_BYTES))
            os.fdatasync(file.fileno())
            times.append(perf_counter() - started)
    return statistics.median(times) * 1000
