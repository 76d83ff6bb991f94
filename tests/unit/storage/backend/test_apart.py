"""Functions in a child process: their errors come back, and no child is left over."""

from __future__ import annotations

import errno
import os
import signal
from pathlib import Path

import pytest

from raftkv.storage.backend import BackendError, CorruptionError, NoSpaceError
from raftkv.storage.backend.snapshot.child_process import KilledBySignal, run_in_child
from tests.unit.storage.backend import apart_support


@pytest.fixture(autouse=True)
def _importable(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PYTHONPATH", str(Path(__file__).parents[4]))


@pytest.mark.parametrize(
    ("kind", "expected", "text"),
    [
        ("full", NoSpaceError, "^no room$"),
        ("damaged", CorruptionError, "^/a/file: torn; mend it$"),
        ("refused", PermissionError, "Permission denied: '/a/file'"),
        ("bug", BackendError, "the process for a test failed: of two lines"),
        ("other", BackendError, "^something else$"),
    ],
)
def test_errors_come_back_as_what_they_were(kind: str, expected: type[Exception], text: str) -> None:
    with pytest.raises(expected, match=text) as raised:
        run_in_child("a test", apart_support.fail, kind)
    assert type(raised.value) is expected


def test_too_little_memory_is_no_corruption() -> None:
    with pytest.raises(OSError, match="Cannot allocate memory") as raised:
        run_in_child("a test", apart_support.fail, "memory")
    assert raised.value.errno == errno.ENOMEM


def test_a_signal_is_named() -> None:
    with pytest.raises(KilledBySignal, match=r"the process for a test was killed by signal 9 \(Killed\)") as raised:
        run_in_child("a test", apart_support.die)
    assert raised.value.signal_number == signal.SIGKILL


def test_the_process_ends_with_its_parent() -> None:
    """Also if the parent is killed."""
    reader, writer = os.pipe()
    parent = os.fork()
    if parent == 0:
        try:
            os.close(reader)
            run_in_child("a test", apart_support.tell_and_wait, str(writer), pass_fds=(writer,))
        finally:
            os._exit(99)
    os.close(writer)
    assert os.read(reader, 1) == b"1"
    os.kill(parent, signal.SIGKILL)
    os.waitpid(parent, 0)
    assert os.read(reader, 1) == b""  # comes when the last process that could write has ended
    os.close(reader)
