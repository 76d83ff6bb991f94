"""Mirrored leases in virtual time: whatever the source's clients do, no mirror expires too early."""

from __future__ import annotations

import asyncio
import random
from contextlib import suppress
from typing import Any

import pytest

from raftkv.client import NotFound
from raftkv.client._methods import GRANT, KEEP_ALIVE, LEASES, REVOKE, TIME_TO_LIVE
from raftkv.pb import rpc_pb2
from raftkv.tools.migrate import leases as leases_module
from raftkv.tools.migrate.leases import MARGIN_S, Leases


class Clock:
    """Advances only in `sleep`."""

    def __init__(self) -> None:
        self.now = 1000.0
        self.on_tick: list[Any] = []

    def monotonic(self) -> float:
        return self.now

    async def sleep(self, duration_s: float) -> None:
        """In small steps, so that something can happen between two polls."""
        end = self.now + duration_s
        while self.now < end:
            self.now = min(self.now + 0.05, end)
            for each in self.on_tick:
                each()


class Cluster:
    """The leases of a cluster, as a `Side`."""

    prefix = b""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self.leases: dict[int, tuple[int, float]] = {}
        """Id -> (granted TTL, expiry time)."""
        self.keys: dict[int, list[bytes]] = {}

    def expire(self) -> None:
        for lease, (_, end) in list(self.leases.items()):
            if end <= self._clock.now:
                del self.leases[lease]

    def renew(self, lease: int) -> None:
        ttl, _ = self.leases[lease]
        self.leases[lease] = ttl, self._clock.now + ttl

    async def newest(self) -> int:
        return 1

    async def call(self, method: Any, request: Any) -> Any:
        if method is LEASES:
            return rpc_pb2.LeaseLeasesResponse(leases=[rpc_pb2.LeaseStatus(ID=each) for each in self.leases])
        if method is GRANT:
            self.leases[request.ID] = request.TTL, self._clock.now + request.TTL
            return rpc_pb2.LeaseGrantResponse(ID=request.ID, TTL=request.TTL)
        if request.ID not in self.leases:
            raise NotFound("etcdserver: requested lease not found")
        if method is REVOKE:
            del self.leases[request.ID]
            return rpc_pb2.LeaseRevokeResponse()
        if method is KEEP_ALIVE:
            self.renew(request.ID)
            return rpc_pb2.LeaseKeepAliveResponse(ID=request.ID, TTL=self.leases[request.ID][0])
        assert method is TIME_TO_LIVE
        ttl, end = self.leases[request.ID]
        keys = self.keys.get(request.ID, []) if request.keys else []
        return rpc_pb2.LeaseTimeToLiveResponse(ID=request.ID, TTL=int(end - self._clock.now), grantedTTL=ttl, keys=keys)


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> Clock:
    clock = Clock()
    monkeypatch.setattr(leases_module, "time", clock)
    return clock


async def _maintain(leases: Leases, clock: Clock, monkeypatch: pytest.MonkeyPatch, duration_s: float) -> None:
    end = clock.now + duration_s

    async def sleep(pause_s: float) -> None:
        await clock.sleep(pause_s)
        if clock.now >= end:
            raise asyncio.CancelledError

    with monkeypatch.context() as patched, suppress(asyncio.CancelledError):
        patched.setattr(leases_module.asyncio, "sleep", sleep)
        await leases.maintain()


@pytest.mark.parametrize("seed", range(8))
async def test_no_mirror_expires_before_its_lease(seed: int, clock: Clock, monkeypatch: pytest.MonkeyPatch) -> None:
    """Some clients renew late, some irregularly, some never."""
    chance = random.Random(seed)
    source, target = Cluster(clock), Cluster(clock)
    for lease in range(1, 30):
        ttl = chance.choice((2, 5, 10, 60, 600))
        source.leases[lease] = ttl, clock.now + chance.uniform(0.5, ttl)
    habits = {lease: chance.choice((0.0, 0.02, 0.3, 0.6)) for lease in source.leases}
    seen: set[int] = set()

    def tick() -> None:
        source.expire()
        target.expire()
        for lease, (ttl, end) in list(source.leases.items()):
            if habits[lease] and end - clock.now < ttl * habits[lease]:
                source.renew(lease)
        seen.update(target.leases)
        assert not [lease for lease in source.leases if lease in seen and lease not in target.leases]

    clock.on_tick.append(tick)
    leases = Leases(source, target)
    await _maintain(leases, clock, monkeypatch, 120)
    assert len(seen) > 20
    assert source.leases.keys() <= target.leases.keys()


async def test_a_mirror_gets_the_remaining_ttl_and_the_full_ttl_after_a_renewal(
    clock: Clock, monkeypatch: pytest.MonkeyPatch
) -> None:
    source, target = Cluster(clock), Cluster(clock)
    source.leases[7] = 600, clock.now + 100
    source.keys[7] = target.keys[7] = [b"a"]
    leases = Leases(source, target)
    await _maintain(leases, clock, monkeypatch, 10)
    assert target.leases[7][0] == 100 + MARGIN_S
    assert await leases.settle(1) == set()
    source.renew(7)
    await _maintain(leases, clock, monkeypatch, 60)
    assert await leases.settle(1) == {b"a"}  # the key was deleted with the old mirror
    assert target.leases[7][0] == 600
