"""Detects members whose state differs although they applied the same entries.

Every append and heartbeat carries the sender's applied index and its state hash at that index. Each member compares
that with its own hash at the same index. If they differ, one of the two is wrong, because of a bug or faulty memory,
and the other members decide which. The member in the minority must stop before it serves another request.
"""

from __future__ import annotations

import asyncio
import logging
from typing import TYPE_CHECKING, Final

from raftkv.pb import peer_pb2, rpc_pb2
from raftkv.server.errors import Diverged, NodeError
from raftkv.server.transport import PeerCallError
from raftkv.server.transport.protocol import DIVERGED, STATE_HASHES
from raftkv.state.apply import CORRUPT, Kind, first_difference

if TYPE_CHECKING:
    from raftkv.server.consensus.raft_node import RaftNode
    from raftkv.server.transport import Links
    from raftkv.server.transport.link import Link
    from raftkv.state.apply import Alarms, Applier, Result

_log = logging.getLogger(__name__)

REQUEST_TIMEOUT_S: Final = 2.0
DECIDE_TIMEOUT_S: Final = 2.0
"""How long to keep polling members that have not applied the entry yet. A member must not serve a wrong state for long,
and must not stop only because a peer is slow."""
RETRY_S: Final = 0.05
MIN_INTERVAL_S: Final = 1.0
"""Minimum time between two investigations. Otherwise every message from a diverged peer would start one."""
MAX_LOOKBACK: Final = 4096
"""How many entries to look back for the first that differs."""
ALARM_RETRY_S: Final = 0.5


