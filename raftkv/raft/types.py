"""The data types of Raft: entries, messages, hard state, configurations, and Ready.

They only hold data. `raftkv.raft.codec` encodes them, except for a configuration change, which is the data of an entry
and is encoded in `confchange`.

No value is changed after it has been passed on. The types that are created often are nevertheless not frozen, because a
frozen dataclass takes three times as long to create.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from enum import Enum, IntEnum
from typing import Final, NamedTuple, TypeAlias

NodeId: TypeAlias = int
"""Id of a member, 64 bits. 0 means "none"."""
Term: TypeAlias = int
"""Election term. Never decreases on a node; 0 before the first election."""
Index: TypeAlias = int
"""Position in the log. The first entry of a cluster has index 1; 0 is the position before it."""

NOBODY: Final[NodeId] = 0
"""No member: for instance, no known leader, or no vote in this term."""
UNLIMITED: Final = (1 << 64) - 1
"""A size limit that is never reached, and the commit index of an empty set of voters."""

ENTRY_HEADER_SIZE_BYTES: Final = 21
"""Size of an entry without its data, on the wire and in every size limit of this package."""


class EntryType(IntEnum):
    NORMAL = 0
    """Data for the state machine. An entry without data is the first one of a new leader."""
    CONF_CHANGE = 1
    """An encoded `ConfChange`. It takes effect when it is applied."""


@dataclass(slots=True)
class Entry:
    term: Term
    index: Index
    type: EntryType = EntryType.NORMAL
    data: bytes = b""

    def size_bytes(self) -> int:
        return len(self.data) + ENTRY_HEADER_SIZE_BYTES


class HardState(NamedTuple):
    """What a node must remember after a crash, apart from its log (Raft paper, figure 2)."""

    term: Term = 0
    vote: NodeId = NOBODY
    """The candidate that got this node's vote in `term`. It is on disk before the vote is sent."""
    commit: Index = 0
    """Saves work after a restart. It may be old: safety does not depend on it."""


class ConfState(NamedTuple):
    """The members and their roles. Each tuple of ids is sorted and has no duplicates."""

    voters: tuple[NodeId, ...] = ()
    learners: tuple[NodeId, ...] = ()
    """Receive the log and do not vote. No member is a voter and a learner at the same time."""


class ConfChangeType(IntEnum):
    ADD_VOTER = 0
    """Adds a voter or promotes a learner. A promoted learner keeps its progress."""
    REMOVE = 1
    ADD_LEARNER = 2
    """Adds a learner or demotes a voter."""


class ConfChange(NamedTuple):
    """A proposed membership change."""

    type: ConfChangeType
    node_id: NodeId
    """0 changes nothing. A change that was rejected when it was applied is recorded like this."""
    context: bytes = b""
    """Not read by this package. It holds names, URLs and the request id for `raftkv.state.membership`."""


@dataclass(slots=True)
class Snapshot:
    """The state machine after the entry at `index`. It replaces the log up to there."""

    index: Index
    term: Term
    conf_state: ConfState
    data: bytes = b""
    """Not read by this package. It tells the receiver how to get the database, and is small."""


class MessageType(IntEnum):
    PROP = 0
    """entries: a proposal that a follower forwards to the leader."""
    APP = 1
    """AppendEntries. entries: those after (index, log_term). commit: the leader's commit index."""
    APP_RESP = 2
    """index: the logs match up to here. With reject, `index` was rejected; hint and log_term say where to try next."""
    VOTE = 3
    """RequestVote. (index, log_term): the candidate's last entry."""
    VOTE_RESP = 4
    """reject: the vote was denied. (commit, log_term): the voter's newest committed entry."""
    PRE_VOTE = 5
    """Asks for a vote in `term` without starting that term (thesis §9.6)."""
    PRE_VOTE_RESP = 6
    """Like VOTE_RESP."""
    HEARTBEAT = 7
    """commit: the receiver may commit up to here. Never more than it is known to have."""
    HEARTBEAT_RESP = 8
    SNAP = 9
    """InstallSnapshot."""
    READ_INDEX = 10
    """context: a read on a follower that needs a read index."""
    READ_INDEX_RESP = 11
    """index, context: the response to READ_INDEX."""
    TRANSFER_LEADER = 12
    """A follower asks the leader to transfer its leadership to the member with the id `index`."""
    TIMEOUT_NOW = 13
    """Start an election immediately, without a pre-vote (thesis §3.10)."""


