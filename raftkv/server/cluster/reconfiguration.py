"""Checks membership changes, proposes them one at a time, and responds when they are applied.

Raft allows one change at a time (thesis §4.1), so others wait in a queue: those of this member's clients, and on the
leader also those that followers forwarded. `membership.checks` decides whether the cluster would still have a quorum
after a change; `apply` carries it out.

An earlier change may invalidate a check. So a change is checked on arrival, when it leaves the queue, and, if it was
forwarded, by the leader. The leader replaces one that fails by the removal of member 0. That is applied as "member not
found", which tells the proposer that its change was rejected.
"""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, Final, NamedTuple, TypeAlias

from raftkv.raft.confchange import encode_conf_change
from raftkv.raft.errors import ProposalDropped
from raftkv.raft.types import NOBODY, EntryType, MessageType
from raftkv.server.callbacks import is_abandoned
from raftkv.server.errors import NotLeader, ProposalLost, RequestTimedOut, TooManyRequests
from raftkv.state.apply.errors import MalformedEntry
from raftkv.state.apply.member_change import MemberChange, decode_member_change, encode_member_change
from raftkv.state.membership import checks
from raftkv.state.membership.errors import MemberNotFound, MembershipError, TooManyLearners, UnhealthyCluster
from raftkv.state.membership.ids import added_member_id
from raftkv.state.membership.members import Member
from raftkv.system.garbage import detached

if TYPE_CHECKING:
    from raftkv.config.model import Config
    from raftkv.raft.types import Entry, Message
    from raftkv.server.callbacks import Context, Finish
    from raftkv.server.cluster.leadership import Leadership
    from raftkv.server.cluster.own_removal import OwnRemoval
    from raftkv.server.consensus.raft_node import RaftNode
    from raftkv.server.consensus.timeout_errors import TimeoutErrors
    from raftkv.server.transport.links import Links
    from raftkv.state.apply.results import Result
    from raftkv.state.membership.members import Members

MAX_WAITING: Final = 64
"""Limit for each of the two queues. More are rejected, or dropped if they were forwarded."""
NO_LEARNER_LIMIT: Final = (1 << 32) - 1

Operation: TypeAlias = "MemberChange.Operation.ValueType"


class _Change(NamedTuple):
    """A request from a client of this member."""

    arrived_s: float
    operation: Operation
    member_id: int
    peer_urls: tuple[str, ...]
    finish: Finish[Any]
    context: Any
    max_learners: int = NO_LEARNER_LIMIT


