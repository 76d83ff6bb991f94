"""The one background worker that keeps all leases of a client alive."""

from __future__ import annotations

import heapq
import itertools
import math
import threading
from collections import deque
from functools import partial
from typing import TYPE_CHECKING, Final

from raftkv.client._aio.calls import AsyncCalls
from raftkv.client._errors import EtcdError
from raftkv.client._io.aio import AsyncBackground, AsyncWakeup
from raftkv.client._keeper_jobs import Job, KeyWatch, Probe, Renewal
from raftkv.client._lease_state import LeaseState, now

if TYPE_CHECKING:
    from raftkv.client._aio.calls import AsyncCluster
    from raftkv.rpc.grpc.client_call import Metadata


def keep(cluster: AsyncCluster, lease: LeaseState) -> AsyncKeeper:
    """Renew the lease until it ends."""
    keeper = cluster.keeper
    if not isinstance(keeper, AsyncKeeper) or not keeper.background.is_here or not keeper.add(lease):
        keeper = cluster.keeper = AsyncKeeper(cluster, lease)
        cluster.start(keeper.background)
    cluster.leases.add(lease)  # only now, so that the keeper learns of it if `close` ends the lease
    return keeper


class AsyncKeeper:
    """Runs the jobs of `_keeper_jobs`, from its first lease until the last one has ended."""

    def __init__(self, cluster: AsyncCluster, first: LeaseState) -> None:
        self._cluster: Final = cluster
        self._lock: Final = threading.Lock()
        """Orders `add` and the decision to stop. It is never held while waiting."""
        self._is_stopped = False
        self._leases: Final[set[LeaseState]] = set()
        self._ready: Final[deque[Job | LeaseState]] = deque()
        """Jobs that need a step, and new leases. Everything below belongs to the background worker."""
        self._wakeup: Final = AsyncWakeup()
        self._renewals: Final[dict[int, Renewal]] = {}
        self._watches: Final[dict[KeyWatch, None]] = {}
        self._probe: Probe | None = None
        self._due: Final[dict[Job, float]] = {}
        self._timers: Final[list[tuple[float, int, Job]]] = []
        """A heap. An entry is obsolete if `_due` has another time."""
        self._order: Final = itertools.count()
        self.background: Final = AsyncBackground(self._run, "raftkv-leases", self._stop)
        self.add(first)

    def add(self, lease: LeaseState) -> bool:
        """False if this keeper has stopped."""
        with self._lock:
            if self._is_stopped:
                return False
            self._leases.add(lease)
        lease.on_end.append(partial(self._forget, lease))
        self._post(lease)
        return True

    def watch_key(self, lease: LeaseState, key: bytes, create_revision: int) -> None:
        """End the lease as soon as this key is deleted."""
        job = KeyWatch(lease, key, create_revision, now(), self._cluster, self._post)
        lease.on_end.append(partial(self._post, job))
        self._post(job)

    def _post(self, work: Job | LeaseState) -> None:
        self._ready.append(work)
        self._wakeup.set()

    def _forget(self, lease: LeaseState) -> None:
        self._leases.discard(lease)
        if not self._leases:
            self._wakeup.set()

    def _stop(self) -> None:
        self._is_stopped = True
        self._wakeup.set()

    def _should_continue(self) -> bool:
        if not self.background.is_here:
            return False  # greenlets survive a fork
        with self._lock:
            self._is_stopped = self._is_stopped or not self._leases
        return not self._is_stopped

    async def _run(self) -> None:
        try:
            while self._should_continue():
                while self._timers and self._timers[0][0] <= now():
                    time, _, job = heapq.heappop(self._timers)
                    if self._due.get(job) == time:
                        del self._due[job]
                        self._ready.append(job)
                posted = [self._ready.popleft() for _ in range(len(self._ready))]
                for job in dict.fromkeys(map(self._job_for, posted)):
                    await self._step(job)
                await self._wakeup.wait(self._timers[0][0] - now() if self._timers else None)
        finally:
            self._is_stopped = True
            for job in (*self._renewals.values(), *self._watches):
                job.stop()
            if self._probe is not None:
                self._probe.stop()
            for lease in list(self._leases):
                lease.end("the lease is no longer renewed, because its client or event loop was closed")

    def _job_for(self, work: Job | LeaseState) -> Job:
        if isinstance(work, Job):
            return work
        renewal = self._renewals.get(work.ttl)
        if renewal is None or renewal.is_done:
            renewal = self._renewals[work.ttl] = Renewal(work.ttl, self._cluster, self._post)
        renewal.add(work)
        return renewal

    async def _step(self, job: Job) -> None:
        if job.is_done:
            return
        if isinstance(job, KeyWatch):
            self._watches[job] = None
            if self._probe is None or self._probe.is_done:
                self._probe = Probe(self._watches, now(), self._cluster, self._post)
                self._post(self._probe)
        self._schedule(job, job.step(now()))
        if job.responder is not None:
            self._move_watches(job.responder)
            job.responder = None
        if (token := job.calls.stale_token) is not None:
            job.calls.stale_token = None
            await self._log_in(token, job.period_s)

    def _schedule(self, job: Job, time: float) -> None:
        if job.is_done:
            self._due.pop(job, None)
            if isinstance(job, KeyWatch):
                del self._watches[job]
        elif time < self._due.get(job, math.inf):  # a step that comes too early is harmless
            self._due[job] = time
            heapq.heappush(self._timers, (time, next(self._order), job))

    def _move_watches(self, responder: object) -> None:
        """Restart the watches on other members. Nothing checks those, so they may be frozen."""
        for watch in self._watches:
            if watch.is_away_from(responder):
                watch.restart_at(now())
                self._post(watch)

    async def _log_in(self, stale: Metadata, timeout_s: float) -> None:
        """Replace the token. It does not wait for the login of another call, which may be at a frozen member."""
        try:
            await AsyncCalls(self._cluster, min(timeout_s, self._cluster.timeout_s)).log_in_now(stale)
        except EtcdError:
            pass  # the retry fails in the same way
