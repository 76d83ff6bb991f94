"""Runs a workload on a store in memory."""

from __future__ import annotations

import asyncio
from time import monotonic

import pytest

from chaos.workloads import WORKLOADS, Workload, World, append, base, lease, lock, register, transaction, watch
from raftkv.client import AsyncClient
from raftkv.client._io import aio
from tests.tooling.chaos.memory_store import LEASE_S, MemoryChannel, MemoryStore

MEMBERS = ("m1", "m2", "m3")
LASTS_S = 0.6
CALLS = 200
"""At least so many, however slow the machine is."""


def make_fast(monkeypatch: pytest.MonkeyPatch) -> None:
    """Short pauses and small groups, and a store in memory."""
    monkeypatch.setattr(aio, "open_channel", MemoryChannel)
    monkeypatch.setattr(base, "THINK_S", (0.0, 0.004))
    monkeypatch.setattr(base, "AFTER_FAILURE_S", 0.01)
    monkeypatch.setattr(watch, "AFTER_FAILURE_S", 0.01)
    monkeypatch.setattr(watch, "STAY_S", (0.05, 0.2))
    monkeypatch.setattr(watch, "CATCH_UP_S", 2.0)
    monkeypatch.setattr(watch, "PROGRESS_EVERY_S", 0.03)
    monkeypatch.setattr(register, "GROUP_CALLS", 60)
    monkeypatch.setattr(append, "LIST_APPENDS", 20)
    for kind in (lease.Lease, lease.ShortLease):
        monkeypatch.setattr(kind, "ttl_s", LEASE_S)
    monkeypatch.setattr(transaction, "GROUP_CALLS", 60)
    monkeypatch.setattr(watch, "READ_BACK_EVERY_S", 0.05)
    monkeypatch.setattr(lock, "TTL_S", LEASE_S)
    monkeypatch.setattr(lock, "BETWEEN_S", (0.0, 0.02))
    monkeypatch.setattr(lease, "RENEWALS", (3, 4))
    monkeypatch.setattr(lease, "BETWEEN_S", (0.3, 0.4))
    monkeypatch.setattr(lease, "GONE_WITHIN_S", 3.0)


def world(stopping: asyncio.Event, seed: int = 7) -> World:
    began = monotonic()
    return World(
        MEMBERS,
        lambda: MEMBERS,
        lambda member, timeout_s: AsyncClient(member, timeout=timeout_s),
        seed,
        lambda: monotonic() - began,
        monotonic,
        stopping,
    )


def worked(name: str, *defects: str, lasts_s: float = LASTS_S) -> Workload:
    """The workload after a complete run."""

    async def story() -> Workload:
        MemoryChannel.store = MemoryStore(*defects)
        stopping = asyncio.Event()
        workload = WORKLOADS[name](world(stopping))
        running = asyncio.create_task(workload.run())
        await asyncio.sleep(lasts_s)
        while MemoryChannel.store.calls < CALLS:
            await asyncio.sleep(0.01)
        stopping.set()
        await running
        await workload.finish(MEMBERS)
        return workload

    return asyncio.run(story())
