from __future__ import annotations

from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from tests.unit.server.in_process.support import InProcessCluster, MakeCluster


@pytest.fixture
async def make_cluster(tmp_path: Path) -> AsyncIterator[MakeCluster]:
    """`make_cluster(*flags, size=3)` returns a cluster that is not started yet, and is stopped after the test."""
    created: list[InProcessCluster] = []

    def make(*flags: str, size: int = 3) -> InProcessCluster:
        created.append(InProcessCluster(tmp_path, *flags, size=size))
        return created[-1]

    yield make
    for each in created:
        await each.stop()


@pytest.fixture
async def cluster(make_cluster: MakeCluster) -> InProcessCluster:
    """Three running members."""
    return await make_cluster().start()
