"""How much memory this process could fill with cached files."""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path


def cache_capacity_bytes(root: Path = Path("/")) -> int:
    """The smallest of the machine's available memory and the limits of the process's cgroups. 0 if it is unknown."""
    try:
        available = re.search(rb"MemAvailable:\s*(\d+) kB", (root / "proc/meminfo").read_bytes())
    except OSError:
        return 0
    return min([int(available[1]) << 10, *_cgroup_limits(root)]) if available else 0


def _cgroup_limits(root: Path) -> Iterator[int]:
    """Of all ancestors too. A container may see its own cgroup as the topmost one."""
    try:
        lines = (root / "proc/self/cgroup").read_text("utf-8", "surrogateescape").splitlines()
    except OSError:
        return
    for _, controllers, name in (line.split(":", 2) for line in lines):
        files = {"": ("memory.max", "memory.high"), "memory": ("memory.limit_in_bytes",)}.get(controllers, ())
        group = Path(name.lstrip("/"))
        for file in (each / file for each in (group, *group.parents) for file in files):
            with suppress(OSError, ValueError):  # "max" means no limit
                yield int((root / "sys/fs/cgroup" / controllers / file).read_bytes())
