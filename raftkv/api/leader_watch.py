"""Streams with `hasleader: true` in their metadata are closed after three election timeouts without a leader."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, Protocol

from raftkv.api.errors import NO_LEADER, Status

if TYPE_CHECKING:
    from raftkv.rpc.service import Call

ELECTION_TIMEOUTS: Final = 3


class HasLeader(Protocol):
    """This member."""

    @property
    def leader_id(self) -> int:
        """0 while no leader is known."""


class Member(HasLeader, Protocol):
    """This member's role in the cluster."""

    @property
    def is_learner(self) -> bool: ...


class Stream(Protocol):
    def end(self, status: Status) -> None: ...


class LeaderWatch:
    """The open streams that require a leader, of all services."""

    __slots__ = ("_election_timeout_s", "_leaderless_since", "_member", "_streams")

    def __init__(self, member: HasLeader, election_timeout_s: float) -> None:
        self._member = member
        self._election_timeout_s = election_timeout_s
        self._streams: dict[Stream, None] = {}
        self._leaderless_since: float | None = None

    def enter(self, call: Call, stream: Stream) -> None:
        """Register a stream, if its call requires a leader. Call `leave` when it is closed."""
        if call.metadata("hasleader") == "true":
            self._streams[stream] = None

    def leave(self, stream: Stream) -> None:
        self._streams.pop(stream, None)

    def on_tick(self, now: float) -> None:
        if self._member.leader_id:
            self._leaderless_since = None
        elif self._leaderless_since is None:
            self._leaderless_since = now
        elif now - self._leaderless_since >= ELECTION_TIMEOUTS * self._election_timeout_s:
            lost = self._streams
            self._streams = {}
            for stream in lost:
                stream.end(NO_LEADER)
