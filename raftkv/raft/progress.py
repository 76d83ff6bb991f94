"""A leader's view of every member: which entries it has, and how many more it may be sent.

`Tracker` holds the active configuration, a `Progress` for each member, and the votes of the current election. Nothing
here sends a message or reads the log. Only leaders use the Progress objects; others keep them for their next term as
leader.
"""

from __future__ import annotations

from collections import deque
from enum import Enum

from .quorum import VoteResult, majority_value, majority_vote
from .types import ConfState, Index, NodeId


class ProgressState(Enum):
    PROBE = "probe"
    """`next` is a guess. Send one append, then wait for its response or for a heartbeat response."""
    REPLICATE = "replicate"
    """The logs are known to match at `match`. Send append after append without waiting for responses."""
    SNAPSHOT = "snapshot"
    """The entries that the member needs are gone. Send nothing until the snapshot is reported."""


class Inflights:
    """Appends to one member that it has not acknowledged yet, bounded by count and by bytes.

    An append may be added as long as neither bound is reached. So the bytes can exceed their bound by one append;
    otherwise an append larger than the bound could never be sent. A leader also counts its proposals with this, until a
    quorum has them, and until it has applied them.
    """

    __slots__ = ("_max_bytes", "_max_count", "_queue", "size_bytes")

    def __init__(self, max_count: int, max_bytes: int) -> None:
        self._max_count = max_count
        self._max_bytes = max_bytes
        self._queue: deque[tuple[Index, int]] = deque()
        """(last index, bytes) of each append, oldest first. Indexes increase."""
        self.size_bytes = 0

    def __len__(self) -> int:
        return len(self._queue)

    @property
    def full(self) -> bool:
        return len(self._queue) >= self._max_count or self.size_bytes >= self._max_bytes

    def add(self, last: Index, size_bytes: int) -> None:
        assert not self.full, "more appends in flight than allowed"
        self._queue.append((last, size_bytes))
        self.size_bytes += size_bytes

    def free_to(self, index: Index) -> None:
        """The member has acknowledged everything up to index."""
        queue = self._queue
        while queue and queue[0][0] <= index:
            self.size_bytes -= queue.popleft()[1]

    def clear(self) -> None:
        self._queue.clear()
        self.size_bytes = 0


class Progress:
    __slots__ = (
        "inflights",
        "is_learner",
        "match",
        "next",
        "pending_snapshot",
        "read_round",
        "recent_active",
        "sent_commit",
        "state",
        "waiting",
    )

    def __init__(self, next_index: Index, inflights: Inflights, is_learner: bool) -> None:
        self.match: Index = 0
        """Highest index that the member has on disk and that equals ours. Never decreases within a term."""
        self.next: Index = next_index
        """Index of the next entry to send. Always greater than `match`."""
        self.state = ProgressState.PROBE
        self.pending_snapshot: Index = 0
        """Index of the snapshot that was sent; 0 outside SNAPSHOT."""
        self.recent_active = False
        """The member has responded since the leader last checked for a quorum."""
        self.waiting = False
        """Send no append until a response arrives. In PROBE the one append has been sent; in REPLICATE `inflights` is
        full."""
        self.inflights = inflights
        """Empty outside REPLICATE."""
        self.is_learner = is_learner
        self.sent_commit: Index = 0
        """Highest commit index sent, so that it is not sent twice."""
        self.read_round = 0
        """Highest ReadIndex round that the member has acknowledged in this term."""

    @property
    def paused(self) -> bool:
        """No append may be sent now, not even an empty one."""
        return self.waiting or self.state is ProgressState.SNAPSHOT

    def can_commit_more(self, committed: Index) -> bool:
        """The member has entries that it could commit if it knew the commit index."""
        return self.sent_commit < committed and self.sent_commit < self.next - 1

    def reset(self, next_index: Index) -> None:
        """A new term or role starts: forget what was learned before."""
        self._enter(ProgressState.PROBE)
        self.match = 0
        self.next = next_index
        self.recent_active = False
        self.sent_commit = 0
        self.read_round = 0

    def become_probe(self) -> None:
        """After a loss, or when a snapshot has arrived. In the second case, probe right after the snapshot."""
        after_snapshot = self.pending_snapshot + 1
        self._enter(ProgressState.PROBE)
        self.next = max(self.match + 1, after_snapshot)
        self.sent_commit = min(self.sent_commit, self.next - 1)

    def become_replicate(self) -> None:
        self._enter(ProgressState.REPLICATE)
        self.next = self.match + 1

    def become_snapshot(self, index: Index) -> None:
        self._enter(ProgressState.SNAPSHOT)
        self.pending_snapshot = index
        self.next = index + 1
        self.sent_commit = index

    def sent_entries(self, count: int, size_bytes: int) -> None:
        """An append with this many entries, perhaps none, was sent."""
        if self.state is ProgressState.REPLICATE:
            if count:
                self.next += count
                self.inflights.add(self.next - 1, size_bytes)
            self.waiting = self.inflights.full
        else:
            assert self.state is ProgressState.PROBE
            self.waiting = True

    def maybe_update(self, index: Index) -> bool:
        """The member has acknowledged index. Returns False if that was known already."""
        if index <= self.match:
            return False
        self.match = index
        self.next = max(self.next, index + 1)
        self.waiting = False
        return True

    def maybe_decrease(self, rejected: Index, hint: Index) -> bool:
        """The member has rejected an append after index `rejected` and suggests retrying after `hint`.

        Lowers `next`, but never to `match` or below. Returns False if the rejection is out of date.
        """
        if self.state is ProgressState.REPLICATE:
            if rejected <= self.match:
                return False
            self.next = self.match + 1
            return True
        if self.next - 1 != rejected:
            return False
        if rejected <= self.match:
            # Its disk has lost what it had acknowledged. The same append would be rejected again, as fast as the
            # network allows, so the next one waits for a heartbeat.
            return False
        self.next = max(min(rejected, hint + 1), self.match + 1)
        self.sent_commit = min(self.sent_commit, self.next - 1)
        self.waiting = False
        return True

    def _enter(self, state: ProgressState) -> None:
        self.state = state
        self.waiting = False
        self.pending_snapshot = 0
        self.inflights.clear()


