"""Functions in a child process: their errors reach the parent, and no child is orphaned."""

from __future__ import annotations

import errno
import os
import signal
from pathlib import Path

import pytest

from raftkv.storage.backend.errors import BackendError, CorruptionError, NoSpaceError
from raftkv.storage.backend.snapshot.child_process import run_in_child
from tests.unit.storage.backend import child_support


@pytest.fixture(autouse=True)
def _importable(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PYTHONPATH", str(Path(__file__).parents[4]))


@pytest.mark.parametrize(
    ("kind", "expected", "text"),
    [
        ("full", NoSpaceError, "^disk full$"),
        ("corrupt", CorruptionError, "^/a/file: torn; repair it$"),
        ("denied", PermissionError, "Permission denied: '/a/file'"),
        ("bug", BackendError, "the process for a test failed: of two lines"),
        ("other", BackendError, "^something else$"),
    ],
)
def test_errors_keep_their_class_and_message(kind: str, expected: type[Exception], text: str) -> None:
    with pytest.raises(expected, match=text) as raised:
        run_in_child("a test", child_support.fail, kind)
    assert type(raised.value) is expected


def test_out_of_memory_is_not_reported_as_corruption() -> None:
    with pytest.raises(OSError, match="Cannot allocate memory") as raised:
        run_in_child("a test", child_support.fail, "memory")
    assert raised.value.errno == errno.ENOMEM


def test_error_names_the_signal() -> None:
    with pytest.raises(BackendError, match=r"the process for a test was killed by signal 9 \(Killed\)"):
        run_in_child("a test", child_support.die)


def test_child_exits_with_its_parent() -> None:
    """Even if the parent is killed."""
    reader, writer = os.pipe()
    parent = os.fork()
    if parent == 0:
        try:
            os.close(reader)
            run_in_child("a test", child_support.notify_and_wait, str(writer), pass_fds=(writer,))
        finally:
            os._exit(99)
    os.close(writer)
    assert os.read(reader, 1) == b"1"
    os.kill(parent, signal.SIGKILL)
    os.waitpid(parent, 0)
    assert os.read(reader, 1) == b""  # EOF: the last process with the write end has exited
    os.close(reader)
