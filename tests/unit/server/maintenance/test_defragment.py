"""Defragmentation: what is paused, what it waits for, and that a failure is harmless."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import AsyncIterator, Callable, Iterator
from pathlib import Path

import pytest

from raftkv.scheduler import Scheduler
from raftkv.server.maintenance import defragment as module
from raftkv.server.maintenance.defragment import Defragmenter, DefragmentRejected
from raftkv.storage.backend.backend import Backend
from raftkv.storage.backend.errors import BackendError, NoSpaceError, PinsOpenError
from raftkv.storage.backend.snapshot.defragmentation import Defragmentation
from tests.support.patience import PATIENCE_S


class Checkpoints:
    def __init__(self) -> None:
        self.is_paused = False

    def pause(self) -> None:
        self.is_paused = True

    async def settled(self) -> None:
        assert self.is_paused

    def resume(self) -> None:
        self.is_paused = False


class Harness:
    """A real store with free pages. Also acts as a writer that is paused."""

    def __init__(self, directory: Path) -> None:
        self.backend = Backend.open(directory, map_size_bytes=64 << 20, reserve_step_bytes=64 << 10)
        for value in (b"x" * 200_000, b"small"):
            self.put(b"k", value)
        self.log: list[str] = []
        self.fatal: list[Exception] = []
        self.tables = self.backend.tables
        self._seen_tables = self.tables
        self.swap_lock = asyncio.Lock()
        self.scheduler = Scheduler(asyncio.get_running_loop(), self.fatal.append)
        self.checkpoints = Checkpoints()
        self.defragmenter = Defragmenter(
            self.backend, self.scheduler, (self,), self.checkpoints, self.fatal.append, self.swap_lock
        )

    def put(self, key: bytes, value: bytes) -> None:
        self.backend.tables.current.put(self.backend.begin_write(), key, value)
        self.backend.commit()

    def get(self, key: bytes) -> bytes | None:
        return self.tables.current.get(self.backend.read(), key)

    def pause(self) -> None:
        self.log.append("pause")

    async def settled(self) -> None:
        self.log.append("settled")

    def resume(self) -> None:
        if self.backend.tables is not self._seen_tables:
            self._seen_tables = self.backend.tables
            self.log.append("swap")
        self.log.append("resume")

    def assert_usable(self) -> None:
        """Readable, writable, and ready for another try."""
        assert not self.defragmenter.running
        assert self.get(b"k") == b"small"
        self.put(b"k2", b"v2")
        assert self.get(b"k2") == b"v2"


@pytest.fixture
async def harness(tmp_path: Path) -> AsyncIterator[Harness]:
    harness = Harness(tmp_path)
    yield harness
    harness.backend.close()


async def test_file_shrinks_and_writers_resume(harness: Harness) -> None:
    """MT-30."""
    before = harness.backend.size_bytes
    await harness.defragmenter.run()
    assert harness.backend.size_bytes < before
    assert harness.log == ["pause", "settled", "swap", "resume"]
    harness.assert_usable()
    await harness.defragmenter.run()
    harness.assert_usable()


def after_each_round(monkeypatch: pytest.MonkeyPatch, action: Callable[[], None]) -> None:
    """`action` runs on the event loop, before the defragmenter continues."""
    loop, sync = asyncio.get_running_loop(), Defragmentation.sync

    async def act() -> None:
        action()

    def sync_and_act(job: Defragmentation) -> None:
        sync(job)
        asyncio.run_coroutine_threadsafe(act(), loop).result()

    monkeypatch.setattr(Defragmentation, "sync", sync_and_act)


@pytest.mark.parametrize("in_child", [False, True])
async def test_writer_that_never_stops_is_paused_only_for_the_last_round(
    harness: Harness, monkeypatch: pytest.MonkeyPatch, in_child: bool
) -> None:
    def write_unless_paused() -> None:
        if "pause" not in harness.log:
            harness.put(b"%d" % len(harness.log), b"v")
        harness.log.append("round")

    if in_child:
        monkeypatch.setattr(module, "SMALL_STORE_BYTES", 0)
    monkeypatch.setattr(module, "SHORT_ROUND_S", 0.0)
    after_each_round(monkeypatch, write_unless_paused)
    await harness.defragmenter.run()
    writes = harness.log.index("pause")
    assert writes >= 2
    assert harness.log[writes:] == ["pause", "settled", "round", "swap", "resume"]
    assert [harness.get(b"%d" % number) for number in range(writes)] == [b"v"] * writes
    assert not harness.checkpoints.is_paused


async def test_writes_continue_while_the_swap_waits_for_a_long_read(harness: Harness) -> None:
    pin = harness.backend.pin()
    run = asyncio.ensure_future(harness.defragmenter.run())
    while not harness.checkpoints.is_paused:
        await asyncio.sleep(0)
    harness.put(b"meanwhile", b"v")
    assert (harness.log, harness.tables.current.get(pin.txn, b"k")) == ([], b"small")
    pin.close()
    await run
    assert harness.get(b"meanwhile") == b"v"


async def test_long_read_that_starts_during_the_pause_ends_the_pause(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def start_reading() -> None:
        if harness.log == ["pause"]:
            pin = harness.backend.pin()
            monkeypatch.setattr(harness, "resume", lambda: (Harness.resume(harness), pin.close()))

    monkeypatch.setattr(module, "WAIT_FOR_READERS_S", 600.0)
    monkeypatch.setattr(harness, "settled", start_reading)
    await harness.defragmenter.run()
    assert harness.log == ["pause", "resume", "pause", "swap", "resume"]


async def test_stopping_the_scheduler_ends_a_round(harness: Harness, monkeypatch: pytest.MonkeyPatch) -> None:
    started = asyncio.Event()
    monkeypatch.setattr(Defragmentation, "steps", lambda _job: (started.set() for _ in iter(int, 1)))
    running = asyncio.ensure_future(harness.defragmenter.run())
    await started.wait()
    harness.scheduler.stop()
    with pytest.raises(DefragmentRejected, match="this member is stopping"):
        await running
    harness.assert_usable()


async def test_defragmentation_is_rejected_if_readers_do_not_finish(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    """MT-31."""
    monkeypatch.setattr(module, "WAIT_FOR_READERS_S", 0.0)
    pin = harness.backend.pin()
    with pytest.raises(DefragmentRejected, match="long reads"):
        await harness.defragmenter.run()
    assert harness.tables.current.get(pin.txn, b"k") == b"small"
    assert (harness.log, harness.checkpoints.is_paused) == ([], False)
    assert harness.fatal == []
    harness.assert_usable()
    pin.close()
    await harness.defragmenter.run()
    harness.assert_usable()


async def test_swap_does_not_wait_for_snapshot_transfer(harness: Harness, monkeypatch: pytest.MonkeyPatch) -> None:
    """A backup or a new member may take hours. The transfer continues from the old file."""
    monkeypatch.setattr(module, "WAIT_FOR_READERS_S", 0.0)
    snapshot = harness.backend.begin_snapshot()
    read_bytes = len(snapshot.read(0, 4096))
    await harness.defragmenter.run()
    harness.assert_usable()
    while chunk := snapshot.read(read_bytes, 64 << 10):
        read_bytes += len(chunk)
    assert read_bytes == snapshot.size_bytes
    snapshot.close()


async def test_concurrent_defragmentations_take_turns(harness: Harness) -> None:
    await asyncio.gather(*(harness.defragmenter.run() for _ in range(3)))
    assert harness.log == ["pause", "settled", "swap", "resume"] * 3
    harness.assert_usable()


async def test_defragmentation_is_rejected_during_snapshot_install(harness: Harness) -> None:
    """MT-30, RF-45. Concurrent swaps would resume each other's writers."""
    async with harness.swap_lock:
        with pytest.raises(DefragmentRejected, match="snapshot is being installed"):
            await harness.defragmenter.run()
        assert (harness.log, harness.fatal, harness.swap_lock.locked()) == ([], [], True)
    await harness.defragmenter.run()
    harness.assert_usable()


