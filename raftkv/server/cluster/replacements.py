"""Replaces a member that has lost its data, at its own request.

The steps are those of `raftkv member replace`: `reconfiguration` removes the member and adds a learner, and the learner
asks for its promotion. The learner's id is derived from the removed one, so the member list alone shows which steps
remain after a crash. `server/bootstrap/lost_member.py` is the caller. `PeerService` has reached it at the peer URLs
that it names, so it is no second process with the settings of a member that is down.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from raftkv.pb import peer_pb2, rpc_pb2
from raftkv.rpc.codes import Code
from raftkv.server.callbacks import settle
from raftkv.server.errors import NodeError, Stopped
from raftkv.server.transport.link import PROBE_TIMEOUT_S
from raftkv.state.membership import checks
from raftkv.state.membership.errors import MembershipError
from raftkv.state.membership.ids import replaces_voter, successor_id

if TYPE_CHECKING:
    from raftkv.rpc.service import Call
    from raftkv.server.cluster.leader_calls import LeaderCalls, Status
    from raftkv.server.cluster.peer_manager import PeerManager
    from raftkv.server.cluster.reconfiguration import Reconfiguration
    from raftkv.server.consensus.raft_node import RaftNode

_log = logging.getLogger(__name__)

RETRY_S: Final = 0.5
_BY_ITSELF: Final = "It tries again by itself"


class _Refused(Exception):
    """The text says why, and what to do."""


class Replacements:
    def __init__(
        self,
        raft: RaftNode,
        peer_manager: PeerManager,
        reconfiguration: Reconfiguration,
        leader_calls: LeaderCalls,
        has_heard_since: Callable[[int, float], bool],
        status_of: Callable[[Exception], Status],
    ) -> None:
        """`has_heard_since`: see `PeerService`."""
        self._raft = raft
        self._members = peer_manager.members
        self._links = peer_manager.links
        self._reconfiguration = reconfiguration
        self._leader_calls = leader_calls
        self._has_heard_since = has_heard_since
        self._status_of = status_of
        self._in_flight: set[int] = set()
        """The ids of lost members."""

    # --- for a member that has lost its data --------------------------------------------------------------------------

    def on_request(self, call: Call, request: peer_pb2.ReplaceRequest) -> None:
        """Responds when the learner is added. The work continues if the caller is gone. FAILED_PRECONDITION means
        that nothing was changed."""
        lost_id = request.lost.ID
        if self._members.get(lost_id) is None and not self._members.was_removed(lost_id):
            call.fail(Code.FAILED_PRECONDITION, f"there is no member {lost_id:x}. {_BY_ITSELF}")
        elif lost_id in self._in_flight:
            call.fail(Code.ABORTED, f"an earlier request is still in progress. {_BY_ITSELF}")
        else:
            self._in_flight.add(lost_id)
            self._raft.lifecycle.spawn(self._serve(call, request.lost))

    async def _serve(self, call: Call, lost: peer_pb2.MemberRecord) -> None:
        try:
            await self._replace(lost)
        except _Refused as refusal:
            call.fail(Code.FAILED_PRECONDITION, str(refusal))
        except (MembershipError, NodeError) as failure:
            call.fail(Code.ABORTED, f"{self._status_of(failure)[1]}. {_BY_ITSELF}")
        else:
            call.reply(b"")
        finally:
            self._in_flight.discard(lost.ID)

    async def _replace(self, lost: peer_pb2.MemberRecord) -> None:
        # A leader without a quorum would leave the removal in its log, for when the old data has perhaps returned.
        try:
            await self._result(self._raft.linearizable)
        except NodeError:
            raise _Refused("the other members have no quorum. Start any that are down") from None
        fields, new_id = {"lost_member_id": f"{lost.ID:x}"}, successor_id(lost.ID, is_learner=lost.isLearner)
        if not self._members.was_removed(lost.ID):
            self._check_lost(lost)
            await self._result(partial(self._reconfiguration.remove_lost, lost.ID, lost.peerURLs))
            _log.warning("removed a member that has lost its data", extra={"kv": fields})
        elif self._members.get(new_id) is None and self._members.vacated.get(lost.ID) != tuple(sorted(lost.peerURLs)):
            raise _Refused(f"member {lost.ID:x} was removed. To add it again: raftkv member add")
        if self._members.get(new_id) is None:
            await self._result(partial(self._reconfiguration.add_successor, new_id, lost.peerURLs))
            _log.info("added a learner in place of a lost member", extra={"kv": fields | {"member": f"{new_id:x}"}})

    def _check_lost(self, lost: peer_pb2.MemberRecord) -> None:
        member = self._members.get(lost.ID)
        if member is None or set(member.peer_urls) != set(lost.peerURLs):
            raise _Refused(f"the peer URLs of member {lost.ID:x} have changed. {_BY_ITSELF}")
        if (
            self._raft.member_id == lost.ID
            or self._has_heard_since(lost.ID, self._raft.loop.time() - PROBE_TIMEOUT_S)
            or self._links.can_send(lost.ID)
            or any(lost.ID in (link.reaches or ()) for link in self._links)
        ):
            raise _Refused(f"member {lost.ID:x} is still connected. If two processes have the same name, stop one")
        if not self._reconfiguration.can_replace(lost.ID):
            raise _Refused(
                f"too few of the other members have been connected for {checks.STEADY_S:g} s. Start any that are down"
            )

    # --- on the new member --------------------------------------------------------------------------------------------

    async def await_promotion(self) -> None:
        """Returns at once unless this member is a learner in the place of a voter. Raises the reason if it stops."""
        own_id, stopped = self._raft.member_id, self._raft.lifecycle.stopped
        request = rpc_pb2.MemberPromoteRequest(ID=own_id).SerializeToString()
        logged = ""
        while (own := self._members.get(own_id)) and own.is_learner and replaces_voter(own_id, self._members.removed):
            try:
                await self._result(partial(self._leader_calls.call, peer_pb2.ForwardRequest.PROMOTE, request))
                _log.info("this member was promoted, and votes in place of the lost one")
                await self._result(self._raft.linearizable)
            except (MembershipError, NodeError) as failure:
                if logged != (reason := self._status_of(failure)[1]):
                    logged = reason
                    _log.info("this member is not promoted yet, retrying", extra={"kv": {"reason": reason}})
                await asyncio.wait((stopped,), timeout=RETRY_S)
            if stopped.done():
                raise stopped.result() or Stopped

    async def _result(self, start: Callable[[Any, Any], None]) -> None:
        """Call `start(callback, context)`, and raise the result if it is an error."""
        if self._raft.lifecycle.stopped.done():
            raise Stopped
        result: asyncio.Future[object] = self._raft.loop.create_future()
        start(settle, result)
        if isinstance(outcome := await result, Exception):
            raise outcome
