"""Free memory between live allocations is returned to the system."""

from __future__ import annotations

import subprocess
import sys

import pytest

from raftkv.server.maintenance import free_memory

PROGRAM = """
from pathlib import Path
from raftkv.state.mvcc.range_cache import RangeCache
from raftkv.server.maintenance.free_memory import INTERVAL_S, FreeMemory

def own_mb():
    lines = Path("/proc/self/status").read_text().splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith("RssAnon")) // 1024

kept, blocks = [], []
for _ in range(100):
    blocks.append([bytes(30_000) for _ in range(33)])
    kept.append(bytes(30_000))
blocks.clear()
free = FreeMemory(5.0, RangeCache(0))
free.on_tick(5.0 + INTERVAL_S - 0.1)
before = own_mb()
free.on_tick(5.0 + INTERVAL_S)
print(before, own_mb())
"""


@pytest.mark.slow
@pytest.mark.skipif(free_memory._trim is None, reason="this C library has no malloc_trim")
def test_heap_holes_are_returned_to_the_system():
    done = subprocess.run([sys.executable, "-c", PROGRAM], capture_output=True, text=True, check=True)
    before, after = map(int, done.stdout.split())
    assert before > 95  # free, but between live allocations
    assert after < before - 80
