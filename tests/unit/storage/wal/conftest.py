"""The WAL tests check which system calls are made in which order. They need not wait for a real disk."""

import os
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace

import pytest

from raftkv.storage.wal import deleter
from tests.unit.storage.wal.support import Deletions


@pytest.fixture(scope="module", autouse=True)
def _no_waiting_for_the_disk() -> Iterator[None]:
    def no_wait(descriptor: int) -> None:
        os.fstat(descriptor)  # still fails for a closed descriptor

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(os, "fsync", no_wait)
        patch.setattr(os, "fdatasync", no_wait)
        yield


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    return tmp_path / "member" / "wal"


@pytest.fixture(autouse=True)
def deletions(monkeypatch: pytest.MonkeyPatch) -> Deletions:
    found = Deletions()
    monkeypatch.setattr(deleter, "threading", SimpleNamespace(Thread=found.new_thread))
    return found
