"""Fixtures of the store's tests."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from raftkv.state.mvcc import range_cache
from tests.unit.state.mvcc.support import Disk


@pytest.fixture(autouse=True)
def small_runs(monkeypatch: pytest.MonkeyPatch) -> None:
    """Makes many small runs in the cache from little data, and fills it."""
    monkeypatch.setattr(range_cache, "MIN_RUN_BYTES", 1)
    monkeypatch.setattr(range_cache, "RUN_BYTES", 60)
    monkeypatch.setattr(range_cache, "MIN_RUN_KEYS", 1)
    monkeypatch.setattr(range_cache, "ADMIT_ONE_IN", 2)


@pytest.fixture
def disk() -> Iterator[Disk]:
    disk = Disk()
    yield disk
    disk.close()


@pytest.fixture
def small_blocks() -> Iterator[Disk]:
    """A store whose blocks split at five entries, so that little data makes many."""
    disk = Disk(block_entries=2)
    yield disk
    disk.close()
