"""The keeper's jobs: renewing leases, and watching the keys of locks and candidates.

A job is a state machine that never waits, so one thread or task can run thousands of them.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from raftkv.client._events import WatchReader
from raftkv.client._lease_state import EXPIRED, KEY_DELETED, REVOKED, LeaseState
from raftkv.client._methods import KEEP_ALIVE, RANGE, WATCH
from raftkv.pb import rpc_pb2
from raftkv.rpc.codes import Code, RpcError
from raftkv.rpc.service import TEXT_DEADLINE

if TYPE_CHECKING:
    from raftkv.client._io.stream import BaseStream

    Open = Callable[[bytes], BaseStream]

RENEWALS: Final = 3
"""Renewals per TTL. A member that is silent for one such period is abandoned for the next one."""
WATCH_DELAY_S: Final = 0.05
"""A lock that is released sooner needs no watch."""


class Job:
    def __init__(self, ttl: int) -> None:
        self.ttl: Final = ttl
        self.is_done = False
        self.failures = 0
        """Failed attempts since the last success."""
        self._period_s: Final = ttl / RENEWALS
        self._stream: BaseStream | None = None
        self._start_at = math.inf
        """When to open the next stream."""
        self._deadline = math.inf

    def step(self, now: float, open_stream: Open) -> float:
        """Do what is due, and return the time of the next step. A message on the stream also causes one. Raises
        RpcError; call `retry_at` then."""
        raise NotImplementedError

    def retry_at(self, time: float) -> None:
        if self._stream is not None:
            self._stream.cancel()
        self._stream, self._start_at = None, time

    def _checked_deadline(self, now: float) -> float:
        if now >= self._deadline:
            raise RpcError(Code.DEADLINE_EXCEEDED, TEXT_DEADLINE)
        return self._deadline


class Renewal(Job):
    """Renews all leases of one TTL together.

    Each round has its own stream, and half-closes it only after the last response. `etcd grpc-proxy` drops the requests
    of a half-closed stream, and on a reused one it delays each response until its own next renewal."""

    def __init__(self, ttl: int) -> None:
        super().__init__(ttl)
        self._leases: list[LeaseState] = []
        self._in_flight: dict[int, LeaseState] = {}
        self._sent_at = 0.0
        self._prune_above = 0

    def add(self, lease: LeaseState) -> None:
        if len(self._leases) > self._prune_above:  # short leases would pile up between two rounds
            self._prune()
        self._leases.append(lease)
        self._start_at = min(self._start_at, lease.expires_at - self.ttl + self._period_s)

    def step(self, now: float, open_stream: Open) -> float:
        if self._stream is None:
            if now < self._start_at:
                return self._start_at
            self._prune()
            if not self._leases:
                self.is_done = True
                return math.inf
            self._in_flight = {each.id: each for each in self._leases}
            self._sent_at = now
            self._start_at = self._deadline = now + self._period_s
            self._stream = open_stream(KEEP_ALIVE.path)
            self._stream.send(*(rpc_pb2.LeaseKeepAliveRequest(ID=each).SerializeToString() for each in self._in_flight))
        while self._in_flight and (message := self._stream.poll()) is not None:
            self._deadline = now + self._period_s
            response = rpc_pb2.LeaseKeepAliveResponse.FromString(message)
            if (lease := self._in_flight.pop(response.ID, None)) is None:
                continue
            if response.TTL > 0:
                lease.extend(self._sent_at + response.TTL)
            else:
                lease.end(REVOKED)
        if self._in_flight:
            return self._checked_deadline(now)
        self._stream.half_close()
        self._stream, self.failures = None, 0
        return self._start_at

    def _prune(self) -> None:
        for lease in self._leases:
            if lease.why_lost:
                lease.end(EXPIRED)
        self._leases = [each for each in self._leases if not each.has_ended]
        self._prune_above = 2 * len(self._leases) + 100


class KeyWatch(Job):
    """Ends a lease when the key of its lock or candidate is deleted.

    After any failure it reads the key again before it watches, which also covers compactions and restored clusters."""

    def __init__(self, lease: LeaseState, key: bytes, create_revision: int, now: float) -> None:
        super().__init__(lease.ttl)
        self._lease: Final = lease
        self._key: Final = key
        self._create_revision: Final = create_revision
        self._reader: WatchReader | None = None
        """None while the key is being read."""
        self._start_at = now + WATCH_DELAY_S

    def step(self, now: float, open_stream: Open) -> float:
        if self._lease.has_ended:
            self.retry_at(math.inf)
            self.is_done = True
            return math.inf
        if self._stream is None:
            if now < self._start_at:
                return self._start_at
            self._reader, self._deadline = None, now + self._period_s
            self._stream = open_stream(RANGE.path)
            self._stream.send(rpc_pb2.RangeRequest(key=self._key, keys_only=True).SerializeToString())
            self._stream.half_close()
        while not self._lease.has_ended and (message := self._stream.poll()) is not None:
            if self._reader is None:
                self._on_read(rpc_pb2.RangeResponse.FromString(message), open_stream)
            else:
                self._on_change(self._reader, message)
        return self._checked_deadline(now)

    def _on_read(self, response: rpc_pb2.RangeResponse, open_stream: Open) -> None:
        self._deadline = math.inf
        if not response.kvs or response.kvs[0].create_revision != self._create_revision:
            self._lease.end(KEY_DELETED)
            return
        self._reader = WatchReader(self._key, b"", response.header.revision + 1, False, False, True)
        self._stream = open_stream(WATCH)
        self._stream.send(self._reader.create_request())

    def _on_change(self, reader: WatchReader, message: bytes) -> None:
        response = reader.read(message)
        if reader.rejection is not None:
            raise RpcError(reader.rejection.code, reader.rejection.text)
        self.failures = 0
        if response is not None and response.events:
            self._lease.end(KEY_DELETED)
