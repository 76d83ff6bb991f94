"""Streams with `hasleader: true` in their metadata are closed after three election timeouts without a leader."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, Protocol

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


class LeaderWatch:
    """For one stream. `is_lost` is called at every tick."""

    __slots__ = ("_election_timeout_s", "_leaderless_since", "_member", "_wanted")

    def __init__(self, member: HasLeader, election_timeout_s: float, call: Call) -> None:
        self._member = member
        self._election_timeout_s = election_timeout_s
        self._wanted = call.metadata("hasleader") == "true"
        self._leaderless_since: float | None = None

    def is_lost(self, now: float) -> bool:
        if not self._wanted:
            return False
        if self._member.leader_id:
            self._leaderless_since = None
        elif self._leaderless_since is None:
            self._leaderless_since = now
        else:
            return now - self._leaderless_since >= ELECTION_TIMEOUTS * self._election_timeout_s
        return False
