"""Which way a flush goes, and that one that fails is the last."""

import asyncio
import errno
import os
import threading
from collections.abc import Callable
from pathlib import Path

import pytest

from raftkv.raft import Entry, HardState
from raftkv.server.consensus.wal_syncer import WalSyncer
from raftkv.storage.wal import KernelSync, SyncResult, Wal, WalIoError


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


class Rig:
    """A log, its flusher, and what it reported."""

    def __init__(self, directory: Path, kernel: FakeKernel | KernelSync | None) -> None:
        self.loop = asyncio.get_running_loop()
        self.wal = Wal.create(directory / "wal", b"", segment_bytes=1 << 20)
        self.reports: asyncio.Queue[SyncResult | Exception] = asyncio.Queue()
        put = self.reports.put_nowait
        self.syncer = WalSyncer(self.loop, self.wal, put, put, kernel)  # type: ignore[arg-type]
        self._index = 0

    def kick(self, data: bytes = b"data") -> None:
        self._index += 1
        self.wal.stage(HardState(1, 1, 0), [Entry(1, self._index, data=data)])
        self.syncer.kick()

    async def report(self) -> SyncResult | Exception:
        return await asyncio.wait_for(self.reports.get(), 30)

    def entries(self, directory: Path) -> int:
        self.syncer.stop()
        self.wal.close()
        return len(Wal.open(directory / "wal", segment_bytes=1 << 20)[1].entries)


@pytest.mark.parametrize("kernel", [KernelSync.open, lambda: None], ids=["by the kernel", "in the thread"])
def test_flushes_follow_one_another(tmp_path: Path, kernel: Callable[[], KernelSync | None]) -> None:
    async def main() -> None:
        rig = Rig(tmp_path, kernel())
        for _ in range(20):
            rig.kick(bytes(100_000))  # segments end on the way, and housekeeping has something to do
            assert rig.syncer.busy
            result = await rig.report()
            assert isinstance(result, SyncResult)
            assert result.bytes_written > 100_000
            assert not rig.syncer.busy
        assert rig.entries(tmp_path) == 20

    asyncio.run(main())


def test_a_large_flush_goes_to_the_thread(tmp_path: Path) -> None:
    async def main() -> None:
        kernel = FakeKernel()
        rig = Rig(tmp_path, kernel)
        rig.kick(bytes(2 << 20))
        assert isinstance(await rig.report(), SyncResult)
        assert kernel.submitted == []
        assert rig.entries(tmp_path) == 1

    asyncio.run(main())


@pytest.mark.parametrize("when", ["rejects", "fails"])
def test_a_kernel_that_cannot_is_done_without(tmp_path: Path, when: str) -> None:
    """The same flush, and all that follow, are synced in the thread."""

    async def main() -> None:
        kernel = FakeKernel()
        setattr(kernel, when, OSError(errno.EINVAL, "Invalid argument"))
        rig = Rig(tmp_path, kernel)
        rig.kick()
        if when == "fails":
            kernel.complete()
        assert isinstance(await rig.report(), SyncResult)
        assert kernel.closed
        submitted = len(kernel.submitted)
        rig.kick()
        assert isinstance(await rig.report(), SyncResult)
        assert len(kernel.submitted) == submitted
        assert rig.entries(tmp_path) == 2

    asyncio.run(main())


def test_a_failed_sync_is_reported_and_nothing_follows(tmp_path: Path) -> None:
    """RF-73."""

    async def main() -> None:
        kernel = FakeKernel()
        kernel.fails = OSError(errno.EIO, "Input/output error")
        rig = Rig(tmp_path, kernel)
        rig.kick()
        kernel.complete()
        assert isinstance(await rig.report(), WalIoError)
        assert rig.syncer.busy, "no other flush may begin"
        rig.syncer.stop()

    asyncio.run(main())


def test_a_failure_in_the_thread_is_reported(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> None:
        rig = Rig(tmp_path, None)

        def fail(_descriptor: int) -> None:
            raise OSError(errno.EIO, "Input/output error")

        with monkeypatch.context() as patch:
            patch.setattr(os, "fdatasync", fail)
            rig.kick()
            assert isinstance(await rig.report(), WalIoError)
        rig.syncer.stop()

    asyncio.run(main())


def test_stopping_waits_for_the_flush_under_way(tmp_path: Path) -> None:
    """What was written is durable."""

    async def main() -> None:
        kernel = FakeKernel()
        rig = Rig(tmp_path, kernel)
        rig.kick()
        disk = threading.Timer(0.05, kernel.complete)
        disk.start()
        assert rig.entries(tmp_path) == 1
        disk.join()
        assert kernel.closed
        assert rig.reports.empty()

    asyncio.run(main())


class FailsOnce:
    """fdatasync on a disk that failed to write: the kernel tells it once and then takes the pages for clean."""

    def __init__(self) -> None:
        self.calls = 0

    def __call__(self, _descriptor: int) -> None:
        self.calls += 1
        if self.calls == 1:
            raise OSError(errno.EIO, "Input/output error")


@pytest.mark.parametrize("way", ["kernel", "refusing kernel", "thread"])
def test_a_sync_that_fails_while_stopping_is_reported_and_the_log_not_sealed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, way: str
) -> None:
    """RF-73. A SEAL would have the next start trust what is not on disk."""

    async def main() -> None:
        kernel = None if way == "thread" else FakeKernel()
        rig = Rig(tmp_path, kernel)
        sync = FailsOnce()
        monkeypatch.setattr(os, "fdatasync", sync)
        if kernel is not None and way == "kernel":
            kernel.fails = OSError(errno.EIO, "Input/output error")
            sync.calls = 1
        if kernel is not None and way == "refusing kernel":
            kernel.fails = OSError(errno.EINVAL, "Invalid argument")
        rig.kick()
        if kernel is not None:
            kernel.complete()
        assert not rig.syncer.stop()
        assert isinstance(rig.reports.get_nowait(), WalIoError)
        assert rig.reports.empty()
        (segment,) = (tmp_path / "wal").glob("*.wal")
        written = segment.read_bytes()
        rig.wal.close()
        assert segment.read_bytes() == written

    asyncio.run(main())
