"""RawNode: one Raft node as the server uses it.

    event (tick, step, propose, ...) -> has_ready()? -> ready() -> do what it says -> advance_append, advance_apply

`raft` has the protocol. This module keeps track of each Ready: what was handed out, and what is being saved. The next
Ready may be taken while earlier ones are still being saved, so that disks and network work at the same time. Saves must
finish in order.

No method waits, and none may be called from two threads concurrently.
"""

from __future__ import annotations

import sys
from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass

from .confchange import encode_conf_change
from .config import Config, Rng
from .errors import BadMessage, ProposalDropped
from .progress import ProgressState
from .raft import Raft
from .storage import Storage
from .types import (
    NOBODY,
    ConfChange,
    ConfState,
    Entry,
    EntryType,
    Index,
    Message,
    MessageType,
    NodeId,
    Ready,
    Role,
    Snapshot,
    Term,
)


@dataclass(slots=True, frozen=True)
class PeerStatus:
    """A leader's view of a member."""

    match: Index
    next: Index
    state: ProgressState
    is_learner: bool
    recent_active: bool
    inflight_msgs: int
    inflight_bytes: int


@dataclass(slots=True, frozen=True)
class Status:
    """A copy of the node's state; it does not change later."""

    id: NodeId
    role: Role
    term: Term
    vote: NodeId
    lead: NodeId
    committed: Index
    applied: Index
    last_index: Index
    conf_state: ConfState
    lead_transferee: NodeId
    uncommitted_bytes: int
    saves_in_flight: int
    pending_reads: int
    progress: dict[NodeId, PeerStatus]
    """In order of id. Empty unless this node leads."""