@pytest.mark.parametrize("fails", [False, True])
async def test_snapshot_install_waits_for_defragmentation(
    harness: Harness, monkeypatch: pytest.MonkeyPatch, fails: bool
) -> None:
    def fail(_job: Defragmentation) -> None:
        raise NoSpaceError("no space")

    if fails:
        monkeypatch.setattr(Defragmentation, "sync", fail)
    running = asyncio.ensure_future(harness.defragmenter.run())
    await asyncio.sleep(0)
    async with harness.swap_lock:
        harness.log.append("replace")
    await asyncio.gather(running, return_exceptions=True)
    assert harness.log == [*([] if fails else ["pause", "settled", "swap", "resume"]), "replace"]


@pytest.mark.parametrize("copied", [False, True])
async def test_stopping_member_does_not_wait_for_defragmentation(
    harness: Harness, monkeypatch: pytest.MonkeyPatch, copied: bool
) -> None:
    """Copying a large store takes minutes, and a supervisor kills a process that does not stop in time."""
    copying, cancelled = threading.Event(), threading.Event()

    def run_until_cancelled(_job: Defragmentation) -> None:
        copying.set()
        if not copied:
            assert cancelled.wait(PATIENCE_S)
            raise BackendError("the copy was cancelled")

    monkeypatch.setattr(module, "SMALL_STORE_BYTES", 0)
    monkeypatch.setattr(module, "WAIT_FOR_READERS_S", 2 * PATIENCE_S)
    monkeypatch.setattr(Defragmentation, "run", run_until_cancelled)
    monkeypatch.setattr(Defragmentation, "cancel", lambda _job: cancelled.set())
    pin = harness.backend.pin()
    running = asyncio.ensure_future(harness.defragmenter.run())
    while not copying.is_set():
        await asyncio.sleep(0)
    harness.defragmenter.halt()
    await asyncio.wait_for(harness.defragmenter.settled(), PATIENCE_S)
    with pytest.raises((DefragmentRejected, BackendError), match="this member is stopping" if copied else "cancelled"):
        await running
    assert "resume" not in harness.log
    pin.close()
    harness.assert_usable()


