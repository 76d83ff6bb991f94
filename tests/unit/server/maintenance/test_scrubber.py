"""The scrubber on a real store, with a manual clock."""

from __future__ import annotations

import asyncio
import errno
import os
import re
from collections.abc import Iterator
from concurrent.futures import Future
from pathlib import Path

import pytest

from raftkv.scheduler import Scheduler
from raftkv.server.errors import Stopped
from raftkv.server.maintenance.scrubber import BUSY_SLOWDOWN, MAX_SLOW_S, REST_FACTOR, STEP_BYTES, Scrubber
from raftkv.storage.backend import device
from raftkv.storage.backend.backend import Backend
from raftkv.storage.backend.errors import CorruptionError
from raftkv.storage.backend.scrub import NODE_BYTES, RECORD_BYTES
from tests.support.fakes import FakeLoop
from tests.unit.storage.backend.support import Stores, fill
from tests.unit.storage.backend.test_defragmentation_rounds import copy_round

ITEMS = {b"%04d" % number: b"value %04d " % number * 40 for number in range(1200)}
COST_BYTES = sum(len(value) + RECORD_BYTES for value in ITEMS.values())
INTERVAL_S = 60.0


class Harness:
    def __init__(self, backend: Backend, interval_s: float = INTERVAL_S, bytes_per_s: int = 1 << 20) -> None:
        self.backend = backend
        self.loop = FakeLoop()
        self.scheduler = Scheduler(self.loop, pytest.fail)
        self.operations = 0
        self.scrubber = Scrubber(
            self.scheduler, backend, self.loop.time, interval_s, bytes_per_s, lambda: self.operations
        )

    def tick(self, after_s: float = 0.0) -> bool:
        """Whether a pass is in progress afterwards."""
        self.loop.advance(after_s)
        self.scrubber.on_tick(self.loop.now)
        return not self.loop.idle

    def step(self) -> None:
        self.loop.now += self.loop.delays[0] + 1e-9
        self.loop.run_once()

    def finish_pass(self) -> None:
        while not self.loop.idle:
            self.step()

    async def start_now(self) -> asyncio.Task[None]:
        task = asyncio.create_task(self.scrubber.run_now())
        await asyncio.sleep(0)
        return task

    async def run_now(self) -> None:
        """The clock stands still, so a pass that pauses does not finish."""
        task = await self.start_now()
        self.loop.run()
        await asyncio.sleep(0)
        assert task.done()
        await task

    def replace_store(self) -> None:
        job = self.backend.begin_defragment()
        copy_round(self.backend, job)
        self.backend.finish_defragment(job)

    def corrupt(self, key: bytes) -> None:
        data = os.pread(self.backend._fd, self.backend.size_bytes, 0)
        for found in re.finditer(ITEMS[key], data):  # a page split leaves a stale copy
            os.pwrite(self.backend._fd, b"V", found.start())


@pytest.fixture
def stores() -> Iterator[Stores]:
    opener = Stores()
    yield opener
    for backend in list(opener.opened):
        opener.drop(backend)


@pytest.fixture
def backend(stores: Stores, tmp_path: Path) -> Backend:
    backend = stores.open(tmp_path)
    fill(backend, ITEMS)
    return backend


@pytest.mark.parametrize("bytes_per_s", [1 << 16, 1 << 23])
def test_pass_keeps_to_the_rate_in_short_steps(backend: Backend, bytes_per_s: int) -> None:
    backend.make_durable()
    harness = Harness(backend, bytes_per_s=bytes_per_s)
    assert harness.tick(), "the first pass starts immediately"
    assert harness.loop.delays == [pytest.approx(STEP_BYTES / bytes_per_s, rel=0.01)]
    assert 0 < harness.scrubber.records < len(ITEMS) / 3
    assert (harness.scrubber.passes, harness.scrubber.last_finished_s) == (0, 0)
    harness.finish_pass()
    assert harness.scrubber.passes == 1
    assert harness.scrubber.records >= len(ITEMS)
    assert harness.scrubber.last_finished_s > 0
    pages_bytes = backend.in_use_bytes + len(ITEMS) * NODE_BYTES
    assert harness.scrubber.last_duration_s == pytest.approx((COST_BYTES + pages_bytes) / bytes_per_s, rel=0.05)


