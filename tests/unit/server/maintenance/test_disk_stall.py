"""When a disk counts as stalled, and the threads that test an idle disk and a blocked event loop."""

import asyncio
import errno
import logging
import os
import threading
from pathlib import Path

import pytest

from raftkv.server.maintenance import disk_probe
from raftkv.server.maintenance.disk_probe import DiskProbe
from raftkv.server.maintenance.disk_stall import MIN_BYTES_PER_S, DiskStall
from raftkv.server.maintenance.loop_watchdog import LoopWatchdog
from tests.support.async_waiting import until
from tests.support.patience import PATIENCE_S

LIMIT = 14
"""In ticks of one second."""


class Harness:
    def __init__(self, limits: int = 1) -> None:
        self.operation: int | None = None
        self.unwritten_bytes = 0
        self.now = 0.0
        self.transfers: list[float] = []
        self.changes: list[bool] = []
        self.stall = DiskStall(7.0, 1.0, lambda: self.unwritten_bytes, lambda: self.transfers.append(self.now))
        self.stall.watch("a write", lambda: self.operation, limits)
        self.stall.changed.subscribe(self.changes.append)

    def begin(self, operation: int | None) -> None:
        self.operation = operation
        self.tick()

    def tick(self, count: int = 1, elapsed_s: float = 1.0) -> None:
        for _ in range(count):
            self.now += elapsed_s
            self.stall.on_tick(self.now)


def test_stall_begins_at_the_limit_and_ends_with_the_operation(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO)
    disk = Harness()
    disk.begin(0)
    disk.tick(LIMIT - 1)
    assert (disk.stall.reason, disk.transfers) == ("", [])
    disk.tick(LIMIT + 1)
    assert disk.stall.reason == "the disk of this member is stalled: a write has not completed for 28 s"
    assert disk.transfers == [15, 29]
    disk.begin(1)
    assert (disk.stall.reason, disk.changes) == ("", [True, False])
    assert [each.split()[1] for each in caplog.messages] == ["stalled:", "responds"]


def test_slow_or_idle_disk_is_not_stalled() -> None:
    disk = Harness()
    for operation in range(10):
        disk.begin(operation)
        disk.tick(LIMIT - 1)
    disk.begin(None)
    disk.tick(10 * LIMIT)
    assert not disk.changes


def test_time_in_which_the_process_was_suspended_does_not_count() -> None:
    disk = Harness()
    disk.begin(0)
    disk.tick(elapsed_s=3600)
    assert not disk.changes


@pytest.mark.parametrize(("limits", "size_mib", "ticks"), [(1, 64, LIMIT + 64), (40, 0, 40 * LIMIT)])
def test_large_operations_get_more_time(limits: int, size_mib: int, ticks: int) -> None:
    disk = Harness(limits)
    disk.unwritten_bytes = size_mib * MIN_BYTES_PER_S
    disk.begin(0)
    disk.unwritten_bytes *= 2  # what queues up behind the operation does not extend its time
    disk.tick(ticks - 1)
    assert not disk.changes
    disk.tick()
    assert disk.changes == [True]


async def test_probe_survives_errors_and_shows_a_write_that_hangs(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    calls: list[int] = []
    released = threading.Event()

    def fdatasync(descriptor: int) -> None:
        calls.append(descriptor)
        if len(calls) == 1:
            raise OSError(errno.ENOSPC, "no space left on device")
        if len(calls) == 3:
            released.wait()

    monkeypatch.setattr(os, "fdatasync", fdatasync)
    monkeypatch.setattr(disk_probe, "INTERVAL_S", 0.001)
    probe = DiskProbe(tmp_path, stopped := threading.Event())
    try:
        await until(lambda: len(calls) == 3)
        assert probe.in_flight() == 3
        assert not os.listdir(tmp_path)
    finally:
        stopped.set()
        released.set()
    await until(lambda: all(each.name != "disk probe" for each in threading.enumerate()))


async def test_watchdog_names_the_call_that_blocks_the_loop(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO)
    reported = threading.Event()

    def write_to_a_frozen_disk() -> None:
        assert reported.wait(PATIENCE_S)

    def on_record(record: logging.LogRecord) -> bool:
        if "write_to_a_frozen_disk" in str(vars(record)["kv"].get("stack")):
            reported.set()
        return True

    logger = logging.getLogger(LoopWatchdog.__module__)
    logger.addFilter(on_record)
    LoopWatchdog(asyncio.get_running_loop(), 0.3, stopped := threading.Event())
    try:
        write_to_a_frozen_disk()
        await until(lambda: "event loop runs again" in caplog.messages)
    finally:
        stopped.set()
        logger.removeFilter(on_record)
    assert caplog.messages[0].startswith("event loop blocked")