@pytest.mark.parametrize("paused", [False, True])
async def test_failed_copy_leaves_store_unchanged(
    harness: Harness, monkeypatch: pytest.MonkeyPatch, paused: bool
) -> None:
    steps = Defragmentation.steps

    def fail(job: Defragmentation) -> Iterator[None]:
        yield from steps(job)
        if bool(harness.log) == paused:
            raise NoSpaceError("no space")

    async def finish_long_entry() -> None:
        harness.put(b"last", b"v")

    with monkeypatch.context() as patch:
        patch.setattr(Defragmentation, "steps", fail)
        patch.setattr(harness, "settled", finish_long_entry)
        with pytest.raises(NoSpaceError):
            await harness.defragmenter.run()
    assert (harness.log, harness.checkpoints.is_paused) == (["pause", "resume"] if paused else [], False)
    assert harness.fatal == []
    harness.assert_usable()
    await harness.defragmenter.run()
    harness.assert_usable()


async def test_failed_swap_stops_the_member(harness: Harness, monkeypatch: pytest.MonkeyPatch) -> None:
    """The old store may already be closed, so nothing more may be acknowledged."""

    def fail(_backend: Backend, _job: Defragmentation) -> None:
        raise PinsOpenError("in the middle of the swap")

    monkeypatch.setattr(Backend, "finish_defragment", fail)
    with pytest.raises(PinsOpenError) as failure:
        await harness.defragmenter.run()
    assert harness.fatal == [failure.value]
    assert "swap" not in harness.log