def test_pass_slows_down_while_clients_are_busy(backend: Backend) -> None:
    harness = Harness(backend)
    harness.tick()
    for operations, slowdown in ((1000, BUSY_SLOWDOWN), (10, 1)):
        harness.operations += operations
        harness.step()
        assert harness.loop.delays == [pytest.approx(slowdown * STEP_BYTES / (1 << 20), rel=0.01)]


@pytest.mark.slow
def test_pass_ends_although_clients_write_faster_than_it_reads_while_they_are_busy(backend: Backend) -> None:
    bytes_per_s = 1 << 10
    harness, written = Harness(backend, bytes_per_s=bytes_per_s), 0
    started_s = harness.loop.now
    harness.tick()
    while not harness.loop.idle:
        harness.step()
        elapsed_s = harness.loop.now - started_s
        assert elapsed_s < 2 * MAX_SLOW_S
        due = int(elapsed_s * bytes_per_s / 4 / RECORD_BYTES)
        fill(backend, {b"queue/%06d" % number: b"" for number in range(written, due)})
        written, harness.operations = due, harness.operations + 10**9
    assert harness.scrubber.passes == 1
    assert harness.scrubber.last_duration_s > MAX_SLOW_S


@pytest.mark.parametrize(("bytes_per_s", "is_long"), [(1 << 23, False), (1 << 16, True)])
def test_pause_is_the_interval_or_longer_after_a_long_pass(backend: Backend, bytes_per_s: int, is_long: bool) -> None:
    harness = Harness(backend, bytes_per_s=bytes_per_s)
    harness.tick()
    harness.tick()
    assert len(harness.loop.delays) == 1, "one pass at a time"
    harness.finish_pass()
    pause_s = REST_FACTOR * harness.scrubber.last_duration_s if is_long else INTERVAL_S
    assert not harness.tick(pause_s - 1)
    assert harness.tick(2)


async def test_interval_0_means_only_on_demand(backend: Backend) -> None:
    harness = Harness(backend, interval_s=0)
    assert not harness.tick(1e6)
    await harness.run_now()
    assert not harness.tick(1e6)
    assert harness.scrubber.passes == 1


async def test_run_now_starts_over_without_the_rate_limit(backend: Backend) -> None:
    harness = Harness(backend)
    harness.tick()
    harness.corrupt(b"0000")  # the background pass is beyond it
    with pytest.raises(CorruptionError, match="'0000' does not match its checksum") as caught:
        await harness.run_now()
    with pytest.raises(CorruptionError) as again:
        await harness.run_now()
    assert again.value is caught.value is backend.corrupted.result(0)


async def test_callers_share_a_pass_that_survives_a_cancellation(backend: Backend) -> None:
    harness = Harness(backend)
    cancelled, waiting = await harness.start_now(), await harness.start_now()
    cancelled.cancel()
    await harness.run_now()
    await waiting
    assert harness.scrubber.passes == 1


async def test_run_now_fails_when_the_member_stops(backend: Backend) -> None:
    harness = Harness(backend)
    task = await harness.start_now()
    harness.scheduler.stop()
    with pytest.raises(Stopped):
        await task
    assert harness.scrubber.passes == 0


def test_corruption_is_reported_and_ends_the_scrubbing(backend: Backend) -> None:
    harness = Harness(backend)
    harness.corrupt(b"1100")
    harness.tick()
    harness.finish_pass()
    assert "table current" in str(backend.corrupted.result(0))
    assert not harness.tick(1e6)
    assert (harness.scrubber.passes, harness.scrubber.last_finished_s) == (0, 0)


def test_pass_continues_in_a_store_that_replaces_the_old_one(backend: Backend) -> None:
    harness = Harness(backend)
    harness.tick()
    harness.step()
    fill(backend, {b"0000": b"changed behind the scrub"})
    harness.replace_store()
    harness.finish_pass()
    assert (harness.scrubber.passes, backend.corrupted.done()) == (1, False)
    assert harness.scrubber.records > 1.3 * len(ITEMS), "the table starts over"


@pytest.mark.parametrize("end", [Backend.release, Backend.abort])
def test_pass_waits_for_a_held_transaction(backend: Backend, end) -> None:
    """The digests include its writes, which readers do not see yet."""
    harness = Harness(backend)
    harness.tick()
    txn, records = backend.hold(), harness.scrubber.records
    for key in (b"0000", b"1100", b"new"):
        backend.tables.current.put(txn, key, b"held")
    for _ in range(50):
        harness.step()
    assert harness.scrubber.records == records
    end(backend)
    harness.finish_pass()
    assert (harness.scrubber.passes, backend.corrupted.done()) == (1, False)


