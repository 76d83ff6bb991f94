"""The Raft protocol: the state of one node, and what it does with every message.

In the order of the Raft paper: terms and roles (§5.1), elections (§5.2, §5.4.1), log replication (§5.3, §5.4.2) and
snapshots (§7). Then from Ongaro's thesis: membership changes (chapter 4), leadership transfer (§3.10) and linearizable
reads (§6.4). The table `_HANDLERS` at the end says which role handles which message.

    follower -> pre-candidate -> candidate -> leader
        ^____________|_______________|___________|    a newer term, a leader of the same term, or a lost quorum

The class has no clock, no source of random numbers, no disk and no network. Its caller passes in ticks, an Rng and a
Storage that is only read, saves the log, and sends the messages. The same inputs therefore give the same outputs, and a
whole cluster can be replayed in a test.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Final

from .confchange import apply_change, check, decode_conf_change
from .config import Config, Rng
from .errors import (
    BadConfChange,
    BadMessage,
    Compacted,
    HistoryConflict,
    ProposalDropped,
    SnapshotUnavailable,
    WalCorrupt,
)
from .log import RaftLog
from .progress import Inflights, Progress, ProgressState, Tracker
from .quorum import VoteResult
from .read_only import ReadOnly
from .storage import Storage
from .types import (
    ENTRY_HEADER_SIZE_BYTES,
    NOBODY,
    UNLIMITED,
    ConfChange,
    ConfState,
    Entry,
    EntryType,
    HardState,
    Index,
    Message,
    MessageType,
    NodeId,
    ReadState,
    Role,
    Snapshot,
    SoftState,
    Term,
)

APPENDS_PER_ACK: Final = 2
"""Full appends that the leader sends after each acknowledgement. With more than one, the data in flight grows until it
fills the network. Sending everything that fits would keep the leader busy too long: 16 MiB take 14 ms."""

NO_ACK: Final = 1
"""The `hint` of an append that only carries the commit index. The entries before it are acknowledged anyway, so this
saves a quarter of the messages of a lone write."""

_SCAN_BYTES: Final = 1 << 20
"""Size of each read while the log is searched for membership changes."""

_FROM_LEADER: Final = frozenset({MessageType.APP, MessageType.HEARTBEAT, MessageType.SNAP})
"""Only the leader of a term sends these in that term, so their sender is the leader."""

_VOTE_REQUESTS: Final = frozenset({MessageType.VOTE, MessageType.PRE_VOTE})

_VOTE_RESPONSES: Final = {
    MessageType.VOTE: MessageType.VOTE_RESP,
    MessageType.PRE_VOTE: MessageType.PRE_VOTE_RESP,
}


class Raft:
    __slots__ = (
        "commit_advanced",
        "config",
        "election_elapsed",
        "heartbeat_elapsed",
        "id",
        "is_transferee",
        "lead",
        "lead_transferee",
        "log",
        "messages",
        "messages_after_sync",
        "pending_conf_index",
        "randomized_election_timeout",
        "read_only",
        "read_states",
        "removed_leader",
        "rng",
        "role",
        "save_elapsed",
        "state_hash",
        "state_index",
        "term",
        "tracker",
        "unapplied",
        "uncommitted",
        "vote",
    )

    def __init__(self, config: Config, storage: Storage, rng: Rng) -> None:
        """Raises BadConfig, and WalCorrupt if the stored state contradicts itself."""
        config.validate()
        self.config = config
        self.id: NodeId = config.id
        self.rng = rng
        hard, conf = storage.initial_state()
        try:
            check(conf)
        except BadConfChange as e:
            raise WalCorrupt(f"the stored configuration is invalid: {e}") from e
        self.log = RaftLog(storage, hard.commit, config.applied, config.max_committed_size_per_ready)
        self.term: Term = hard.term
        """Newest term seen. Never decreases. It is on disk before any message that depends on it is sent."""
        self.vote: NodeId = hard.vote
        """The candidate that got our vote in `term`. Changes at most once per term (thesis §3.4)."""
        if self.log.last_term > hard.term:
            # A crash interrupted a save: it wrote entries of a newer term, but not the hard state after them. A vote of
            # that term was never sent, because votes are sent only after a complete save.
            self.term, self.vote = self.log.last_term, NOBODY
        changes = list(self._changes(self.log.committed, self.log.last_index))
        if len(changes) > 1:
            # Such a crash can also lose the commit index. But a leader applies each membership change before the next
            # one enters the log, so all but the last are committed. Without them, we would campaign in a configuration
            # that is two changes old. A quorum of it need not share a member with a quorum of the current one.
            self.log.commit_to(changes[-2])
        self.tracker = Tracker(self.id, config.max_inflight_msgs, config.max_inflight_bytes)
        self.tracker.switch(conf, self.log.last_index + 1)
        self.read_only = ReadOnly(config.max_pending_reads)
        self.role = Role.FOLLOWER
        self.lead: NodeId = NOBODY
        """The leader of `term`, or 0 if unknown."""
        self.removed_leader: NodeId = NOBODY
        """The leader of `term`, if a change that is applied here removed it from the voters. Its disk may be slower, so
        it may still lead."""
        self.lead_transferee: NodeId = NOBODY
        """Leader only: the member that leadership is being transferred to. Proposals are rejected meanwhile."""
        self.is_transferee = False
        """The leader asked this node to start its latest election."""
        self.pending_conf_index: Index = 0
        """Leader only: the log holds no membership change after this index. The next change may enter the log once
        this index is applied (thesis §4.1)."""
        self.uncommitted = Inflights(UNLIMITED, UNLIMITED)
        """Leader only: the data of this term's proposals, until a quorum has them. Committed entries do not count, also
        while they wait to be applied: that can take a long time while the store is defragmented."""
        self.unapplied = Inflights(UNLIMITED, UNLIMITED)
        """Leader only: the data of what this node has not applied, also of earlier leaders' entries."""
        self.commit_advanced = False
        """Leader only: the commit index has risen, and some followers may not know it yet."""
        self.election_elapsed = 0
        """Ticks since a message from the leader; on the leader, ticks since it last checked for a quorum."""
        self.heartbeat_elapsed = 0
        """Leader only: ticks since the last heartbeat."""
        self.save_elapsed = 0
        """Leader only: ticks in which saves were in progress and none finished."""
        self.randomized_election_timeout = 0
        """Current election timeout in ticks, drawn from [election_ticks, 2 * election_ticks)."""
        self.messages: list[Message] = []
        """To be sent at any time. Every Ready empties it, so it holds what one step sends."""
        self.messages_after_sync: list[Message] = []
        """To be sent once everything so far is on disk: votes and acknowledgements (thesis §3.8). Every Ready empties
        it."""
        self.read_states: list[ReadState] = []
        """Confirmed reads of this node. Every Ready empties it; max_pending_reads bounds it."""
        self.state_index: Index = 0
        self.state_hash = 0
        """Last arguments of `RawNode.set_state_hash`. Appends and heartbeats carry them."""
        self.become_follower(self.term, NOBODY)

    @property
    def hard_state(self) -> HardState:
        return HardState(self.term, self.vote, self.log.committed)

    @property
    def soft_state(self) -> SoftState:
        return SoftState(self.lead, self.role)

    @property
    def committed_in_term(self) -> bool:
        """An entry of this term is committed. Then our commit index is at least that of every earlier leader."""
        return self.log.matches(self.log.committed, self.term)

    # -- messages and terms (Raft paper §5.1) --------------------------------------------------

    def step(self, message: Message) -> None:
        """Handle a message. Raises BadMessage, WalCorrupt, and ProposalDropped for a PROP."""
        if not message.term:
            raise BadMessage(f"member {message.sender} sent a {message.type.name} message without a term")
        if message.term > self.term:
            if not self._enter_newer_term(message):
                return
        elif message.term < self.term:
            self._respond_to_older_term(message)
            return
        kind = message.type
        if kind in _VOTE_REQUESTS:
            self._on_vote_request(message)
            return
        handler = _HANDLERS[self.role].get(kind)
        if handler is not None:
            handler(self, message)

    def _enter_newer_term(self, message: Message) -> bool:
        """Returns False if the message must be ignored, as if the network had lost it."""
        kind = message.type
        if kind in _VOTE_REQUESTS:
            # A node that heard from its leader within an election timeout ignores candidates. Otherwise a removed or
            # disconnected member could depose a healthy leader again and again (thesis §4.2.3). An election that the
            # leader itself ordered is exempt.
            in_lease = self.lead != NOBODY and self.election_elapsed < self.config.election_ticks
            if self.config.check_quorum and in_lease and not message.transfer:
                return False
        if kind is MessageType.PRE_VOTE or (kind is MessageType.PRE_VOTE_RESP and not message.reject):
            return True  # names a term that its candidate has not entered yet, so we do not enter it either
        waited = 0 if self.role is Role.LEADER else self.election_elapsed
        self.become_follower(message.term, message.sender if kind in _FROM_LEADER else NOBODY)
        if kind is MessageType.VOTE:
            # Only a vote that is granted resets the election timer (Raft paper, figure 2). Otherwise candidates with
            # short logs could keep the member with the longest one from ever campaigning.
            self.election_elapsed = waited
        return True

    def _respond_to_older_term(self, message: Message) -> None:
        """Most messages of older terms are simply late and are dropped. Two kinds come from a node that is stuck."""
        kind = message.type
        if kind in (MessageType.HEARTBEAT, MessageType.APP):
            # A leader that does not know of our newer term. With check_quorum or pre_vote, we cannot inform it by
            # starting an election, because the others would ignore us. So we respond, and the response carries our
            # term. That member may lead this term by now, and would take an APP_RESP with index 0 for an empty log.
            if self.config.check_quorum or self.config.pre_vote:
                self._send_after_sync(Message(MessageType.HEARTBEAT_RESP, message.sender))
        elif kind is MessageType.PRE_VOTE:
            self._send(self._vote_response(message, grant=False))

    def _send(self, message: Message) -> None:
        """Send at any time, even before anything is saved."""
        message.sender = self.id
        message.term = self.term
        self.messages.append(message)

    def _send_after_sync(self, message: Message) -> None:
        """Send once everything decided so far is on disk."""
        message.sender = self.id
        message.term = self.term
        self.messages_after_sync.append(message)

    # -- roles (Raft paper, figure 4) ----------------------------------------------------------

    def become_follower(self, term: Term, lead: NodeId) -> None:
        assert term >= self.term, "a term never decreases"
        self._reset(term)
        self.role = Role.FOLLOWER
        self.lead = lead

    def become_pre_candidate(self) -> None:
        """Term and vote stay as they are: a pre-vote only asks whether an election could be won (thesis §9.6)."""
        assert self.role is not Role.LEADER, "a leader does not campaign"
        self.role = Role.PRE_CANDIDATE
        self.lead = NOBODY
        self.tracker.votes = {}
        self._draw_election_timeout()

    def become_candidate(self) -> None:
        assert self.role is not Role.LEADER, "a leader does not campaign"
        self._reset(self.term + 1)
        self.role = Role.CANDIDATE
        self.vote = self.id

    def become_leader(self) -> None:
        assert self.role is Role.CANDIDATE, "only a candidate becomes leader"
        self._reset(self.term)
        self.role = Role.LEADER
        self.lead = self.id
        log = self.log
        own = self.tracker.progress[self.id]  # a leader is a voter: `apply_conf_change` deposes it otherwise
        own.become_replicate()
        own.maybe_update(log.durable)
        own.recent_active = True
        # Entries after `applied` may contain a membership change of an earlier leader. So the next change waits until
        # all of them are applied.
        self.pending_conf_index = log.last_index
        for entry in self._entries(log.applied, log.last_index):
            if entry.data:
                self.unapplied.add(entry.index, len(entry.data))
        # A leader does not commit entries of older terms by counting copies (Raft paper §5.4.2, figure 8). This empty
        # entry of its own term commits them too.
        log.append([Entry(self.term, log.last_index + 1)])
        self._bcast_append()

    def _reset(self, term: Term) -> None:
        """Start of every new role or term."""
        if term != self.term:
            self.term = term
            self.vote = self.removed_leader = NOBODY
        self.lead = NOBODY
        self.lead_transferee = NOBODY
        self.pending_conf_index = 0
        self.uncommitted.clear()
        self.unapplied.clear()
        self.commit_advanced = False
        self.election_elapsed = self.heartbeat_elapsed = self.save_elapsed = 0
        self._draw_election_timeout()
        self.tracker.votes = {}
        self.read_only.reset()
        next_index = self.log.last_index + 1
        for progress in self.tracker.progress.values():
            progress.reset(next_index)

    def _draw_election_timeout(self) -> None:
        ticks = self.config.election_ticks
        self.randomized_election_timeout = self.rng.randrange(ticks, 2 * ticks)

    # -- time ----------------------------------------------------------------------------------

    def tick(self) -> None:
        if self.role is Role.LEADER:
            self._tick_heartbeat()
        else:
            self._tick_election()

    def _tick_election(self) -> None:
        self.election_elapsed += 1
        if self.election_elapsed >= self.randomized_election_timeout and self._promotable:
            self.election_elapsed = 0
            self.campaign()

    def _tick_heartbeat(self) -> None:
        self.heartbeat_elapsed += 1
        self.election_elapsed += 1
        if self._disk_hangs():
            self.become_follower(self.term, NOBODY)
            return
        if self.election_elapsed >= self.config.election_ticks:
            self.election_elapsed = 0
            if self.config.check_quorum and not self._check_quorum():
                return
            self.lead_transferee = NOBODY  # a transfer has one election timeout to succeed
        if self.heartbeat_elapsed >= self.config.heartbeat_ticks:
            self.heartbeat_elapsed = 0
            self._bcast_heartbeat()

    def _check_quorum(self) -> bool:
        """Step down if no quorum responds: such a leader could only mislead its clients."""
        tracker = self.tracker
        if not tracker.quorum_active():
            self.become_follower(self.term, NOBODY)
            return False
        for peer in tracker.peers:
            tracker.progress[peer].recent_active = False
        return True

    def _disk_hangs(self) -> bool:
        """No save has finished for an election timeout. A member with a working disk should lead instead.

        A single voter keeps leading, since no other member could.
        """
        if not self.log.unstable.saves or len(self.tracker.voters) < 2:
            self.save_elapsed = 0
            return False
        self.save_elapsed += 1
        return self.save_elapsed >= self.config.election_ticks

    # -- leader election (Raft paper §5.2, §5.4.1; pre-vote: thesis §9.6) ----------------------

    def campaign(self) -> None:
        """Start an election if this node may, with a pre-vote first if that is configured."""
        if not self._may_campaign():
            return
        if self.config.pre_vote:
            self._start_pre_vote()
        else:
            self._start_election(transfer=False)

    def pre_campaign(self) -> None:
        """Like `campaign`, but always with a pre-vote, so that it has no effect unless a majority has no leader."""
        if self._may_campaign():
            self._start_pre_vote()

    def forget_leader(self) -> None:
        """Follower: stop defending the leader against candidates, until its next message."""
        if self.role is Role.FOLLOWER:
            self.lead = NOBODY

    @property
    def _promotable(self) -> bool:
        """May lead: it is a voter in its own configuration, and no snapshot is being installed."""
        return self.id in self.tracker.voters and self.log.unstable.snapshot is None

    def _may_campaign(self) -> bool:
        return self.role is not Role.LEADER and self._promotable and not self._has_unapplied_change()

    def _has_unapplied_change(self) -> bool:
        """A membership change is committed, but not applied here. It may have changed the voters, so we would solicit
        the wrong quorum."""
        return any(self._changes(self.log.applied, self.log.committed))

    def _changes(self, after: Index, last: Index) -> Iterator[Index]:
        """The membership changes in the log after `after`, up to `last`."""
        return (entry.index for entry in self._entries(after, last) if entry.type is EntryType.CONF_CHANGE)

    def _entries(self, after: Index, last: Index) -> Iterator[Entry]:
        """The entries after `after`, up to `last`."""
        while after < last:
            for entry in self.log.entries(after + 1, _SCAN_BYTES):
                after = entry.index
                if after <= last:
                    yield entry

    def _start_pre_vote(self) -> None:
        self.become_pre_candidate()
        # A pre-vote promises nothing, so our own counts immediately, without a save.
        if self.tracker.record_vote(self.id, True) is VoteResult.WON:
            self._start_election(transfer=False)
            return
        self._request_votes(MessageType.PRE_VOTE, transfer=False)

    def _start_election(self, transfer: bool) -> None:
        """Enter a new term as its candidate. `on_saved` counts our own vote once it is on disk."""
        self.become_candidate()
        self.is_transferee = transfer
        self._request_votes(MessageType.VOTE, transfer)

    def _request_votes(self, kind: MessageType, transfer: bool) -> None:
        for voter in sorted(self.tracker.voters):
            if voter != self.id:
                self._request_vote(kind, voter, transfer)

    def _request_vote(self, kind: MessageType, voter: NodeId, transfer: bool) -> None:
        request = Message(kind, voter, index=self.log.last_index, log_term=self.log.last_term, transfer=transfer)
        if kind is MessageType.PRE_VOTE:
            self._send(request)
            request.term = self.term + 1
        else:
            # The term goes to disk first. After a crash in between, we would campaign in the same term again, perhaps
            # with a shorter log. Votes for the longer log would then count for the shorter one, and committed entries
            # could be lost.
            self._send_after_sync(request)

    def _on_vote_request(self, message: Message) -> None:
        """Handled alike in every role. Learners vote too: the candidate may know of their promotion before they do."""
        pre = message.type is MessageType.PRE_VOTE
        free = (
            self.vote == message.sender
            or (self.vote == NOBODY and self.lead == NOBODY)
            or (pre and message.term > self.term)
        )
        grant = free and self.log.is_up_to_date(message.index, message.log_term)
        if pre:
            response = self._vote_response(message, grant)
            self._send(response)
            if grant:
                response.term = message.term  # our own term may be older, and the candidate would drop the response
            elif free and self.role is Role.PRE_CANDIDATE and message.sender not in self.tracker.votes:
                # It ignored our request while it defended the leader, and now cannot win with its shorter log. Asking
                # again saves a whole election timeout.
                self._request_vote(MessageType.PRE_VOTE, message.sender, transfer=False)
            return
        if not grant:
            self._send(self._vote_response(message, grant))  # a rejection promises nothing, so it needs no save
            return
        # The vote goes to disk before the response is sent. After a crash in between, this node would not remember the
        # vote and could vote again in the same term (thesis §3.8).
        self.vote = message.sender
        self.election_elapsed = 0
        self._send_after_sync(self._vote_response(message, grant))

    def _vote_response(self, request: Message, grant: bool) -> Message:
        """Also names our newest committed entry, for `_learn_commit`."""
        committed = self.log.committed
        return Message(
            _VOTE_RESPONSES[request.type],
            request.sender,
            log_term=self.log.term(committed),
            commit=committed,
            reject=not grant,
        )

    def _learn_commit(self, message: Message) -> None:
        """A vote response says that entry (commit, log_term) is committed. If we have that entry, commit it too.

        This matters after a leader has removed itself and its last messages were lost. The others then have the
        removal in their logs, do not know that it is committed, and still need votes of the old configuration. With two
        voters, the removed one may have the longer log: it denies its vote and never campaigns itself. With more, the
        members that stay may be a quorum of the new configuration but not of the old one.
        """
        if self.log.matches(message.commit, message.log_term):
            self.log.commit_to(message.commit)

    def _on_vote_resp(self, message: Message) -> None:
        self._learn_commit(message)
        self._record_vote(message.sender, not message.reject)

    def _record_vote(self, voter: NodeId, granted: bool) -> None:
        result = self.tracker.record_vote(voter, granted)
        if result is VoteResult.LOST:
            self.become_follower(self.term, NOBODY)  # a rejection does not say which member leads
        elif result is VoteResult.WON:
            if self.role is Role.PRE_CANDIDATE:
                self._start_election(transfer=False)
            else:
                self.become_leader()

    # -- proposals (Raft paper §5.3) -----------------------------------------------------------
    #
    # A rejected proposal (ProposalDropped) is in no log and never will be. One that is not rejected can still be lost,
    # if its leader is deposed.

    def propose(self, entries: Sequence[Entry]) -> None:
        """Leader: number the entries, append and send them. Raises ProposalDropped, in which case none is appended."""
        self._check_accepts_proposals()
        size = 0
        has_change = False
        for entry in entries:
            size += len(entry.data)
            has_change |= entry.type is EntryType.CONF_CHANGE
        self._check_uncommitted_size(size)
        if has_change:
            entries = self._admit_conf_changes(entries)
        term, index = self.term, self.log.last_index
        numbered = []
        size = 0  # count again: a rejected membership change is now empty, and only appended bytes are subtracted later
        for entry in entries:
            index += 1
            size += len(entry.data)
            numbered.append(Entry(term, index, entry.type, entry.data))
        self._append_and_send(numbered, size)

    def propose_data(self, payloads: Sequence[bytes]) -> None:
        """Leader: the same for normal entries of our own clients. This is the hot path of every write, so it is kept
        short."""
        self._check_accepts_proposals()
        size = 0
        term, index = self.term, self.log.last_index
        numbered = []
        for data in payloads:
            index += 1
            size += len(data)
            numbered.append(Entry(term, index, EntryType.NORMAL, data))
        self._check_uncommitted_size(size)
        self._append_and_send(numbered, size)

    def _check_accepts_proposals(self) -> None:
        if self.lead_transferee:
            raise ProposalDropped("leadership transfer in progress")

    def _check_uncommitted_size(self, size_bytes: int) -> None:
        """The first proposal always fits, or a large one could never be made. Empty ones always fit too."""
        uncommitted = self.uncommitted.size_bytes
        if size_bytes and uncommitted and uncommitted + size_bytes > self.config.max_uncommitted_bytes:
            raise ProposalDropped("too many uncommitted proposals")
        unapplied = self.unapplied.size_bytes
        if size_bytes and unapplied and unapplied + size_bytes > self.config.max_unapplied_bytes:
            raise ProposalDropped("too many unapplied proposals")

    def _append_and_send(self, entries: list[Entry], size_bytes: int) -> None:
        """The followers write while our own disk writes; our copy counts for the quorum once it is on disk."""
        if size_bytes:
            self.uncommitted.add(entries[-1].index, size_bytes)
            self.unapplied.add(entries[-1].index, size_bytes)
        self.log.append(entries)
        self._bcast_append()

    def _on_propose(self, message: Message) -> None:
        if not message.entries:
            raise BadMessage(f"member {message.sender} forwarded a proposal without entries")
        self.propose(message.entries)

    def _forward_proposal(self, message: Message) -> None:
        """Follower: the leader does not respond. The entry appears in the log, or it does not."""
        if self.lead == NOBODY:
            raise ProposalDropped("no leader")
        self._send(Message(MessageType.PROP, self.lead, entries=message.entries))

    def _reject_proposal(self, message: Message) -> None:
        raise ProposalDropped("no leader")

    # -- log replication, leader's side (Raft paper §5.3; pipelining: thesis §10.2.2) ----------

    def _bcast_append(self) -> None:
        for peer in self.tracker.peers:
            self._send_append(peer)

    def _send_append(self, to: NodeId, if_empty: bool = True, only_commits: bool = False, empty: bool = False) -> bool:
        """Send the next entries to a member, or a snapshot if they are no longer in the log.

        Returns False if nothing could be sent. if_empty: also send an append without entries. It finds out where the
        logs match, and carries the commit index. only_commits: the latter is its only purpose. empty: send no entries.
        """
        progress = self.tracker.progress[to]
        if progress.paused:
            return False
        log = self.log
        prev = progress.next - 1
        entries: list[Entry] = []
        try:
            prev_term = log.term(prev)
            if progress.next <= log.last_index and not (empty or progress.inflights.full):
                entries = log.entries(progress.next, self.config.max_size_per_msg)
        except Compacted:
            return self._send_snapshot(to, progress)
        if not entries and not if_empty:
            return False
        self._send(
            Message(
                MessageType.APP,
                to,
                index=prev,
                log_term=prev_term,
                entries=entries,
                commit=log.committed,
                hint=NO_ACK if only_commits and not entries and progress.state is ProgressState.REPLICATE else 0,
                round=self.read_only.round,
                state_index=self.state_index,
                state_hash=self.state_hash,
            )
        )
        size = 0
        for entry in entries:
            size += len(entry.data) + ENTRY_HEADER_SIZE_BYTES
        progress.sent_entries(len(entries), size)
        progress.sent_commit = log.committed
        return True

    def _bcast_heartbeat(self) -> None:
        for peer in self.tracker.peers:
            self._send_heartbeat(peer)

    def _send_heartbeat(self, to: NodeId) -> None:
        """Heartbeats go out even while appends to the member are paused."""
        progress = self.tracker.progress[to]
        # Not beyond what the follower is known to have: later entries in its log may come from another leader.
        commit = min(progress.match, self.log.committed)
        self._send(
            Message(
                MessageType.HEARTBEAT,
                to,
                commit=commit,
                round=self.read_only.round,
                state_index=self.state_index,
                state_hash=self.state_hash,
            )
        )
        progress.sent_commit = max(progress.sent_commit, commit)

    def bcast_commit(self) -> None:
        """Send the commit index to followers that do not know it yet.

        Called just before messages are sent. Appends and heartbeats carry the commit index too, so under load this
        sends nothing more.
        """
        self.commit_advanced = False
        committed = self.log.committed
        for peer in self.tracker.peers:
            if self.tracker.progress[peer].can_commit_more(committed):
                self._send_append(peer, only_commits=True)

    def _on_append_resp(self, message: Message) -> None:
        progress = self.tracker.progress.get(message.sender)
        if progress is None:
            return  # the member has been removed
        progress.recent_active = True
        if message.reject:
            self._on_append_rejected(message, progress)
        else:
            self._on_append_accepted(message, progress)
        self._on_read_round(progress, message.round)

    def _on_append_rejected(self, message: Message, progress: Progress) -> None:
        next_probe = message.hint
        if message.log_term:
            # The follower's entry at `hint` has this term. Skip our entries of newer terms: they cannot match.
            next_probe, _ = self.log.find_conflict_by_term(message.hint, message.log_term)
        if progress.maybe_decrease(message.index, next_probe):
            if progress.state is ProgressState.REPLICATE:
                progress.become_probe()
            self._send_append(message.sender)

    def _on_append_accepted(self, message: Message, progress: Progress) -> None:
        if message.index > self.log.last_index:
            raise BadMessage(f"member {message.sender} acknowledged entry {message.index}, which does not exist")
        moved = progress.maybe_update(message.index)
        if not moved and not (progress.match == message.index and progress.state is ProgressState.PROBE):
            return
        if progress.state is ProgressState.PROBE:
            progress.become_replicate()
        elif progress.state is ProgressState.REPLICATE:
            progress.inflights.free_to(message.index)
        elif progress.match + 1 >= self.log.first_index:
            # The member can continue from the log, whether or not the snapshot has arrived.
            progress.become_probe()
            progress.become_replicate()
        elif progress.match >= progress.pending_snapshot:
            # It does not need that snapshot, but by now the log no longer reaches back to it: offer a newer one.
            progress.become_probe()
        if not self._after_progress() and progress.can_commit_more(self.log.committed):
            self._send_append(message.sender, only_commits=True)
        for _ in range(APPENDS_PER_ACK):
            if not self._send_append(message.sender, if_empty=False):
                break
        if message.sender == self.lead_transferee and progress.match == self.log.last_index:
            self._send(Message(MessageType.TIMEOUT_NOW, message.sender))

    def _on_heartbeat_resp(self, message: Message) -> None:
        progress = self.tracker.progress.get(message.sender)
        if progress is None:
            return
        progress.recent_active = True
        was_waiting, progress.waiting = progress.waiting, False
        if progress.match < self.log.last_index or progress.state is ProgressState.PROBE:
            # Its acknowledgement may still be in flight, or our last appends were lost. An append, even without
            # entries, makes the member report its position. Heartbeats overtake appends, so repeating the entries of a
            # probe at each response would flood a slow link.
            self._send_append(message.sender, empty=was_waiting and progress.state is ProgressState.PROBE)
        if message.sender == self.lead_transferee and progress.match == self.log.last_index:
            # It does not campaign: TIMEOUT_NOW was lost, or came while the member had a membership change to apply.
            self._send(Message(MessageType.TIMEOUT_NOW, message.sender))
        self._on_read_round(progress, message.round)

    def _after_progress(self) -> bool:
        """A member, perhaps this one, has more entries on disk. Returns True if that commits some."""
        if not self._maybe_commit():
            return False
        if self.read_only.held:
            self._release_held_reads()
        self.commit_advanced = True
        return True

    def _maybe_commit(self) -> bool:
        """Commit what a quorum has on disk, but only up to an entry of our own term (Raft paper §5.4.2)."""
        log = self.log
        index = self.tracker.committed()
        if index <= log.committed or log.term(index) != self.term:
            return False
        log.commit_to(index)
        self.uncommitted.free_to(index)
        return True

    def on_unreachable(self, node_id: NodeId) -> None:
        """Appends to the member were lost: stop streaming and find out what it has."""
        progress = self.tracker.progress.get(node_id)
        if self.role is Role.LEADER and progress is not None and progress.state is ProgressState.REPLICATE:
            progress.become_probe()

    # -- log replication, follower's side (Raft paper §5.3) ------------------------------------

    def _on_append(self, message: Message) -> None:
        _check_entries(message)
        self._follow_sender(message)
        log = self.log
        self._check_history(message.sender, message.index, message.log_term)
        if message.index < log.committed:
            # Late or repeated. If the last of the committed entries is the same, acknowledge all of them.
            for theirs in message.entries[: log.committed - message.index][-1:]:
                if theirs.index >= log.first_index and log.entries(theirs.index, 0)[0] != theirs:
                    raise HistoryConflict(message.sender, theirs.index)
            self._acknowledge(message, log.committed)
            return
        last_new = log.maybe_append(message.index, message.log_term, message.entries)
        if last_new is None:
            self._reject_append(message)
            return
        log.commit_to(min(message.commit, last_new))
        self._acknowledge(message, last_new)

    def _check_history(self, leader: NodeId, index: Index, term: Term) -> None:
        """A leader has every committed entry (Raft paper §5.4), unless a voter was restored from an old copy."""
        log = self.log
        if 0 < index <= log.committed and index >= log.first_index - 1 and not log.matches(index, term):
            raise HistoryConflict(leader, index)

    def _on_heartbeat(self, message: Message) -> None:
        self._follow_sender(message)
        self.log.commit_to(message.commit)
        self._send(Message(MessageType.HEARTBEAT_RESP, message.sender, round=message.round))

    def _follow_sender(self, message: Message) -> None:
        """Only the leader of this term can have sent the message."""
        if message.sender == self.removed_leader and message.sender not in self.tracker.voters:
            return  # it steps down when it has applied its removal, so its last messages must not delay the election
        if self.role is not Role.FOLLOWER:
            self.become_follower(self.term, NOBODY)
        self.election_elapsed = 0
        self.lead = message.sender

    def _acknowledge(self, message: Message, index: Index) -> None:
        if message.hint != NO_ACK:
            self._send_after_sync(Message(MessageType.APP_RESP, message.sender, index=index, round=message.round))

    def _reject_append(self, message: Message) -> None:
        """Report the highest index at which the logs may match, so that the leader skips whole terms."""
        hint = min(message.index, self.log.last_index)
        hint, hint_term = self.log.find_conflict_by_term(hint, message.log_term)
        # A rejection promises nothing, so it need not wait for the disk.
        self._send(
            Message(
                MessageType.APP_RESP,
                message.sender,
                index=message.index,
                log_term=hint_term,
                reject=True,
                hint=hint,
                round=message.round,
            )
        )

    # -- this node's own disk and state machine ------------------------------------------------

    def on_saved(self, hard_state: HardState | None) -> None:
        """The oldest save in progress is on disk. hard_state: what it contained.

        Only now does a candidate count its own vote, and a leader its own copy of the entries (thesis §10.2.1). A crash
        before this point could have lost them.
        """
        self.save_elapsed = 0
        self.log.finish_save()
        if self.role is Role.LEADER:
            if self.tracker.progress[self.id].maybe_update(self.log.durable):
                self._after_progress()
        elif (
            self.role is Role.CANDIDATE
            and hard_state is not None
            and (hard_state.term, hard_state.vote) == (self.term, self.id)
        ):
            self._record_vote(self.id, True)

    def on_applied(self, index: Index) -> None:
        self.log.applied_to(index)
        self.unapplied.free_to(index)

    # -- snapshots (Raft paper §7) -------------------------------------------------------------

    def _send_snapshot(self, to: NodeId, progress: Progress) -> bool:
        if not progress.recent_active:
            return False  # the member is not responding; a snapshot would only load the network
        try:
            snapshot = self.log.snapshot()
        except SnapshotUnavailable:
            return False  # the response to the next heartbeat leads here again
        assert snapshot.index, "entries were removed from the log, but no snapshot replaces them"
        conf = snapshot.conf_state
        if to not in {*conf.voters, *conf.learners}:
            return False  # older than the member, which would ignore it; a newer snapshot must be created first
        progress.become_snapshot(snapshot.index)
        self._send(Message(MessageType.SNAP, to, snapshot=snapshot))
        return True

    def on_snapshot_report(self, node_id: NodeId, ok: bool) -> None:
        """The snapshot for the member was delivered, or was not."""
        progress = self.tracker.progress.get(node_id)
        if self.role is not Role.LEADER or progress is None or progress.state is not ProgressState.SNAPSHOT:
            return
        if not ok:
            progress.pending_snapshot = 0
        progress.become_probe()
        # After a success, wait for the acknowledgement; after a failure, retry with the next heartbeat response.
        progress.waiting = True

    def _on_snapshot(self, message: Message) -> None:
        if message.snapshot is None:
            raise BadMessage(f"member {message.sender} sent a snapshot message without a snapshot")
        if message.snapshot.term > message.term:
            raise BadMessage(f"member {message.sender} sent a snapshot of a newer term than its own")
        self._follow_sender(message)
        self._check_history(message.sender, message.snapshot.index, message.snapshot.term)
        self._restore(message.sender, message.snapshot)
        self._acknowledge(message, self.log.committed)

    def _restore(self, sender: NodeId, snapshot: Snapshot) -> None:
        """Install the snapshot unless the log already has its entries. Its configuration takes effect immediately."""
        log = self.log
        if snapshot.index <= log.committed:
            return
        conf = snapshot.conf_state
        try:
            check(conf)
        except BadConfChange as e:
            raise BadMessage(f"member {sender} sent a snapshot with an invalid configuration: {e}") from e
        if self.id not in {*conf.voters, *conf.learners}:
            return  # not meant for this node, which would lose its own configuration
        if log.matches(snapshot.index, snapshot.term):
            log.commit_to(snapshot.index)
            return
        log.restore(snapshot)
        self.tracker.switch(conf, log.last_index + 1)

    # -- membership changes (thesis chapter 4) -------------------------------------------------

    def _admit_conf_changes(self, entries: Sequence[Entry]) -> list[Entry]:
        """A membership change that may not enter the log now becomes an empty normal entry."""
        admitted = []
        for k, entry in enumerate(entries):
            if entry.type is EntryType.CONF_CHANGE:
                if self._may_change_now(entry.data):
                    self.pending_conf_index = self.log.last_index + 1 + k
                else:
                    entry = Entry(0, 0)
            admitted.append(entry)
        return admitted

    def _may_change_now(self, data: bytes) -> bool:
        """One change at a time (thesis §4.1)."""
        try:
            decode_conf_change(data)
        except BadConfChange as e:
            raise ProposalDropped(f"invalid configuration change: {e}") from e
        return self.pending_conf_index <= self.log.applied

    def apply_conf_change(self, change: ConfChange) -> ConfState:
        """A committed change takes effect. Raises BadConfChange, in which case nothing changes."""
        if self.log.unstable.snapshot is not None:
            return self.tracker.conf  # that of the snapshot, which is newer than the change
        conf = apply_change(self.tracker.conf, change)
        if self.role is Role.LEADER:
            self._send_commit_to_old_members()
        # A new member most likely has an empty log. The first append, at the end of our log, costs one rejection, which
        # says where to start.
        old_voters = self.tracker.voters
        self.tracker.switch(conf, self.log.last_index + 1)
        if self.role is not Role.FOLLOWER and self.id not in self.tracker.voters:
            # Removed or demoted. A leader leads until the change is committed, and steps down now (thesis §4.2.2). A
            # candidate must not continue either: the others may still vote for it, and it would reject all proposals.
            self.become_follower(self.term, NOBODY)
        elif self.role is Role.LEADER:
            self._lead_new_configuration()
        elif self.lead in old_voters - self.tracker.voters:
            # The leader removed or demoted itself and steps down as well (thesis §4.2.2), so waiting for its heartbeats
            # to stop would only delay the election.
            self.removed_leader, self.lead = self.lead, NOBODY
            # The first voter campaigns at the next tick. The others wait a little, or they would split the votes.
            is_first = conf.voters[0] == self.id
            elapsed = self.randomized_election_timeout if is_first else self.config.election_ticks
            self.election_elapsed = max(self.election_elapsed, elapsed)
        return conf

    def _send_commit_to_old_members(self) -> None:
        """Last chance to announce that the change is committed: a removed follower is sent nothing afterwards, and a
        removed leader sends nothing. Without this, the remaining one of two voters could not win an election."""
        self.bcast_commit()
        for peer in self.tracker.peers:
            if self.tracker.progress[peer].paused:
                self._send_heartbeat(peer)

    def _lead_new_configuration(self) -> None:
        tracker = self.tracker
        if self.lead_transferee and self.lead_transferee not in tracker.voters:
            self.lead_transferee = NOBODY
        # With fewer voters, the existing acknowledgements and read confirmations may be a quorum now.
        self._after_progress()
        for peer in tracker.peers:
            # New members get an append even without entries: their rejection says what they need.
            self._send_append(peer, if_empty=not tracker.progress[peer].match)
        if self.read_only.waiting:
            self._respond_to_confirmed_reads()

    # -- leadership transfer (thesis §3.10) ----------------------------------------------------
    #
    # The leader rejects proposals, brings the target up to date and tells it to campaign immediately. After an election
    # timeout without success, it accepts proposals again.

    def transfer_leader(self, target: NodeId) -> None:
        """Leader: ignored if the target cannot lead or is the target already. A new target replaces the old one."""
        tracker = self.tracker
        if target == self.id or target not in tracker.voters or target == self.lead_transferee:
            return
        self.lead_transferee = target
        self.election_elapsed = 0  # the transfer has one election timeout from now
        progress = tracker.progress[target]
        if progress.match == self.log.last_index:
            self._send(Message(MessageType.TIMEOUT_NOW, target))
        else:
            self._send_append(target)

    def _on_transfer_leader(self, message: Message) -> None:
        self.transfer_leader(message.index)

    def forward_transfer(self, message: Message) -> None:
        """Follower: only the leader can transfer its leadership."""
        if self.lead != NOBODY:
            self._send(Message(MessageType.TRANSFER_LEADER, self.lead, index=message.index))

    def _on_timeout_now(self, message: Message) -> None:
        """The leader tells us to take over. A pre-vote is not needed, since the leader agrees."""
        if self._may_campaign():
            self._start_election(transfer=True)

    # -- linearizable reads (ReadIndex, thesis §6.4) -------------------------------------------

    def request_read(self, requester: NodeId, context: bytes) -> bool:
        """Leader: start a read. Returns False if too many are pending; this one is dropped then."""
        if self.read_only.full:
            return False
        if not self.committed_in_term:
            self.read_only.hold(requester, context)
            return True
        self._start_read(requester, context)
        return True

    def _start_read(self, requester: NodeId, context: bytes) -> None:
        index = self.log.committed
        if self.tracker.is_single_voter:
            self._respond_to_read(requester, index, context)  # this node alone is the quorum
            return
        self.read_only.open_round(index, requester, context)
        self.tracker.progress[self.id].read_round = self.read_only.round
        self._bcast_heartbeat()

    def _release_held_reads(self) -> None:
        """With the first committed entry of our term, we know everything that earlier leaders committed."""
        for requester, context in self.read_only.take_held():
            self._start_read(requester, context)

    def _on_read_round(self, progress: Progress, round_: int) -> None:
        """A member has responded to a message that carried this round, so it still followed us then."""
        if round_ > progress.read_round and self.role is Role.LEADER:
            progress.read_round = round_
            if self.read_only.waiting:
                self._respond_to_confirmed_reads()

    def _respond_to_confirmed_reads(self) -> None:
        for read in self.read_only.take_confirmed(self.tracker.confirmed_round()):
            self._respond_to_read(read.requester, read.index, read.context)

    def _respond_to_read(self, requester: NodeId, index: Index, context: bytes) -> None:
        if requester == self.id:
            self.read_states.append(ReadState(index, context))
        else:
            self._send(Message(MessageType.READ_INDEX_RESP, requester, index=index, context=context))

    def _on_read_index(self, message: Message) -> None:
        """A request with our term proves what a heartbeat response would: its sender was still in this term after the
        read began. If the two of us are a quorum, no round is needed (docs/internals/design.md)."""
        if self.committed_in_term and self.tracker.is_quorum_with(message.sender):
            self._respond_to_read(message.sender, self.log.committed, message.context)
        else:
            self.request_read(message.sender, message.context)

    def forward_read(self, context: bytes) -> None:
        """Follower or learner: ask the leader, which must be known. Only for reads of this node: the leader sends the
        response to it, and may count the request as this node's confirmation of the term."""
        self._send(Message(MessageType.READ_INDEX, self.lead, context=context))

    def _on_read_index_resp(self, message: Message) -> None:
        self.read_states.append(ReadState(message.index, message.context))


