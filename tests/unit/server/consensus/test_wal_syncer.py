"""Whether a sync runs in the kernel or in the thread, and that a failed sync is the last."""

import asyncio
import errno
import os
import threading
from collections.abc import Callable
from pathlib import Path

import pytest

from raftkv.raft.types import Entry, HardState
from raftkv.server.consensus.wal_syncer import WalSyncer
from raftkv.storage.wal.errors import WalIoError
from raftkv.storage.wal.kernel_sync import KernelSync
from raftkv.storage.wal.wal import SyncResult, Wal
from tests.support.patience import PATIENCE_S


class FakeKernel:
    """A KernelSync whose sync ends when the test says so, with the error that the test wants."""

    def __init__(self) -> None:
        self._eventfd = os.eventfd(0)
        self.submitted: list[int] = []
        self.rejects: OSError | None = None
        self.fails: OSError | None = None
        self.closed = False

    def fileno(self) -> int:
        return self._eventfd

    def submit(self, descriptor: int) -> None:
        if self.rejects is not None:
            raise self.rejects
        self.submitted.append(descriptor)

    def complete(self) -> None:
        os.eventfd_write(self._eventfd, 1)

    def finish(self) -> None:
        os.eventfd_read(self._eventfd)
        if self.fails is not None:
            raise self.fails

    def close(self) -> None:
        self.closed = True


class Harness:
    """A WAL, its syncer, and what the syncer reported."""

    def __init__(self, directory: Path, kernel: FakeKernel | KernelSync | None) -> None:
        self.loop = asyncio.get_running_loop()
        self.wal = Wal.create(directory / "wal", b"", segment_bytes=1 << 20)
        self.reports: asyncio.Queue[SyncResult | Exception] = asyncio.Queue()
        put = self.reports.put_nowait
        self.syncer = WalSyncer(self.loop, self.wal, put, put, kernel)
        self._index = 0

    def kick(self, data: bytes = b"data") -> None:
        self._index += 1
        self.wal.stage(HardState(1, 1, 0), [Entry(1, self._index, data=data)])
        self.syncer.kick()

    async def report(self) -> SyncResult | Exception:
        return await asyncio.wait_for(self.reports.get(), PATIENCE_S)

    def entries(self, directory: Path) -> int:
        self.syncer.stop()
        self.wal.close()
        return len(Wal.open(directory / "wal", segment_bytes=1 << 20)[1].entries)


@pytest.mark.parametrize("kernel", [KernelSync.open, lambda: None], ids=["by the kernel", "in the thread"])
async def test_consecutive_syncs_succeed(tmp_path: Path, kernel: Callable[[], KernelSync | None]) -> None:
    harness = Harness(tmp_path, kernel())
    for _ in range(20):
        harness.kick(bytes(100_000))  # segments fill up, so maintenance has work to do
        assert harness.syncer.busy
        result = await harness.report()
        assert isinstance(result, SyncResult)
        assert result.bytes_written > 100_000
        assert not harness.syncer.busy
    assert harness.entries(tmp_path) == 20


async def test_large_write_goes_to_thread(tmp_path: Path) -> None:
    kernel = FakeKernel()
    harness = Harness(tmp_path, kernel)
    harness.kick(bytes(2 << 20))
    assert isinstance(await harness.report(), SyncResult)
    assert kernel.submitted == []
    assert harness.entries(tmp_path) == 1


@pytest.mark.parametrize("when", ["rejects", "fails"])
async def test_unsupported_kernel_sync_falls_back_to_thread(tmp_path: Path, when: str) -> None:
    kernel = FakeKernel()
    setattr(kernel, when, OSError(errno.EINVAL, "Invalid argument"))
    harness = Harness(tmp_path, kernel)
    harness.kick()
    if when == "fails":
        kernel.complete()
    assert isinstance(await harness.report(), SyncResult)
    assert kernel.closed
    submitted = len(kernel.submitted)
    harness.kick()
    assert isinstance(await harness.report(), SyncResult)
    assert len(kernel.submitted) == submitted
    assert harness.entries(tmp_path) == 2


async def test_failed_sync_is_reported_and_is_the_last(tmp_path: Path) -> None:
    """RF-73."""
    kernel = FakeKernel()
    kernel.fails = OSError(errno.EIO, "Input/output error")
    harness = Harness(tmp_path, kernel)
    harness.kick()
    kernel.complete()
    assert isinstance(await harness.report(), WalIoError)
    assert harness.syncer.busy, "no other sync may start"
    harness.syncer.stop()


async def test_failure_in_thread_is_reported(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    harness = Harness(tmp_path, None)

    def fail(_descriptor: int) -> None:
        raise OSError(errno.EIO, "Input/output error")

    with monkeypatch.context() as patch:
        patch.setattr(os, "fdatasync", fail)
        harness.kick()
        assert isinstance(await harness.report(), WalIoError)
    harness.syncer.stop()


async def test_stop_waits_for_sync_in_flight(tmp_path: Path) -> None:
    kernel = FakeKernel()
    harness = Harness(tmp_path, kernel)
    harness.kick()
    disk = threading.Timer(0.05, kernel.complete)
    disk.start()
    assert harness.entries(tmp_path) == 1
    disk.join()
    assert kernel.closed
    assert harness.reports.empty()


class FailsOnce:
    """fdatasync after a failed write: the kernel reports the error once, and then treats the pages as clean."""

    def __init__(self) -> None:
        self.calls = 0

    def __call__(self, _descriptor: int) -> None:
        self.calls += 1
        if self.calls == 1:
            raise OSError(errno.EIO, "Input/output error")


@pytest.mark.parametrize("mode", ["kernel", "unsupported kernel", "thread"])
async def test_sync_failure_during_stop_leaves_wal_unsealed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, mode: str
) -> None:
    """RF-73. A SEAL would have the next start trust what is not on disk."""
    kernel = None if mode == "thread" else FakeKernel()
    harness = Harness(tmp_path, kernel)
    sync = FailsOnce()
    monkeypatch.setattr(os, "fdatasync", sync)
    if kernel is not None and mode == "kernel":
        kernel.fails = OSError(errno.EIO, "Input/output error")
        sync.calls = 1
    if kernel is not None and mode == "unsupported kernel":
        kernel.fails = OSError(errno.EINVAL, "Invalid argument")
    harness.kick()
    if kernel is not None:
        kernel.complete()
    assert not harness.syncer.stop()
    assert isinstance(harness.reports.get_nowait(), WalIoError)
    assert harness.reports.empty()
    (segment,) = (tmp_path / "wal").glob("*.wal")
    written = segment.read_bytes()
    harness.wal.close()
    assert segment.read_bytes() == written