class Divergence:
    """Call `check` for every message with a state hash, and `on_applied` after every batch."""

    def __init__(self, raft: RaftNode, applier: Applier, alarms: Alarms, links: Links) -> None:
        self._raft = raft
        self._applier = applier
        self._alarms = alarms
        self._links = links
        self._later: dict[int, tuple[int, int]] = {}
        """Member -> its newest (index, hash) that this member has not applied yet."""
        self._investigating = False
        self.checked = 0
        """Number of comparisons."""
        self.differed = 0
        """Comparisons that found a difference."""

    def check(self, sender: int, index: int, state_hash: int) -> None:
        own = self._applier.hashes.at(index)
        if own is not None:
            self._compare(sender, index, state_hash, own)
        elif index > self._applier.index:
            self._later[sender] = (index, state_hash)

    def on_applied(self, index: int) -> None:
        if self._later:
            for sender in [each for each, (reported, _) in self._later.items() if reported <= index]:
                self.check(sender, *self._later.pop(sender))

    def _compare(self, sender: int, index: int, theirs: int, ours: int) -> None:
        self.checked += 1
        if theirs != ours:
            self.differed += 1
            self.investigate(sender, index)

    # --- deciding which member is wrong -------------------------------------------------------------------------------

    def investigate(self, other: int, index: int) -> None:
        """This member and `other` differ at `index`. Find out whether this one is wrong."""
        if not self._investigating:
            self._investigating = True
            fields = {"other": f"{other:x}", "index": index}
            _log.error("state hash mismatch with peer, checking with all members", extra={"kv": fields})
            self._raft.lifecycle.spawn(self._investigate(other, index))

    async def _investigate(self, other: int, index: int) -> None:
        try:
            own = self._applier.hashes.at(index)
            if own is None or await self._majority_agrees(own, index, other):
                if own is not None:  # else the entry is too old to compare
                    await self._broadcast(other, index)
                await asyncio.sleep(MIN_INTERVAL_S)
                self._investigating = False
                return
            first = await self._first_difference(other, index)
        except Exception as failure:
            # As long as this member may be wrong, it must not serve.
            _log.error("state hash comparison failed, stopping member", extra={"kv": {"error": str(failure)}})
            first = index
        await self._broadcast(self._raft.member_id, first)
        self._raft.lifecycle.end(_diverged(self._raft.member_id, first))

    async def _majority_agrees(self, own: int, index: int, other: int) -> bool:
        """Whether a majority has the same hash as this member.

        Members that have not applied the entry or do not respond are polled again. Otherwise a diverged member could
        make a correct one stop, although a third, slower one would have confirmed it.
        """
        loop = asyncio.get_running_loop()
        deadline_s = loop.time() + DECIDE_TIMEOUT_S
        while True:
            reported = await self._fetch_all_hashes(index, index)
            voters = self._raft.voters()
            votes = [reported.get(each) for each in voters if each not in (self._raft.member_id, other)]
            agree = (self._raft.member_id in voters) + votes.count([own])
            undecided = sum(not hashes for hashes in votes)
            if agree > len(voters) // 2:
                return True
            if agree + undecided <= len(voters) // 2 or loop.time() >= deadline_s:
                return False
            await asyncio.sleep(RETRY_S)

    async def _first_difference(self, other: int, index: int) -> int:
        first = max(self._applier.hashes.span()[0], index - MAX_LOOKBACK)
        begin, ours = self._applier.hashes.between(first, index)
        link = self._links.get(other)
        if link is None:
            return index
        theirs = await self._fetch_hashes(link, begin, index)
        if theirs is None:
            return index
        return first_difference((begin, ours), theirs) or index

    async def _fetch_all_hashes(self, first: int, last: int) -> dict[int, list[int]]:
        links = list(self._links)
        responses = await asyncio.gather(*(self._fetch_hashes(link, first, last) for link in links))
        return {
            link.peer_id: response[1] for link, response in zip(links, responses, strict=True) if response is not None
        }

    async def _fetch_hashes(self, link: Link, first: int, last: int) -> tuple[int, list[int]] | None:
        request = peer_pb2.StateHashesRequest(first=first, last=last).SerializeToString()
        try:
            response = peer_pb2.StateHashesResponse.FromString(
                await link.request(STATE_HASHES, request, REQUEST_TIMEOUT_S)
            )
        except PeerCallError:
            return None
        return response.first, list(response.hashes)

    async def _broadcast(self, member_id: int, index: int) -> None:
        """Notify all members that the state of `member_id` differs. See `on_report`."""
        request = peer_pb2.DivergedRequest(member_id=member_id, index=index).SerializeToString()
        calls = (link.request(DIVERGED, request, REQUEST_TIMEOUT_S) for link in self._links)
        await asyncio.gather(*calls, return_exceptions=True)

    # --- requests from peers ------------------------------------------------------------------------------------------

    def state_hashes(self, first: int, last: int) -> peer_pb2.StateHashesResponse:
        begin, hashes = self._applier.hashes.between(first, last)
        return peer_pb2.StateHashesResponse(first=begin, hashes=hashes)

    def on_report(self, reporter: int, request: peer_pb2.DivergedRequest) -> None:
        """A peer reports a divergence. If it names this member, verify the claim. If it names itself, raise the CORRUPT
        alarm for it. Every member does that, because the diverged one may be the leader; a second alarm changes
        nothing."""
        if request.member_id == self._raft.member_id:
            self.investigate(reporter, request.index)
        elif request.member_id == reporter:
            fields = {"member": f"{reporter:x}", "first_index": request.index}
            _log.critical("peer state diverged from the cluster, raising CORRUPT alarm", extra={"kv": fields})
            self._raise_alarm(reporter)

    def _raise_alarm(self, member_id: int) -> None:
        if (member_id, CORRUPT) not in self._alarms.active():
            request = rpc_pb2.AlarmRequest(action=rpc_pb2.AlarmRequest.ACTIVATE, memberID=member_id, alarm=CORRUPT)
            self._raft.propose(Kind.ALARM, request.SerializeToString(), self._on_alarm_result, member_id)

    def _on_alarm_result(self, member_id: int, result: Result) -> None:
        """The proposal may have been lost when the leader stopped, so retry until the alarm is raised."""
        if isinstance(result, NodeError) and not self._raft.lifecycle.stopped.done():
            self._raft.loop.call_later(ALARM_RETRY_S, self._raise_alarm, member_id)


def _diverged(member_id: int, index: int) -> Diverged:
    return Diverged(
        f"the state of this member ({member_id:x}) diverged from the cluster at entry {index}, so it is stopping. "
        "The cluster has lost no data. Rebuild the store from another member: raftkv rebuild --data-dir <directory> "
        "--from <peer URL of another member>; then start this member and clear the alarm: raftkv alarm disarm"
    )