class RawNode:
    __slots__ = ("_commit_overdue", "_hard", "_raft", "_saving", "_soft")

    def __init__(self, config: Config, storage: Storage, rng: Rng) -> None:
        """Starts as a follower with the state in storage. Raises BadConfig and WalCorrupt."""
        self._hard = storage.initial_state()[0]
        """As it was last handed out to be saved."""
        self._raft = Raft(config, storage, rng)
        self._soft = self._raft.soft_state
        self._commit_overdue = False
        """The commit index has changed, and since the last tick no entries were saved that it could go with."""
        self._saving: deque[Ready] = deque()
        """Handed out and not yet reported as saved, oldest first."""

    # -- events ----------------------------------------------------------------------------------

    def tick(self) -> None:
        """One tick of the server's clock has passed."""
        self._raft.tick()
        self._commit_overdue = self._raft.log.committed != self._hard.commit

    def campaign(self) -> None:
        """Start an election now if this node may."""
        self._raft.campaign()

    def pre_campaign(self) -> None:
        """Start a pre-vote now if this node may, even if `Config.pre_vote` is off."""
        self._raft.pre_campaign()

    def forget_leader(self) -> None:
        """The leader seems to be gone, so candidates get a response before the election timeout has passed."""
        self._raft.forget_leader()

    def propose(self, payloads: Sequence[bytes]) -> None:
        """Propose one log entry per payload, in this order. Raises ProposalDropped if none will enter the log.

        An accepted proposal can still be lost. It is committed once it appears in committed_entries. An empty payload
        is allowed, but looks there like the first entry of a new leader.

        The entries get the current term or are never appended, however long the network delays them. So they are
        certainly lost once an entry of a later term is committed without them.
        """
        if not payloads:
            return
        raft = self._raft
        if raft.role is Role.LEADER:
            raft.propose_data(payloads)
        else:
            self._propose_as_follower([Entry(0, 0, EntryType.NORMAL, data) for data in payloads])

    def propose_conf_change(self, change: ConfChange) -> None:
        """Propose a membership change. Raises ProposalDropped.

        If an earlier change is not applied yet, an empty normal entry is committed instead of this one.
        """
        entries = [Entry(0, 0, EntryType.CONF_CHANGE, encode_conf_change(change))]
        if self._raft.role is Role.LEADER:
            self._raft.propose(entries)
        else:
            self._propose_as_follower(entries)

    def _propose_as_follower(self, entries: list[Entry]) -> None:
        if not self._raft.term:
            raise ProposalDropped("no leader")
        message = Message(MessageType.PROP, self._raft.id, sender=self._raft.id, term=self._raft.term, entries=entries)
        self._raft.step(message)

    def step(self, message: Message) -> None:
        """Handle a message from another member.

        Raises BadMessage (close the connection) and WalCorrupt (stop this member).
        """
        raft = self._raft
        if message.to != raft.id or message.sender in (NOBODY, raft.id):
            raise BadMessage(f"a message from {message.sender} to {message.to} arrived at {raft.id}")
        try:
            raft.step(message)
        except ProposalDropped:
            # A proposal that another member forwarded. It gets no response: its client times out or retries.
            return

    def read_index(self, context: bytes) -> bool:
        """Ask for an index at which a read that starts now is linearizable. Ready.read_states has the response.

        Returns False if no leader is known or too many reads are pending on this node. Even after True, the request or
        its response can be lost; then retry.
        """
        raft = self._raft
        if raft.role is Role.LEADER:
            return raft.request_read(raft.id, context)
        if raft.lead == NOBODY:
            return False
        raft.forward_read(context)
        return True

    def transfer_leader(self, target: NodeId) -> None:
        """Transfer leadership. Ignored if the target cannot lead; aborted after an election timeout."""
        raft = self._raft
        if raft.role is Role.LEADER:
            raft.transfer_leader(target)
        else:
            raft.forward_transfer(Message(MessageType.TRANSFER_LEADER, raft.id, index=target))

    def apply_conf_change(self, change: ConfChange) -> ConfState:
        """A committed change is being applied. Call this before `advance_apply` of its entry.

        Raises BadConfChange, and changes nothing, if the change is impossible in the current configuration. Do not call
        it for a change that the state machine has rejected.
        """
        return self._raft.apply_conf_change(change)

    def report_unreachable(self, node_id: NodeId) -> None:
        """Messages to the member were lost."""
        self._raft.on_unreachable(node_id)

    def report_snapshot(self, node_id: NodeId, ok: bool) -> None:
        """The snapshot for the member was delivered, or was not. Must be called for every SNAP message."""
        self._raft.on_snapshot_report(node_id, ok)

    def set_state_hash(self, index: Index, state_hash: int) -> None:
        """Send this with all further appends and heartbeats: after applying index, our state has this hash."""
        self._raft.state_index = index
        self._raft.state_hash = state_hash

    # -- what is to be done ----------------------------------------------------------------------

    def has_ready(self) -> bool:
        """Whether ready() would contain anything. Takes constant time."""
        raft = self._raft
        hard, soft, log = self._hard, self._soft, raft.log
        return bool(
            raft.messages
            or raft.commit_advanced
            or raft.messages_after_sync
            or raft.read_states
            or log.has_committed
            or log.unstable.has_new
            or raft.term != hard.term
            or raft.vote != hard.vote
            or raft.lead != soft.lead
            or raft.role is not soft.role
            or self._commit_overdue
        )

    def ready(self) -> Ready:
        """All pending work. Each item is handed out once, so the caller must do it; see Ready."""
        raft = self._raft
        log = raft.log
        soft = None
        if raft.lead != self._soft.lead or raft.role is not self._soft.role:
            soft = self._soft = raft.soft_state
        if raft.commit_advanced:
            raft.bcast_commit()
        messages, raft.messages = raft.messages, []
        after_sync, raft.messages_after_sync = raft.messages_after_sync, []
        read_states, raft.read_states = raft.read_states, []
        committed: list[Entry] = []
        changes_conf = False
        if log.has_committed:
            committed = log.next_committed()
            changes_conf = EntryType.CONF_CHANGE in [entry.type for entry in committed]
        has_new = log.unstable.has_new
        must_sync = has_new or raft.term != self._hard.term or raft.vote != self._hard.vote or changes_conf
        if must_sync or self._commit_overdue or (after_sync and self._saving):
            ready = Ready(
                soft, None, [], None, committed, changes_conf, messages, after_sync, read_states, must_sync, True
            )
            self._begin_save(ready)
        else:
            # Everything is on disk already, so messages_after_sync may be sent immediately.
            ready = Ready(soft, None, [], None, committed, False, messages + after_sync, [], read_states)
        return ready

    def _begin_save(self, ready: Ready) -> None:
        hard = self._raft.hard_state
        if hard != self._hard or ready.apply_after_save:  # the same commit index may have been saved without a sync
            self._hard = ready.hard_state = hard
        self._commit_overdue = False
        ready.entries, ready.snapshot = self._raft.log.unstable.begin_save()
        self._saving.append(ready)

    # -- what has been done ----------------------------------------------------------------------

    def advance_append(self, ready: Ready) -> None:
        """Everything that this Ready and all earlier ones had to save is on disk and in Storage.

        A snapshot in it is installed and counts as applied. Does nothing for a Ready without needs_save.
        """
        if not ready.needs_save:
            return
        oldest = self._saving.popleft()
        assert oldest is ready, "saves must finish in the order of their Readys"
        self._raft.on_saved(ready.hard_state)

    def advance_apply(self, index: Index) -> None:
        """The committed entries up to index have been applied."""
        self._raft.on_applied(index)

    # -- state -----------------------------------------------------------------------------------

    @property
    def is_leader(self) -> bool:
        return self._raft.role is Role.LEADER

    @property
    def is_transferring(self) -> bool:
        """As leader: a leadership transfer is in progress, and proposals are rejected."""
        return self._raft.lead_transferee != NOBODY

    @property
    def is_quorum(self) -> bool:
        """This node is a quorum by itself: it leads, is the only voter, and has committed an entry of its term. So
        `committed` is a read index without asking other members."""
        raft = self._raft
        return raft.role is Role.LEADER and raft.tracker.is_single_voter and raft.committed_in_term

    @property
    def has_applied_all(self) -> bool:
        """Every entry that this node knows to be committed has been applied."""
        log = self._raft.log
        return log.applied == log.committed

    @property
    def can_change_conf(self) -> bool:
        """As leader: a membership change proposed now would enter the log."""
        raft = self._raft
        return raft.pending_conf_index <= raft.log.applied

    @property
    def is_transferee(self) -> bool:
        """As leader: the previous leader transferred its leadership to this node."""
        return self._raft.is_transferee

    @property
    def pending_snapshot(self) -> Snapshot | None:
        """Received and not yet reported as installed."""
        return self._raft.log.unstable.snapshot

    @property
    def lead(self) -> NodeId:
        """The leader, or 0 if unknown."""
        return self._raft.lead

    @property
    def term(self) -> Term:
        return self._raft.term

    @property
    def committed(self) -> Index:
        return self._raft.log.committed

    @property
    def last_index(self) -> Index:
        return self._raft.log.last_index

    @property
    def applied(self) -> Index:
        return self._raft.log.applied

    def entries_after(self, index: Index) -> list[Entry]:
        """The rest of the log, committed or not. Raises Compacted."""
        return self._raft.log.entries(index + 1, sys.maxsize)

    def status(self) -> Status:
        raft = self._raft
        progress: dict[NodeId, PeerStatus] = {}
        if self.is_leader:
            for node_id, p in raft.tracker.progress.items():
                progress[node_id] = PeerStatus(
                    p.match,
                    p.next,
                    p.state,
                    p.is_learner,
                    p.recent_active,
                    len(p.inflights),
                    p.inflights.size_bytes,
                )
        return Status(
            id=raft.id,
            role=raft.role,
            term=raft.term,
            vote=raft.vote,
            lead=raft.lead,
            committed=raft.log.committed,
            applied=raft.log.applied,
            last_index=raft.log.last_index,
            conf_state=raft.tracker.conf,
            lead_transferee=raft.lead_transferee,
            uncommitted_bytes=raft.uncommitted.size_bytes,
            saves_in_flight=len(self._saving),
            pending_reads=len(raft.read_only.held) + len(raft.read_only.waiting),
            progress=progress,
        )
