"""Asks the peers for upper bounds on what a member that has lost its WAL may have promised them.

The member is offline, so it promises nothing new. Every vote that it cast went to a candidate that is still in that
term or a later one. Every entry that it acknowledged is in the log of the leader of the highest term, or will never be
committed. docs/internals/design.md has the whole argument.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Final, NamedTuple

from raftkv.errors import StartError
from raftkv.pb import peer_pb2
from raftkv.rpc.codes import RpcError
from raftkv.server.bootstrap.initial_cluster import REQUEST_TIMEOUT_S, Reply, ask_member
from raftkv.server.transport.link import calling
from raftkv.server.transport.protocol import BALLOT, HOW_TO_UPGRADE, TEXT_UNPROVEN, too_old

if TYPE_CHECKING:
    from collections.abc import Iterable

    from raftkv.rpc.tls.contexts import Tls
    from raftkv.server.transport.protocol import Identity

VERIFY_POLL_S: Final = 0.2
VERIFY_TIMEOUT_S: Final = 900.0
REPLACE: Final = "Replace this member: raftkv member replace"
_OR_REPLACE: Final = "Otherwise replace this member: raftkv member replace"
UNPROVEN_HINT: Final = (
    "Nothing was changed. That member has never met this one, or member/identity is lost. Start this member, so that "
    f"it can be called back at its peer URL and repairs itself. {_OR_REPLACE}"
)


class Unrepairable(StartError):
    """Neither waiting nor another peer would help."""


class NoQuorum(Unrepairable):
    """The other members cannot elect a leader without this one."""


class Promises(NamedTuple):
    term: int
    """The member has not voted in a later term."""
    last_index: int
    """It has acknowledged no later entry that can still be committed."""
    asked: frozenset[int]
    """The ids of the members that responded."""


def name_of(member: peer_pb2.MemberRecord) -> str:
    return member.name or f"{member.ID:x}"


async def survey(identity: Identity, members: Iterable[peer_pb2.MemberRecord], tls: Tls | None) -> Promises:
    """Ask these members, and all that they know of. Raises StartError unless all respond and the highest term has a
    leader."""
    replies: dict[int, Reply] = {}
    known = {each.ID: each for each in members}
    while unasked := [each for each in known.values() if each.ID not in (identity.member_id, *replies)]:
        results = await asyncio.gather(*(_ask(identity, each, tls) for each in unasked))
        if silent := [each for each in results if isinstance(each, str)]:
            raise StartError(
                f"the votes in the lost WAL are unknown until all other members respond, but {'; '.join(silent)}",
                _hint_for(silent[0], f"Start that member, or remove it from the cluster. {_OR_REPLACE}"),
            )
        for member, reply in zip(unasked, results, strict=True):
            assert isinstance(reply, Reply)
            replies[member.ID] = reply
            known |= {each.ID: each for each in reply.cluster.members}
    if replies and not any(_has_quorum_without(identity.member_id, each.cluster) for each in replies.values()):
        text = "the other members are no quorum, so they cannot tell which entries of the lost WAL were committed"
        hint = "Restart the surviving voter with --force-new-cluster, then add this member again: raftkv member add"
        raise NoQuorum(text, "" if all(known[each].isLearner for each in replies) else hint)
    term = max((each.probe.term for each in replies.values()), default=0)
    for member_id, (probe, cluster) in replies.items():
        if (probe.term, probe.leader) == (term, member_id) and _has_quorum_without(identity.member_id, cluster):
            if reason := too_old(probe.version):
                raise Unrepairable(f"the leader, {name_of(known[member_id])}, is too old: {reason}", HOW_TO_UPGRADE)
            return Promises(term, probe.last_index, frozenset(replies))
    raise StartError(f"the other members have no leader in term {term}", "Try again when `raftkv status` shows one")


def _has_quorum_without(member_id: int, cluster: peer_pb2.MembersResponse) -> bool:
    voters = {each.ID for each in cluster.members if not each.isLearner}
    return 2 * len(voters - {member_id}) > len(voters)


async def members_known_to(
    identity: Identity, member: peer_pb2.MemberRecord, tls: Tls | None
) -> Iterable[peer_pb2.MemberRecord]:
    """Asks that member, and no other at its address, for its member list. Raises StartError."""
    reply = await _ask(identity, member, tls)
    if isinstance(reply, str):
        hint = _hint_for(reply, "Nothing was changed. Try again")
        raise StartError(f"the sender of the snapshot must respond, but {reply}", hint)
    return reply.cluster.members


def _hint_for(reason: str, usual: str) -> str:
    return UNPROVEN_HINT if TEXT_UNPROVEN in reason else usual


async def _ask(identity: Identity, member: peer_pb2.MemberRecord, tls: Tls | None) -> Reply | str:
    """Its responses, or why there are none."""
    reply = await ask_member(identity, member, tls)
    return f"{name_of(member)} does not: {reply}" if isinstance(reply, str) else reply


async def verify_peer(identity: Identity, peer_id: int, url: str, index: int, tls: Tls | None) -> str:
    """Has the peer verify its store, in which `index` is applied. Returns why that failed, or an empty string.

    A member does so before it votes on a hash. Proposing its own hash starts no investigation.
    """
    loop = asyncio.get_running_loop()
    until_s = loop.time() + VERIFY_TIMEOUT_S
    request = peer_pb2.BallotRequest(kind=peer_pb2.BallotRequest.STATE, position=index)
    try:
        with calling(url, tls) as channel:
            while loop.time() < until_s:
                response = await channel.unary_future(
                    BALLOT, request.SerializeToString(), REQUEST_TIMEOUT_S, identity.metadata(peer_id)
                )
                ballot = peer_pb2.Ballot.FromString(response)
                if ballot.checksums != ballot.UNVERIFIED:
                    return "" if ballot.checksums == ballot.INTACT else "is corrupt too"
                if ballot.status != ballot.KNOWN:
                    break
                if request.is_vote:
                    await asyncio.sleep(VERIFY_POLL_S)
                request.is_vote, request.hash = True, ballot.hash
    except RpcError as failure:
        return f"did not verify its store: {failure}"
    return "did not verify its store"