def _check_entries(message: Message) -> None:
    """Entries have no gaps, their terms never decrease, and none is newer than the sender's term."""
    index, term = message.index, message.log_term
    for entry in message.entries:
        index += 1
        if entry.index != index or entry.term < term:
            raise BadMessage(
                f"member {message.sender} sent entry {entry.index} of term {entry.term} "
                f"after entry {index - 1} of term {term}"
            )
        term = entry.term
    if term > message.term:
        raise BadMessage(f"member {message.sender} sent entries of a newer term than its own")


# -- which role handles which message ------------------------------------------------------
#
# A role ignores the messages that are not in its table: they are late, or meant for a role that this node no longer
# has. `step` handles vote requests itself, since every role handles them alike.

_ON_LEADER_MESSAGE: Final[Mapping[MessageType, Callable[[Raft, Message], None]]] = {
    MessageType.APP: Raft._on_append,
    MessageType.HEARTBEAT: Raft._on_heartbeat,
    MessageType.SNAP: Raft._on_snapshot,
}
"""For all roles but the leader's. A term has only one leader, and a message of a newer term has already made this
node a follower."""

_HANDLERS: Final[Mapping[Role, Mapping[MessageType, Callable[[Raft, Message], None]]]] = {
    Role.FOLLOWER: {
        **_ON_LEADER_MESSAGE,
        MessageType.PROP: Raft._forward_proposal,
        MessageType.READ_INDEX_RESP: Raft._on_read_index_resp,
        MessageType.TRANSFER_LEADER: Raft.forward_transfer,
        MessageType.TIMEOUT_NOW: Raft._on_timeout_now,
        MessageType.VOTE_RESP: Raft._learn_commit,
        MessageType.PRE_VOTE_RESP: Raft._learn_commit,
    },
    Role.PRE_CANDIDATE: {
        **_ON_LEADER_MESSAGE,
        MessageType.PROP: Raft._reject_proposal,
        MessageType.PRE_VOTE_RESP: Raft._on_vote_resp,
    },
    Role.CANDIDATE: {
        **_ON_LEADER_MESSAGE,
        MessageType.PROP: Raft._reject_proposal,
        MessageType.VOTE_RESP: Raft._on_vote_resp,
    },
    Role.LEADER: {
        MessageType.PROP: Raft._on_propose,
        MessageType.APP_RESP: Raft._on_append_resp,
        MessageType.HEARTBEAT_RESP: Raft._on_heartbeat_resp,
        MessageType.READ_INDEX: Raft._on_read_index,
        MessageType.TRANSFER_LEADER: Raft._on_transfer_leader,
    },
}
