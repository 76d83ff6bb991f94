"""Cluster membership."""

from __future__ import annotations

from typing import TYPE_CHECKING

from raftkv.client._methods import (
    LOCAL_MEMBER_LIST,
    MEMBER_ADD,
    MEMBER_LIST,
    MEMBER_PROMOTE,
    MEMBER_REMOVE,
    MEMBER_UPDATE,
)
from raftkv.client._values import Member
from raftkv.pb import rpc_pb2

if TYPE_CHECKING:
    from raftkv.client._aio.calls import AsyncCalls


class AsyncMembers:
    """Cluster membership. Available as `client.members`."""

    def __init__(self, calls: AsyncCalls) -> None:
        self._calls = calls

    async def list(self, *, serializable: bool = False) -> tuple[Member, ...]:
        """All members.

        `serializable`: read the member's local list, which works without a leader but may be stale.
        """
        method = LOCAL_MEMBER_LIST if serializable else MEMBER_LIST
        response = await self._calls.call(method, rpc_pb2.MemberListRequest(linearizable=not serializable))
        return tuple(map(_member, response.members))

    async def add(self, *peer_urls: str, learner: bool = False) -> Member:
        """Add a member, which must then be started. A `learner` does not vote until it is promoted."""
        response = await self._calls.call(MEMBER_ADD, rpc_pb2.MemberAddRequest(peerURLs=peer_urls, isLearner=learner))
        return _member(response.member)

    async def remove(self, member_id: int) -> None:
        """Remove a member. Raises NotFound."""
        await self._calls.call(MEMBER_REMOVE, rpc_pb2.MemberRemoveRequest(ID=member_id))

    async def update(self, member_id: int, *peer_urls: str) -> None:
        """Change a member's peer URLs. Raises NotFound."""
        await self._calls.call(MEMBER_UPDATE, rpc_pb2.MemberUpdateRequest(ID=member_id, peerURLs=peer_urls))

    async def promote(self, member_id: int) -> None:
        """Promote a learner to a voter. Raises Refused until it has caught up."""
        await self._calls.call(MEMBER_PROMOTE, rpc_pb2.MemberPromoteRequest(ID=member_id))


def _member(message: rpc_pb2.Member) -> Member:
    return Member(message.ID, message.name, tuple(message.peerURLs), tuple(message.clientURLs), message.isLearner)
