"""fdatasync by the kernel, with `begin_sync` and `end_sync` of the log."""

import errno
import os
import select
from pathlib import Path

import pytest

from raftkv.raft.types import Entry, HardState
from raftkv.storage.wal.errors import WalIoError
from raftkv.storage.wal.kernel_sync import KernelSync
from raftkv.storage.wal.wal import Wal

pytestmark = pytest.mark.disk


@pytest.fixture
def kernel() -> KernelSync:
    kernel = KernelSync.open()
    if kernel is None:
        pytest.skip("this kernel does not sync asynchronously; the WAL is synced in a thread")
    return kernel


def _wait(kernel: KernelSync) -> None:
    assert select.select([kernel.fileno()], [], [], 30)[0], "the request did not complete"


def test_descriptor_becomes_readable_when_the_sync_completes(kernel: KernelSync, tmp_path: Path) -> None:
    with (tmp_path / "file").open("wb") as file:
        for _ in range(3):
            os.write(file.fileno(), b"data")
            kernel.submit(file.fileno())
            _wait(kernel)
            kernel.finish()
            assert not select.select([kernel.fileno()], [], [], 0)[0]
    kernel.close()


def test_finish_waits_on_a_non_blocking_descriptor(kernel: KernelSync, tmp_path: Path) -> None:
    """uvloop makes each descriptor that it watches non-blocking."""
    os.set_blocking(kernel.fileno(), False)
    with (tmp_path / "file").open("wb") as file:
        for _ in range(20):
            os.write(file.fileno(), bytes(1 << 20))
            kernel.submit(file.fileno())
            kernel.finish()
    kernel.close()


def test_failed_sync_raises_os_error(kernel: KernelSync) -> None:
    reader, writer = os.pipe()

    def sync() -> None:
        kernel.submit(reader)
        _wait(kernel)
        kernel.finish()

    with pytest.raises(OSError, match="Invalid argument"):
        sync()
    os.close(reader)
    os.close(writer)
    kernel.close()


def test_close_raises_the_error_of_a_failed_sync(
    kernel: KernelSync, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The kernel reports a failed write only once."""
    call = KernelSync._call

    def fail(self: KernelSync, number: int, *arguments: object) -> None:
        call(self, number, *arguments)
        if number == self._numbers.getevents:
            self._event.result = -errno.EIO

    monkeypatch.setattr(KernelSync, "_call", fail)
    with (tmp_path / "file").open("wb") as file:
        kernel.submit(file.fileno())
        with pytest.raises(OSError, match="Input/output error"):
            kernel.close()
    with pytest.raises(OSError, match="Bad file descriptor"):
        os.fstat(kernel.fileno())


def _entries(wal: Wal, *data: bytes) -> None:
    for index, each in enumerate(data, 1):
        wal.stage(HardState(1, 1, 0), [Entry(1, index, data=each)])


def test_begin_sync_and_end_sync_work_like_sync(tmp_path: Path) -> None:
    wal = Wal.create(tmp_path / "wal", b"")
    _entries(wal, b"one", b"two")
    descriptor = wal.begin_sync()
    assert descriptor is not None
    os.fdatasync(descriptor)
    result = wal.end_sync(0.25, None)
    assert (result.sync_s, wal.staged_bytes) == (0.25, 0)
    wal.close()
    assert [entry.data for entry in Wal.open(tmp_path / "wal")[1].entries] == [b"one", b"two"]


def test_begin_sync_declines_large_writes_that_need_a_new_segment(tmp_path: Path) -> None:
    wal = Wal.create(tmp_path / "wal", b"", segment_bytes=1 << 16)
    _entries(wal, bytes(1 << 16))
    assert wal.begin_sync() is None
    assert wal.sync().bytes_written > 1 << 16
    wal.close()


@pytest.mark.parametrize("then", ["begin_sync", "sync", "maintain"])
def test_log_accepts_nothing_after_a_failed_sync(tmp_path: Path, then: str) -> None:
    """RF-73: the kernel may report success later although the data is lost."""
    wal = Wal.create(tmp_path / "wal", b"")
    _entries(wal, b"one")
    assert wal.begin_sync() is not None
    with pytest.raises(WalIoError):
        wal.end_sync(0.0, OSError(errno.EIO, "Input/output error"))
    wal.stage(None, [Entry(1, 2, data=b"two")])
    with pytest.raises(WalIoError):
        getattr(wal, then)()
