"""These tests are about data that raftkv wrote, so they are skipped for etcd."""

import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.processes import Program


@pytest.fixture(autouse=True)
def _raftkv_only(subject_program: Program) -> None:
    if subject_program.kind != "raftkv":
        pytest.skip("about data that raftkv stored")


@pytest.fixture
def directory(tmp_path: Path) -> Iterator[Path]:
    """Afterwards the members' logs are kept for debugging, but their preallocated data is deleted."""
    yield tmp_path
    for data in tmp_path.glob("**/data"):
        shutil.rmtree(data, ignore_errors=True)
