"""Applies a membership change: a ConfChange of Raft that has a MemberChange as its context.

Raft must know which members vote; `raftkv.state.membership` keeps their names and URLs. One entry changes both in one
transaction. If either part is impossible, the whole change is rejected, and nothing has changed.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING, Final

from google.protobuf.message import DecodeError

from raftkv.pb import peer_pb2, rpc_pb2
from raftkv.raft.confchange import apply_change, decode_conf_change
from raftkv.raft.errors import BadConfChange
from raftkv.raft.types import ConfChange, ConfChangeType
from raftkv.state.apply.errors import MalformedEntry
from raftkv.state.membership.errors import ImpossibleChange, TooManyLearners
from raftkv.state.membership.members import Member, Members

if TYPE_CHECKING:
    from raftkv.raft.types import ConfState
    from raftkv.storage.backend.handles import WriteTxn

MemberChange = peer_pb2.MemberChange


_ADDITIONS: Final = (MemberChange.ADD, MemberChange.ADD_LEARNER)

_FOR_RAFT: Final[dict[int, ConfChangeType]] = {
    MemberChange.ADD: ConfChangeType.ADD_VOTER,
    MemberChange.ADD_LEARNER: ConfChangeType.ADD_LEARNER,
    MemberChange.REMOVE: ConfChangeType.REMOVE,
    MemberChange.PROMOTE: ConfChangeType.ADD_VOTER,
}


def encode_member_change(
    proposer: int,
    number: int,
    operation: MemberChange.Operation.ValueType,
    member_id: int,
    peer_urls: Iterable[str] = (),
    max_learners: int = 0,
    *,
    is_strict: bool = False,
) -> ConfChange:
    """The change to propose. Its result is in the `Applied` with this proposer and number.

    operation: MemberChange.ADD, ADD_LEARNER, REMOVE or PROMOTE; the first two need peer URLs, and so does the removal
    of a lost member that is to be replaced. max_learners: the limit for ADD_LEARNER, or 0 for none.
    """
    member = peer_pb2.MemberRecord(
        ID=member_id, peerURLs=sorted(peer_urls), isLearner=operation == MemberChange.ADD_LEARNER
    )
    context = MemberChange(
        proposer=proposer,
        number=number,
        operation=operation,
        member=member,
        max_learners=max_learners,
        is_strict=is_strict,
    )
    return ConfChange(_FOR_RAFT[operation], member_id, context.SerializeToString())


def decode_member_change(data: bytes) -> tuple[ConfChange, MemberChange]:
    """Decode an entry's data. Raises MalformedEntry if it is not a change, or if its two parts do not match."""
    try:
        change = decode_conf_change(data)
        request = MemberChange.FromString(change.context)
    except (BadConfChange, DecodeError) as failure:
        raise MalformedEntry(f"a membership change of {len(data)} bytes cannot be read") from failure
    if request.operation not in _FOR_RAFT:
        raise MalformedEntry(f"a membership change has the unknown operation {request.operation}: upgrade this raftkv")
    # Raft ignores a change of member 0, but the list of members would still get a new one.
    adds_zero = request.operation in _ADDITIONS and not request.member.ID
    if adds_zero or change.type is not _FOR_RAFT[request.operation] or change.node_id != request.member.ID:
        raise MalformedEntry(
            f"a membership change contradicts itself: {change.type.name} of {change.node_id:x} for Raft, but operation "
            f"{request.operation} on member {request.member.ID:x} for the member list"
        )
    return change, request


def change_members(
    txn: WriteTxn, members: Members, conf_state: ConfState, change: ConfChange, request: MemberChange
) -> tuple[ConfState, bytes]:
    """Apply a decoded change. Returns the new configuration of Raft, and the response body without its header.

    Raises MembershipError, in which case nothing changes. ImpossibleChange is one of them: Raft cannot make the change.
    """
    is_learner = request.operation == MemberChange.ADD_LEARNER
    member = Member(request.member.ID, tuple(request.member.peerURLs), is_learner=is_learner)
    if request.operation == MemberChange.REMOVE:
        members.check_remove(member.id)
        after = _next_conf_state(conf_state, change)
        members.remove(txn, member.id, member.peer_urls)
        return after, members_body(members)
    if request.operation == MemberChange.PROMOTE:
        members.check_promote(member.id)
        after = _next_conf_state(conf_state, change)
        members.promote(txn, member.id)
        return after, members_body(members)
    members.check_add(member)
    if is_learner and request.max_learners and sum(each.is_learner for each in members) >= request.max_learners:
        raise TooManyLearners
    after = _next_conf_state(conf_state, change)
    members.add(txn, member)
    newcomer = members.get(member.id)
    assert newcomer is not None
    response = rpc_pb2.MemberAddResponse(member=newcomer.to_message(), members=[each.to_message() for each in members])
    return after, response.SerializeToString()


def members_body(members: Members) -> bytes:
    """The list of members as field 2. Only the response to an addition has it in another field."""
    return rpc_pb2.MemberListResponse(members=[each.to_message() for each in members]).SerializeToString()


def _next_conf_state(conf_state: ConfState, change: ConfChange) -> ConfState:
    try:
        return apply_change(conf_state, change)
    except BadConfChange as impossible:
        raise ImpossibleChange(str(impossible)) from impossible
