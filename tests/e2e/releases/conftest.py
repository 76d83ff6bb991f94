"""The tests of this folder are about what raftkv stored; the real etcd has no part in them."""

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
    """The logs of its members stay, to look into a failure. Their data goes: members preallocate."""
    yield tmp_path
    for data in tmp_path.glob("**/data"):
        shutil.rmtree(data, ignore_errors=True)
