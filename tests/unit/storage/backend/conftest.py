"""Fixtures of the backend's tests."""

from __future__ import annotations

import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.small_disk import small_file_system
from tests.unit.storage.backend.support import Stores


@pytest.fixture
def stores() -> Iterator[Stores]:
    opener = Stores()
    yield opener
    for backend in list(opener.opened):
        opener.drop(backend)


@pytest.fixture
def small_disk(tmp_path: Path) -> Iterator[Path]:
    """A separate file system of 12 MiB."""
    (tmp_path / "disk").mkdir()
    with small_file_system(tmp_path / "disk", 12) as directory:
        yield directory


@pytest.fixture
def no_waiting(monkeypatch: pytest.MonkeyPatch) -> None:
    """Makes syncs no-ops. The test decides what reached the disk, so a real sync would only be slow."""
    monkeypatch.setattr(os, "fsync", lambda _fd: None)
    monkeypatch.setattr(os, "fdatasync", lambda _fd: None)
