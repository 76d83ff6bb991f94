"""The keeper's jobs: renewing leases, and watching the keys of locks and candidates.

A job is a state machine that never waits, so one thread or task can run thousands of them.
"""

from __future__ import annotations

import math
from functools import partial
from typing import TYPE_CHECKING, Final

from raftkv.client._events import WatchReader
from raftkv.client._hedging import Attempt, Cluster, HedgedCalls
from raftkv.client._lease_state import EXPIRED, KEY_DELETED, REVOKED, LeaseState
from raftkv.client._methods import KEEP_ALIVE, RANGE, WATCH
from raftkv.pb import rpc_pb2
from raftkv.rpc.codes import RpcError

if TYPE_CHECKING:
    from collections.abc import Callable, Collection

RENEWALS: Final = 3
"""Renewals per TTL. Within one such period a renewal has been sent to every member, unless one has responded."""
WATCH_DELAY_S: Final = 0.05
"""A lock that is released sooner needs no watch."""
PROBE_INTERVAL_S: Final = 3.0
"""How often the member that watches a lock's key is probed. A frozen one would never report the key's deletion, so the
watch leaves it after this long plus MAX_SILENCE_S for each silent member."""


class Job:
    def __init__(self, period_s: float, cluster: Cluster, post: Callable[[Job], None]) -> None:
        """`post`: asks for a step, from any thread."""
        self.period_s: Final = period_s
        self.calls: Final = HedgedCalls(cluster, period_s, partial(post, self))
        self.is_done = False
        self.responder: object = None
        """The member that has completed a periodic call, until the keeper has moved the watches there."""
        self._start_at = math.inf
        """When to start the next call."""

    def step(self, now: float) -> float:
        """Do what is due, and return the time of the next step. A message on a stream also causes one."""
        raise NotImplementedError

    def restart_at(self, time: float) -> None:
        self.calls.cancel()
        self._start_at = time

    def stop(self) -> None:
        self.restart_at(math.inf)
        self.is_done = True

    def _wait_for_response(self, now: float) -> float:
        """The time of the next step. A call that has timed out starts over."""
        if now < self.calls.deadline:
            return self.calls.due_at
        self.restart_at(now)
        return now


class Renewal(Job):
    """Renews all leases of one TTL together.

    Each round has its own stream, and half-closes it only after the last response. `etcd grpc-proxy` drops the requests
    of a half-closed stream, and on a reused one it delays each response until its own next renewal."""

    def __init__(self, ttl: int, cluster: Cluster, post: Callable[[Job], None]) -> None:
        super().__init__(ttl / RENEWALS, cluster, post)
        self._leases: list[LeaseState] = []
        self._in_flight: dict[int, LeaseState] = {}
        self._prune_above = 0

    def add(self, lease: LeaseState) -> None:
        if len(self._leases) > self._prune_above:  # short leases would pile up between two rounds
            self._prune()
        self._leases.append(lease)
        self._start_at = min(self._start_at, lease.expires_at - lease.ttl + self.period_s)

    def step(self, now: float) -> float:
        if not self.calls.is_active:
            if now < self._start_at:
                return self._start_at
            self._prune()
            if not self._leases:
                self.stop()
                return math.inf
            self._in_flight = {each.id: each for each in self._leases}
            self._start_at = now + self.period_s
            self.calls.start(KEEP_ALIVE.path, self._requests, now, is_unary=False)
        while (received := self.calls.poll(now)) is not None:
            attempt, message = received
            response = rpc_pb2.LeaseKeepAliveResponse.FromString(message)
            if (lease := self._in_flight.pop(response.ID, None)) is None:
                continue
            if response.TTL > 0:
                lease.extend(attempt.sent_at + response.TTL)
            else:
                lease.end(REVOKED)
            if not self._in_flight:
                self.calls.finish(attempt)
                self.responder, self.calls.failures = attempt.member, 0
                return self._start_at
        return self._wait_for_response(now)

    def _requests(self) -> list[bytes]:
        return [rpc_pb2.LeaseKeepAliveRequest(ID=each).SerializeToString() for each in self._in_flight]

    def _prune(self) -> None:
        for lease in self._leases:
            if lease.why_lost:
                lease.end(EXPIRED)
        self._leases = [each for each in self._leases if not each.has_ended]
        self._prune_above = 2 * len(self._leases) + 100