# --- the device -------------------------------------------------------------------------------------------------------


class Device(Harness):
    """One page has another content on the device than in the cache, until it is written."""

    def __init__(self, backend: Backend, monkeypatch: pytest.MonkeyPatch, fault: str) -> None:
        super().__init__(backend)
        self.scrubber._run_in_thread = self._run
        self.fault, self.writes = fault, []
        self.offset = os.pread(backend._fd, backend.size_bytes, 0).rindex(ITEMS[b"0600"])
        self._preadv, self._pwrite = os.preadv, os.pwrite
        monkeypatch.setattr(os, "O_DIRECT", 0)
        monkeypatch.setattr(os, "preadv", self._read)
        monkeypatch.setattr(os, "pwrite", self._write)

    def _run(self, work, *arguments) -> Future:
        future: Future = Future()
        try:
            future.set_result(work(*arguments))
        except OSError as error:
            future.set_exception(error)
        return future

    def _read(self, fd: int, buffers, start: int) -> int:
        count = self._preadv(fd, buffers, start)
        if self.fault and start <= self.offset < start + count:
            if self.fault in errno.errorcode.values():
                raise OSError(getattr(errno, self.fault), self.fault)
            if self.fault == "memory":
                self.corrupt(b"0600")
            buffers[0][self.offset - start] ^= 1
            if self.fault == "once" and count == device.PAGE_BYTES:
                self.fault = ""
        return count

    def _write(self, fd: int, data: bytes, start: int) -> int:
        if len(data) == device.PAGE_BYTES:
            self.writes.append(start)
            self.fault = self.fault if self.fault == "stuck" else ""
        return self._pwrite(fd, data, start)

    def run_pass(self) -> tuple[int, int]:
        assert self.tick(INTERVAL_S * 100)
        self.finish_pass()
        return self.scrubber.passes, self.scrubber.bad_pages


@pytest.mark.parametrize("fault", ["flipped bit", "EIO"])
def test_page_that_is_bad_only_on_the_device_is_rewritten(backend: Backend, monkeypatch, fault: str) -> None:
    before, disk = os.pread(backend._fd, backend.size_bytes, 0), Device(backend, monkeypatch, fault)
    assert [disk.run_pass(), disk.run_pass()] == [(0, 1), (1, 1)]
    assert disk.writes == [disk.offset - disk.offset % device.PAGE_BYTES]
    assert os.pread(backend._fd, backend.size_bytes, 0) == before


def test_page_that_stays_bad_fails_every_pass_but_stops_nothing(backend: Backend, monkeypatch, caplog) -> None:
    disk = Device(backend, monkeypatch, "stuck")
    assert [disk.run_pass(), disk.run_pass()] == [(0, 1), (0, 2)]
    assert not backend.corrupted.done()
    assert "cannot be rewritten" in caplog.text


def test_corrupt_cache_is_never_written_to_the_device(backend: Backend, monkeypatch) -> None:
    disk = Device(backend, monkeypatch, "memory")
    disk.run_pass()
    assert (backend.corrupted.done(), disk.writes) == (True, [])


@pytest.mark.parametrize(("fault", "passes"), [("", 1), ("once", 1), ("EINVAL", 1), ("ENOMEM", 0)])
def test_race_or_failed_comparison_is_no_corruption(backend: Backend, monkeypatch, fault: str, passes: int) -> None:
    disk = Device(backend, monkeypatch, fault)
    assert (disk.run_pass(), disk.writes) == ((passes, 0), [])


def test_device_is_read_within_the_rate_limit(backend: Backend, monkeypatch) -> None:
    disk = Device(backend, monkeypatch, "")
    disk.run_pass()
    assert disk.scrubber.last_duration_s >= (COST_BYTES + backend.size_bytes) / (1 << 20)


def test_thread_reads_every_page_before_the_event_loop_does(backend: Backend, monkeypatch) -> None:
    disk, read_bytes = Device(backend, monkeypatch, ""), []

    def run(work, fd: int, start: int, size: int) -> Future:
        assert disk.scrubber.records == 0
        read_bytes.append(size)
        return disk._run(work, fd, start, size)

    disk.scrubber._run_in_thread = run
    assert (disk.run_pass(), sum(read_bytes)) == ((1, 0), backend.size_bytes)
