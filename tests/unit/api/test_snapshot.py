"""Maintenance.Snapshot: what is told of one that took long (MT-15). The bytes are checked in tests/contract."""

from __future__ import annotations

import asyncio
import logging

import pytest

from raftkv.api.grpc import etcd_snapshot, snapshot, snapshot_sender
from raftkv.api.grpc.snapshot import Snapshots
from raftkv.api.grpc.snapshot_sender import SnapshotSender
from tests.unit.api.support import FakeCall, FakeNode


@pytest.mark.parametrize(("took_s", "lines"), [(29.0, 0), (31.0, 1)])
def test_a_snapshot_that_takes_long_is_logged(
    fake_node: FakeNode, took_s: float, lines: int, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    """MT-15."""
    clock = iter((100.0, 100.0 + took_s))
    for module in (snapshot, etcd_snapshot, snapshot_sender):
        monkeypatch.setattr(module, "perf_counter", lambda: next(clock))
    caplog.set_level(logging.WARNING)
    call = FakeCall()

    async def story() -> None:
        durations, loop = fake_node.durations.snapshot, asyncio.get_running_loop()
        stream = Snapshots(
            SnapshotSender(fake_node.backend, fake_node.applier, durations, fake_node.counters, loop)
        ).open(call)
        stream.on_message(b"")
        while not (call.finished or call.failure):
            await asyncio.sleep(0.01)
        stream.on_closed()

    asyncio.run(story())
    assert [record.message for record in caplog.records].count(
        "slow snapshot download kept the database from reusing free pages"
    ) == lines