class KeyWatch(Job):
    """Ends a lease when the key of its lock or candidate is deleted.

    After any failure it reads the key again before it watches, which also covers compactions and restored clusters."""

    def __init__(
        self,
        lease: LeaseState,
        key: bytes,
        create_revision: int,
        now: float,
        cluster: Cluster,
        post: Callable[[Job], None],
    ) -> None:
        super().__init__(lease.ttl / RENEWALS, cluster, post)
        self._lease: Final = lease
        self.key: Final = key
        self._create_revision: Final = create_revision
        self._watch: tuple[Attempt, WatchReader] | None = None
        """None until the key has been read."""
        self._start_at = now + WATCH_DELAY_S

    def is_away_from(self, member: object) -> bool:
        """Whether it watches on another member."""
        return self._watch is not None and self._watch[0].member is not member

    def restart_at(self, time: float) -> None:
        super().restart_at(time)
        if self._watch is not None:
            self._watch[0].stream.cancel()
            self._watch = None

    def step(self, now: float) -> float:
        if self._lease.has_ended:
            self.stop()
            return math.inf
        if self._watch is None:
            if not self.calls.is_active:
                if now < self._start_at:
                    return self._start_at
                self.calls.start(RANGE.path, partial(_read_of, self.key, False), now, is_unary=True)
            if (received := self.calls.poll(now)) is None:
                return self._wait_for_response(now)
            self._on_read(*received, now)
        if self._watch is not None:
            attempt, reader = self._watch
            try:
                while not self._lease.has_ended and (message := attempt.stream.poll()) is not None:
                    self._on_change(reader, message)
            except RpcError as end:
                self.restart_at(now + self.calls.on_failure(attempt, end))
        return self._start_at

    def _on_read(self, attempt: Attempt, message: bytes, now: float) -> None:
        self.calls.finish(attempt)
        self._start_at = math.inf
        response = rpc_pb2.RangeResponse.FromString(message)
        if not response.kvs or response.kvs[0].create_revision != self._create_revision:
            self._lease.end(KEY_DELETED)
            return
        reader = WatchReader(self.key, b"", response.header.revision + 1, False, False, True)
        self._watch = self.calls.open(attempt.member, WATCH, [reader.create_request()], now), reader

    def _on_change(self, reader: WatchReader, message: bytes) -> None:
        response = reader.read(message)
        if reader.rejection is not None:
            raise RpcError(reader.rejection.code, reader.rejection.text)
        self.calls.failures = 0
        if response is not None and response.events:
            self._lease.end(KEY_DELETED)


class Probe(Job):
    """Finds a member that responds, with one local read for all `watches`.

    A watch on a frozen member is just silent, and with a long TTL no renewal would notice that soon."""

    def __init__(
        self, watches: Collection[KeyWatch], now: float, cluster: Cluster, post: Callable[[Job], None]
    ) -> None:
        super().__init__(PROBE_INTERVAL_S, cluster, post)
        self._watches: Final = watches
        self._cluster: Final = cluster
        self._start_at = now + self.period_s

    def step(self, now: float) -> float:
        if not self.calls.is_active:
            if now < self._start_at:
                return self._start_at
            if not self._watches:
                self.stop()
                return math.inf
            self._start_at = now + self.period_s
            if len(self._cluster.members) == 1:
                return self._start_at
            key = next(iter(self._watches)).key  # one that this user may read
            self.calls.start(RANGE.path, partial(_read_of, key, True), now, is_unary=True)
        if (received := self.calls.poll(now)) is None:
            return self._wait_for_response(now)
        self.calls.finish(received[0])
        self.responder, self.calls.failures = received[0].member, 0
        return self._start_at


def _read_of(key: bytes, serializable: bool) -> list[bytes]:
    return [rpc_pb2.RangeRequest(key=key, keys_only=True, serializable=serializable).SerializeToString()]
