"""Samples what processes hold: memory, descriptors, threads and disk space."""

from __future__ import annotations

import os
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

from chaos.checkers.leaks import MIB, Resource, Sample

MEMORY: Final = Resource("memory", 4 * MIB, is_bytes=True)
"""Anonymous and swapped pages. Mapped database pages are the kernel's cache, so they do not count."""
DESCRIPTORS: Final = Resource("descriptors", 4)
THREADS: Final = Resource("threads", 2)
"""Thread pools grow when two jobs first coincide, which may be late."""
DATABASE: Final = Resource("database", 8 * MIB, is_bytes=True)
"""The data directory without the WAL."""
WAL: Final = Resource("WAL", 65 * MIB, is_bytes=True)
"""The WAL may keep one more spare segment at any time. One that is never released grows by several."""
BACKUPS: Final = Resource("backup files", 32 * MIB, is_bytes=True)
AUDIT: Final = Resource("audit files", MIB, is_bytes=True)


class Usage:
    """The samples of one process. `pid` returns 0 while it is down."""

    def __init__(
        self, name: str, pid: Callable[[], int], directories: Mapping[Resource, Path], *, with_children: bool = False
    ) -> None:
        self.name: Final = name
        self._pid = pid
        self._directories = directories
        self._with_children = with_children
        self.series: Final[dict[Resource, list[Sample]]] = {}

    def sample(self, at_s: float) -> None:
        pid = self._pid()
        try:
            found = _held_by(pid)
            children = _children_of(pid) if self._with_children else []
        except (OSError, KeyError):
            return  # it is down, or exiting
        for child in children:
            with suppress(OSError, KeyError):
                found = {resource: found[resource] + value for resource, value in _held_by(child).items()}
        for resource, directory in self._directories.items():
            found[resource] = _disk_bytes(directory, self._directories.values())
        for resource, value in found.items():
            self.series.setdefault(resource, []).append(Sample(at_s, pid, value))


def _held_by(pid: int) -> dict[Resource, int]:
    """Raises OSError, or KeyError for a zombie."""
    lines = Path(f"/proc/{pid}/status").read_text().splitlines()
    status = {name: value.split() for name, _, value in (line.partition(":") for line in lines)}
    return {
        MEMORY: (int(status["RssAnon"][0]) + int(status["VmSwap"][0])) * 1024,
        DESCRIPTORS: len(os.listdir(f"/proc/{pid}/fd")),
        THREADS: int(status["Threads"][0]),
    }


def _children_of(pid: int) -> list[int]:
    """Not from /proc/PID/task/*/children, which some kernels lack."""
    children = []
    for stat in Path("/proc").glob("[0-9]*/stat"):
        with suppress(OSError, IndexError):
            if int(stat.read_bytes().rpartition(b")")[2].split()[1]) == pid:
                children.append(int(stat.parent.name))
    return children


def _disk_bytes(directory: Path, without: Collection[Path]) -> int:
    """Allocated blocks, because the database is a sparse file. `without`: subdirectories that do not count."""
    total = 0
    for parent, children, names in os.walk(directory):
        children[:] = (name for name in children if Path(parent, name) not in without)
        for name in names:
            with suppress(FileNotFoundError):
                total += Path(parent, name).stat().st_blocks * 512
    return total


class Turnover:
    """Counts the files that appear and disappear. Call `look` more often than they do."""

    def __init__(self, directory: Path, pattern: str) -> None:
        self._directory = directory
        self._pattern = pattern
        self._present: set[Path] = set()
        self.created = 0
        self.deleted = 0

    def look(self) -> None:
        with suppress(FileNotFoundError):  # a directory was deleted during the search
            present = set(self._directory.glob(self._pattern))
            self.created += len(present - self._present)
            self.deleted += len(self._present - present)
            self._present = present