class Reconfiguration:
    def __init__(
        self,
        raft: RaftNode,
        members: Members,
        links: Links,
        timeout_errors: TimeoutErrors,
        leadership: Leadership,
        own_removal: OwnRemoval,
        config: Config,
    ) -> None:
        self._raft = raft
        self._own_id = raft.member_id
        self._rawnode = raft.core
        self._proposals = raft.proposals
        self._clock = raft.loop.time
        self._members = members
        self._links = links
        self._timeout_errors = timeout_errors
        self._leadership = leadership
        self._own_removal = own_removal
        self._transfer_term = 0
        """The last term in which this leader started a leadership transfer because it is being removed."""
        self._timeout_s = config.request_timeout_s
        self._strict = config.strict_reconfig_check
        self._max_learners = config.max_learners
        self._queue: deque[_Change] = deque()
        self._forwarded: deque[Callable[[], None]] = deque()
        """Each retries a membership change proposed by a follower. While another change is in flight, the core would
        replace it by an empty entry."""
        self._in_flight = 0
        """Batch number of this member's change that is in the log; 0 for none."""

    # --- client requests ----------------------------------------------------------------------------------------------

    def add(self, peer_urls: Sequence[str], is_learner: bool, finish: Finish[Context], context: Context) -> None:
        """`finish(context, result)` is called once, as for `RaftNode.propose`."""
        added_s = int(time.time())
        while self._members.was_removed(member_id := added_member_id(peer_urls, added_s)):
            added_s += 1  # it was added and removed within this second
        operation = MemberChange.ADD_LEARNER if is_learner else MemberChange.ADD
        urls = tuple(sorted(peer_urls))
        self._enqueue(_Change(self._clock(), operation, member_id, urls, finish, context, self._max_learners))

    def add_successor(
        self, member_id: int, peer_urls: Sequence[str], finish: Finish[Context], context: Context
    ) -> None:
        """Add a learner in place of a removed member. The cluster does not grow, so --max-learners does not apply."""
        urls = tuple(sorted(peer_urls))
        self._enqueue(_Change(self._clock(), MemberChange.ADD_LEARNER, member_id, urls, finish, context))

    def remove_lost(self, member_id: int, peer_urls: Sequence[str], finish: Finish[Context], context: Context) -> None:
        """Remove a member, and let the process at these URLs ask for `add_successor` later if that is interrupted."""
        urls = tuple(sorted(peer_urls))
        self._enqueue(_Change(self._clock(), MemberChange.REMOVE, member_id, urls, finish, context))

    def can_replace(self, member_id: int) -> bool:
        """See `checks.can_replace`."""
        links = self._connectivity(checks.STEADY_S, member_id)
        return not self._strict or checks.can_replace(self._members, member_id, links)

    def remove(self, member_id: int, finish: Finish[Context], context: Context) -> None:
        self._enqueue(_Change(self._clock(), MemberChange.REMOVE, member_id, (), finish, context))

    def promote(self, member_id: int, finish: Finish[Context], context: Context) -> None:
        """On the leader only: it knows how much of the log the learner has. A learner that is not ready is rejected;
        `Promotions` waits for it."""
        self._enqueue(_Change(self._clock(), MemberChange.PROMOTE, member_id, (), finish, context))

    def _rejection(self, change: _Change) -> Exception | None:
        """The reason why this change must not be proposed now, if there is one."""
        members, member_id, strict = self._members, change.member_id, self._strict
        links = self._connectivity(checks.STEADY_S, member_id)
        try:
            if change.operation == MemberChange.REMOVE:
                checks.check_remove(members, member_id, links, strict=strict)
            elif change.operation != MemberChange.PROMOTE:
                member = Member(member_id, change.peer_urls, is_learner=change.operation == MemberChange.ADD_LEARNER)
                checks.check_add(members, member, links, strict=strict)
                if member.is_learner and change.max_learners == 0:
                    return TooManyLearners()  # in an entry, 0 means no limit
            elif self._rawnode.is_leader:
                matches = {each: progress.match for each, progress in self._rawnode.status().progress.items()}
                checks.check_promote(members, member_id, matches, self._own_id, strict=strict)
            else:
                return NotLeader()
        except MembershipError as rejection:
            return detached(rejection)
        return None

    def _costs_quorum(self, forwarded: MemberChange) -> bool:
        """The leader's check of a follower's change. Any connection counts: the follower has checked their age."""
        member_id = forwarded.member.ID
        links = self._connectivity(0.0, member_id)
        try:
            if forwarded.operation == MemberChange.ADD:
                checks.check_add(self._members, Member(member_id, ()), links, strict=True)
            elif forwarded.operation == MemberChange.REMOVE and self._members.get(member_id) is not None:
                checks.check_remove(self._members, member_id, links, strict=True)
        except MembershipError:
            return True
        return False

    def _connectivity(self, steady_s: float, changed_id: int) -> checks.Links:
        connected = {each.id for each in self._members if self._links.reaches(each.id)}
        steady = self._timeout_errors.connected_for(steady_s, self._clock())
        if changed_id not in connected and self._links.can_send(changed_id):
            # It gets only small messages, but the quorum may depend on it. So the others alone decide its removal.
            return checks.Links(self._own_id, connected | {changed_id}, steady | {changed_id})
        return checks.Links(self._own_id, connected, steady)

    # --- one at a time ------------------------------------------------------------------------------------------------

    def _enqueue(self, change: _Change) -> None:
        if (rejection := self._rejection(change)) is not None:
            change.finish(change.context, rejection)
        elif len(self._queue) >= MAX_WAITING:
            change.finish(change.context, TooManyRequests())
        else:
            self._queue.append(change)
            self.propose_next(change.arrived_s)

    def _on_lost(self, change: _Change) -> None:
        """The change was lost with a leader. It is checked again: if that leader is down, it may cost the quorum."""
        rejection = RequestTimedOut() if is_abandoned(change.context) else self._rejection(change)
        if rejection is None:
            self._queue.appendleft(change)
        else:
            change.finish(change.context, rejection)

    def on_applied(self, _index: int) -> None:
        if self._queue or self._forwarded:  # deferred: the core does not know yet that this batch is applied
            self._raft.loop.call_soon(self.propose_next, self._clock())

    def propose_next(self, now: float) -> None:
        """Propose the next change if none is in progress. Called after every applied batch and with every tick. Changes
        that have waited for the request timeout fail."""
        while self._queue and now - self._queue[0].arrived_s >= self._timeout_s:
            late = self._queue.popleft()
            late.finish(late.context, self._timeout_errors.proposal_error(late.arrived_s, proposed=False))
        if self._in_flight and not self._proposals.is_waiting(self._in_flight):
            self._in_flight = 0  # applied, lost, or timed out
        while self._forwarded and self._may_change:
            self._forwarded.popleft()()
        while self._queue and not self._in_flight and self._reaches_leader and self._may_change:
            change = self._queue[0]
            if (rejection := self._rejection(change)) is not None:
                self._queue.popleft().finish(change.context, rejection)
                continue
            if change.operation == MemberChange.REMOVE:
                self._transfer_before_removing(change.member_id)
            if not self._rawnode.is_transferring:  # otherwise the next leader gets it
                self._propose(self._queue.popleft())
            return

    @property
    def _reaches_leader(self) -> bool:
        """Otherwise a change would be lost, and block the next ones until it has timed out."""
        return self._rawnode.is_leader or self._links.can_send(self._rawnode.lead)

    @property
    def _may_change(self) -> bool:
        """A follower does not know whether a change is in progress, so it forwards its own; the leader holds it."""
        return not self._rawnode.is_leader or self._rawnode.can_change_conf

    def _transfer_before_removing(self, member_id: int) -> None:
        """A leader that is being removed transfers leadership first, so that the next leader removes it. Otherwise the
        cluster would be without a leader until an election timeout has passed."""
        rawnode = self._rawnode
        # Only once per term: there may be no other member that can take over.
        if member_id == self._own_id and rawnode.is_leader and self._transfer_term != rawnode.term:
            self._transfer_term = rawnode.term
            self._leadership.start_transfer("before this member is removed")

    def _propose(self, change: _Change) -> None:
        finish, on_lost = partial(self._on_result, change), partial(self._on_lost, change)
        number = self._in_flight = self._proposals.register(self._rawnode.term, finish, change.context, on_lost)
        encoded = encode_member_change(
            self._own_id,
            number,
            change.operation,
            change.member_id,
            change.peer_urls,
            change.max_learners,
            is_strict=self._strict,
        )
        try:
            self._rawnode.propose_conf_change(encoded)
        except ProposalDropped:
            self._in_flight = 0
            self._proposals.fail_batch(number, ProposalLost())
        self._raft.wake()

    def _on_result(self, change: _Change, context: Any, result: Result) -> None:
        if isinstance(result, MemberNotFound) and (
            change.operation == MemberChange.ADD or self._members.get(change.member_id) is not None
        ):
            result = self._rejection(change) or UnhealthyCluster()  # the leader has rejected it
        if change.operation == MemberChange.REMOVE and change.member_id == self._own_id:
            self._own_removal.respond(change.finish, context, result)
        else:
            change.finish(context, result)

    def hold(self, message: Message, retry: Callable[[Message], None]) -> bool:
        """On the leader: whether this follower's message contains a change that cannot be proposed yet. It is then
        passed to `retry` later, or dropped if the queue is full, as if the network had lost it. Otherwise a change that
        would cost the quorum is replaced in the message."""
        if message.type is not MessageType.PROP:
            return False
        changes = [each for each in message.entries if each.type is EntryType.CONF_CHANGE]
        if not changes:
            return False
        if self._may_change:
            for each in changes:
                self._admit(each)
            return False
        if len(self._forwarded) < MAX_WAITING:
            self._forwarded.append(partial(retry, message))
        return True

    def _admit(self, entry: Entry) -> None:
        try:
            _, change = decode_member_change(entry.data)
        except MalformedEntry:
            return  # the core rejects it
        if self._rawnode.is_leader and change.is_strict and self._costs_quorum(change):
            rejected = encode_member_change(change.proposer, change.number, MemberChange.REMOVE, NOBODY)
            entry.data = encode_conf_change(rejected)
        elif change.operation == MemberChange.REMOVE:
            self._transfer_before_removing(change.member.ID)  # the core then rejects it: see `HeldProposals`

    def on_leader_changed(self) -> None:
        """Drop the changes that followers forwarded to this member as leader. Their proposers retry them."""
        self._forwarded.clear()

    def fail_all(self, error: Exception) -> None:
        queue, self._queue = self._queue, deque()
        for change in queue:
            change.finish(change.context, error)
