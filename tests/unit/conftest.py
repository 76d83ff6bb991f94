"""Unit tests keep their files in memory if there is enough of it.

They create and delete thousands of stores, and would spend much of their time in fsync and unlink. Their crashes and
power cuts are simulated, so they need no disk. Tests with the mark `disk`, and those of other folders, use a real one.
"""

import logging
import os
import shutil
import tempfile
from pathlib import Path

import pytest

from raftkv import steps
from raftkv.testing._reaper import reaper

_MEMORY = "/dev/shm"
_MIN_FREE_BYTES = 2 << 30


@pytest.fixture(scope="session")
def _memory():
    """None in a typical container, which has 64 MB there."""
    if not os.access(_MEMORY, os.W_OK) or shutil.disk_usage(_MEMORY).free < _MIN_FREE_BYTES:
        return None
    directory = tempfile.mkdtemp(prefix="raftkv-tests-", dir=_MEMORY)
    reaper.add(directory)
    return directory


@pytest.fixture(autouse=True)
def _temporary_files(request, _memory):
    before = tempfile.tempdir
    if _memory and not request.node.get_closest_marker("disk"):
        tempfile.tempdir = _memory
    yield
    tempfile.tempdir = before


@pytest.fixture
def tmp_path(_temporary_files):
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as directory:
        path = Path(directory, "test").resolve()  # some tests write beside it
        path.mkdir(mode=0o700)
        yield path


@pytest.fixture(autouse=True)
def _warm_store(monkeypatch: pytest.MonkeyPatch) -> None:
    """Tests count the steps of scans, so the machine's page cache must not end one early."""
    monkeypatch.setattr(steps, "has_waited_for_disk", lambda: False)


@pytest.fixture(autouse=True)
def _default_log_level() -> None:
    """A level that an earlier test has left on the root logger would hide warnings from `caplog`."""
    logging.getLogger().setLevel(logging.WARNING)