class Tracker:
    __slots__ = (
        "_max_inflight_bytes",
        "_max_inflight_msgs",
        "_self_id",
        "_voting",
        "conf",
        "peers",
        "progress",
        "voters",
        "votes",
    )

    def __init__(self, self_id: NodeId, max_inflight_msgs: int, max_inflight_bytes: int) -> None:
        self._self_id = self_id
        self._max_inflight_msgs = max_inflight_msgs
        self._max_inflight_bytes = max_inflight_bytes
        self.conf = ConfState()
        self.progress: dict[NodeId, Progress] = {}
        """Of every member, voter or learner, in order of id."""
        self.peers: tuple[NodeId, ...] = ()
        """All members but this one, in order of id."""
        self.voters: frozenset[NodeId] = frozenset()
        self.votes: dict[NodeId, bool] = {}
        """Responses in the current election. Only the first response of a member counts."""
        self._voting: list[Progress] = []

    def switch(self, conf: ConfState, next_index: Index) -> None:
        """Switch to a configuration. Members that stay keep their Progress; new ones are probed at next_index."""
        known = self.progress
        self.progress = {}
        learners = set(conf.learners)
        self.voters = frozenset(conf.voters)
        for node_id in sorted(self.voters | learners):
            progress = known.get(node_id)
            if progress is None:
                inflights = Inflights(self._max_inflight_msgs, self._max_inflight_bytes)
                progress = Progress(next_index, inflights, False)
                # A new member counts as active. Otherwise the next check for a quorum could depose a leader that has
                # had no time to reach it.
                progress.recent_active = True
            progress.is_learner = node_id in learners
            self.progress[node_id] = progress
        self.conf = conf
        self.peers = tuple(node_id for node_id in self.progress if node_id != self._self_id)
        self._voting = [self.progress[node_id] for node_id in conf.voters]

    @property
    def is_single_voter(self) -> bool:
        """This node alone is the quorum."""
        return self.conf.voters == (self._self_id,)

    def is_quorum_with(self, other: NodeId) -> bool:
        """This node and that one are a quorum."""
        votes = {self._self_id: True, other: True}
        return majority_vote(self.conf.voters, votes) is VoteResult.WON

    def committed(self) -> Index:
        """Highest index that a quorum has on disk."""
        voting = self._voting
        if len(voting) == 1:
            return voting[0].match
        return majority_value([p.match for p in voting])

    def confirmed_round(self) -> int:
        """Highest ReadIndex round that a quorum has acknowledged."""
        return majority_value([p.read_round for p in self._voting])

    def quorum_active(self) -> bool:
        """A quorum has responded since the `recent_active` flags were last cleared."""
        return majority_value([int(p.recent_active) for p in self._voting]) > 0

    def record_vote(self, node_id: NodeId, granted: bool) -> VoteResult:
        """Record a response and return the result so far. Responses of members without a vote do not count."""
        self.votes.setdefault(node_id, granted)
        return majority_vote(self.conf.voters, self.votes)
