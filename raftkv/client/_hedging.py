"""Sends an idempotent request to further members while the earlier ones are silent.

A frozen member looks like a slow one. Waiting for each in turn would use up a lease, and giving up early would lose it
on a slow cluster. So every attempt stays open, and the first response counts. Nothing here waits.
"""

from __future__ import annotations

import math
from collections import deque
from typing import TYPE_CHECKING, Any, Final, NamedTuple, Protocol

from raftkv.client._backoff import MAX_BACKOFF_S, MIN_BACKOFF_S
from raftkv.client._errors import Outcome, outcome_of
from raftkv.rpc.codes import Code, RpcError

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from raftkv.client._io.stream import BaseStream
    from raftkv.rpc.grpc.client_call import Metadata

MAX_SILENCE_S: Final = 1.0
"""After this long without a response, one more member is asked."""


class Cluster(Protocol):
    """What the blocking and the asyncio cluster have in common. Their members differ in type."""

    members: tuple[Any, ...]
    member: Any
    metadata: Metadata
    leader_metadata: Metadata

    def leave(self, member: Any) -> None: ...


class Attempt(NamedTuple):
    """A stream to one member."""

    member: object
    token: Metadata
    stream: BaseStream
    sent_at: float


class HedgedCalls:
    """The calls of one job, one at a time."""

    def __init__(self, cluster: Cluster, timeout_s: float, on_ready: Callable[[], None]) -> None:
        """All members are asked within `timeout_s`, so any minority is passed in half of it. `on_ready` is called when
        `poll` has something new."""
        self._cluster: Final = cluster
        self._timeout_s: Final = timeout_s
        self._on_ready: Final = on_ready
        self._path = b""
        self._requests: Callable[[], Iterable[bytes]] = tuple
        self._is_unary = False
        self._attempts: Final[list[Attempt]] = []
        self._idle: Final[deque[object]] = deque()
        """Members without an attempt, in the order in which to ask them."""
        self._ask_at = math.inf
        self.deadline = math.inf
        """When the call will have had no response for `timeout_s`."""
        self.failures = 0
        """Failed attempts since the job last reset this."""
        self.stale_token: Metadata | None = None
        """A member has rejected this token. The keeper replaces it."""

    @property
    def is_active(self) -> bool:
        return self.deadline < math.inf

    @property
    def due_at(self) -> float:
        """When to `poll` even if nothing has arrived."""
        return min(self._ask_at, self.deadline) if self._idle else self.deadline

    def start(self, path: bytes, requests: Callable[[], Iterable[bytes]], now: float, *, is_unary: bool) -> None:
        """Replace the current call. Each attempt sends what `requests` returns at that time."""
        self.cancel()
        self._path, self._requests, self._is_unary = path, requests, is_unary
        members, preferred = self._cluster.members, self._cluster.member
        self._idle.extend(members)
        self._idle.rotate(-members.index(preferred) if preferred in members else 0)
        self._ask_at, self.deadline = now, now + self._timeout_s

    def poll(self, now: float) -> tuple[Attempt, bytes] | None:
        """The next response of any member. Asks one more member if that is due."""
        silence_s = min(self._timeout_s / len(self._cluster.members), MAX_SILENCE_S)
        while True:
            for attempt in list(self._attempts):
                try:
                    message = attempt.stream.poll()
                except RpcError as end:
                    self._retry(attempt, end, now)
                    continue
                if message is not None:
                    self._ask_at, self.deadline = now + silence_s, now + self._timeout_s
                    return attempt, message
            if not self._idle or now < self._ask_at:
                return None
            member = self._idle.popleft()
            if member in self._cluster.members:  # a stream would reconnect to one that was removed
                attempt = self.open(member, self._path, self._requests(), now)
                if self._is_unary:
                    attempt.stream.half_close()
                self._attempts.append(attempt)
                self._ask_at = now + silence_s

    def finish(self, winner: Attempt) -> None:
        """End the call, whose last response came from `winner`."""
        self._prefer(winner)
        self._attempts.remove(winner)
        winner.stream.half_close()
        self.cancel()

    def cancel(self) -> None:
        for attempt in self._attempts:
            attempt.stream.cancel()
        self._attempts.clear()
        self._idle.clear()
        self.deadline = math.inf

    def open(self, member: Any, path: bytes, requests: Iterable[bytes], now: float) -> Attempt:
        """Open a stream to this member only. Pass its error to `on_failure`."""
        token = self._cluster.metadata
        stream: BaseStream = member.stream(path, self._cluster.leader_metadata)
        stream.on_ready = self._on_ready
        stream.send(*requests)
        return Attempt(member, token, stream, now)

    def on_failure(self, attempt: Attempt, end: RpcError) -> float:
        """Note why the attempt has ended, and return the seconds until the next one."""
        attempt.stream.cancel()
        outcome = outcome_of(end)
        if outcome is Outcome.LOG_IN:
            self.stale_token = attempt.token
            self._prefer(attempt)  # the login must not wait for a silent member
        elif outcome is not Outcome.REJECTED or end.code is Code.OK:
            self._cluster.leave(attempt.member)
        self.failures += 1
        return min(MIN_BACKOFF_S * 2.0 ** min(self.failures - 1, 10), MAX_BACKOFF_S)

    def _retry(self, attempt: Attempt, end: RpcError, now: float) -> None:
        retry_at = now + self.on_failure(attempt, end)
        self._attempts.remove(attempt)
        self._ask_at = min(self._ask_at, retry_at) if self._idle else retry_at
        if self.stale_token is not None and self.failures == 1:
            self._idle.appendleft(attempt.member)  # nothing is wrong with the member
        else:
            self._idle.append(attempt.member)

    def _prefer(self, responder: Attempt) -> None:
        """Let the client try this member first, if its current choice is among the silent ones."""
        cluster = self._cluster
        if responder.member in cluster.members and any(each.member is cluster.member for each in self._attempts):
            cluster.member = responder.member
