"""Settings of one Raft node, with their defaults and limits."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Protocol

from .errors import BadConfig
from .types import NOBODY, UNLIMITED, Index, NodeId


class Rng(Protocol):
    """Source of random numbers. They spread the election timeouts of the members (Raft paper §5.2)."""

    def randrange(self, lo: int, hi: int, /) -> int:
        """A number in [lo, hi)."""
        ...


@dataclass(slots=True, kw_only=True)
class Config:
    id: NodeId
    election_ticks: int = 10
    """A follower campaigns after this many ticks without a leader, at the earliest. Timeouts are drawn from [n, 2n)."""
    heartbeat_ticks: int = 1
    applied: Index = 0
    """Highest index that the state machine has applied durably. Entries up to here are not handed out again."""
    max_size_per_msg: int = 1 << 20
    """Bytes of entries in one append. At least one entry always fits."""
    max_inflight_msgs: int = 256
    """Unacknowledged appends to one follower. When it is reached, the follower gets no new entries until it
    responds."""
    max_inflight_bytes: int = 64 << 20
    """The same in bytes of entries."""
    max_uncommitted_bytes: int = UNLIMITED
    """Data of uncommitted entries. When it is reached, proposals are rejected. One proposal always fits."""
    max_unapplied_bytes: int = UNLIMITED
    """The same for entries that the leader has not applied, committed or not. They stay in memory."""
    max_committed_size_per_ready: int = 8 << 20
    """Bytes of committed entries that are handed out and not yet applied. When it is reached, the rest waits."""
    max_pending_reads: int = 4096
    """Pending ReadIndex requests on the leader. When it is reached, new ones are dropped, and their senders retry."""
    pre_vote: bool = True
    check_quorum: bool = True
    """A leader without a quorum steps down, and followers ignore candidates while their leader is alive."""

    def validate(self) -> None:
        """Raises BadConfig."""
        if self.id == NOBODY:
            raise BadConfig("the id must not be 0")
        if not 0 < self.heartbeat_ticks < self.election_ticks:
            raise BadConfig("heartbeat_ticks must be positive and less than election_ticks")
        if self.max_inflight_bytes < self.max_size_per_msg:
            raise BadConfig("max_inflight_bytes must be at least max_size_per_msg")
        bounds = (
            self.max_inflight_msgs,
            self.max_size_per_msg,
            self.max_uncommitted_bytes,
            self.max_unapplied_bytes,
            self.max_committed_size_per_ready,
            self.max_pending_reads,
        )
        if min(bounds) <= 0:
            raise BadConfig("limits must be positive")