@dataclass(slots=True)
class Message:
    """A message between two members. MessageType says which fields each type uses; the others stay empty."""

    type: MessageType
    to: NodeId
    sender: NodeId = NOBODY
    term: Term = 0
    """The sender's term. In a pre-vote and in its grant, the term of the possible election. 0: valid in every term."""
    index: Index = 0
    log_term: Term = 0
    entries: Sequence[Entry] = ()
    commit: Index = 0
    reject: bool = False
    hint: Index = 0
    """In a rejected append: the highest index at which the logs may match. log_term is the follower's term there.
    In an append: `raft.NO_ACK`, or 0."""
    round: int = 0
    """The leader's ReadIndex round. Responses repeat it: a response with n confirms all rounds up to n."""
    transfer: bool = False
    """In a vote request: the leader ordered this election, so members do not defend that leader against it."""
    context: bytes = b""
    snapshot: Snapshot | None = None
    state_index: Index = 0
    state_hash: int = 0
    """The sender's state machine had this 64-bit hash after applying `state_index`. Both are 0 if unknown. The server
    compares them; the protocol does not use them."""


class Role(Enum):
    FOLLOWER = "follower"
    PRE_CANDIDATE = "pre-candidate"
    CANDIDATE = "candidate"
    LEADER = "leader"


class SoftState(NamedTuple):
    """State that is of interest outside, but is not saved."""

    lead: NodeId
    role: Role


@dataclass(slots=True, frozen=True)
class ReadState:
    """The read with this `context` may be served once `index` is applied."""

    index: Index
    context: bytes


@dataclass(slots=True)
class Ready:
    """The work that the caller of RawNode must do now:

    1. Send `messages`, at any time.
    2. If `needs_save`: save `snapshot`, then `entries`, then `hard_state`, with an fsync if `must_sync`, and pass the
       same to Storage. Saves must finish in the order of their Readys. Then call `RawNode.advance_append(ready)` and
       send `messages_after_sync`.
    3. Apply `committed_entries`, then call `RawNode.advance_apply(last index)`.
    4. Serve each read in `read_states` once its index is applied.

    Steps 1, 3 and 4 need not wait for step 2, with one exception: `apply_after_save`. The next Ready may be taken while
    saves are still in progress.
    """

    soft_state: SoftState | None = None
    """Set if it has changed."""
    hard_state: HardState | None = None
    """Set if it must be saved. If only the commit index has changed, it is saved with the next entries or after the
    next tick."""
    entries: list[Entry] = field(default_factory=list)
    """To be saved. They replace everything saved before from the index of the first one on."""
    snapshot: Snapshot | None = None
    """To be installed in place of the log and the state machine. Counts as applied once it is saved."""
    committed_entries: list[Entry] = field(default_factory=list)
    """To be applied. They are committed and on this node's disk. Each is handed out exactly once."""
    apply_after_save: bool = False
    """One of `committed_entries` changes the membership: apply them only when this Ready is saved. Otherwise a node
    could forget after a power loss that a member was removed, and wait for the vote of a machine that is gone."""
    messages: list[Message] = field(default_factory=list)
    messages_after_sync: list[Message] = field(default_factory=list)
    """Votes, vote requests and acknowledgements. Sent before the save, they could be forgotten in a crash."""
    read_states: list[ReadState] = field(default_factory=list)
    must_sync: bool = False
    """Entries, term, vote or snapshot have changed, or `apply_after_save` is set."""
    needs_save: bool = False
    """advance_append must be called for this Ready."""
