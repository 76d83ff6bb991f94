"""Detects that members have different states although they applied the same entries.

Every append and heartbeat carries the sender's applied index and the hash of its state at that index. Each member
compares it with its own hash at the same index. If they differ, one of the two is wrong, because of a bug or faulty
memory. The other members then tell which one. The member in the minority must stop before it answers another request.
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

ASK_TIMEOUT_S: Final = 2.0
DECIDE_S: Final = 2.0
"""How long members that have not applied the entry yet are asked again. A member must not serve a wrong state for long,
and must not stop only because another one is slow."""
PAUSE_S: Final = 0.05
"""How long to wait before asking again."""
AGAIN_S: Final = 1.0
"""The shortest time between two inquiries. Every message of a member with a different state would start one."""
RECENT: Final = 4096
"""How many entries to look back for the first that differs."""
RAISE_AGAIN_S: Final = 0.5


class Divergence:
    """Call `check` for every message with a state hash, and `on_applied` after every batch."""

    def __init__(self, raft: RaftNode, applier: Applier, alarms: Alarms, links: Links) -> None:
        self._raft = raft
        self._applier = applier
        self._alarms = alarms
        self._links = links
        self._later: dict[int, tuple[int, int]] = {}
        """Member -> its newest (index, hash) that this member has not applied yet."""
        self._inquiring = False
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
            for sender in [each for each, (told, _) in self._later.items() if told <= index]:
                self.check(sender, *self._later.pop(sender))

    def _compare(self, sender: int, index: int, theirs: int, ours: int) -> None:
        self.checked += 1
        if theirs != ours:
            self.differed += 1
            self.inquire(sender, index)

    # --- which of the two is wrong ------------------------------------------------------------------------------------

    def inquire(self, other: int, index: int) -> None:
        """This member and `other` differ at `index`. Find out whether this one is wrong."""
        if not self._inquiring:
            self._inquiring = True
            fields = {"other": f"{other:x}", "index": index}
            _log.error("the state of another member differs; asking all members", extra={"kv": fields})
            self._raft.life.spawn(self._inquire(other, index))

    async def _inquire(self, other: int, index: int) -> None:
        try:
            own = self._applier.hashes.at(index)
            if own is None or await self._is_cleared(own, index, other):
                if own is not None:  # else the entry is too old to compare
                    await self._tell(other, index)
                await asyncio.sleep(AGAIN_S)
                self._inquiring = False
                return
            first = await self._first_difference(other, index)
        except Exception as failure:
            # As long as this member may be wrong, it must not serve.
            _log.error("the comparison of states failed; stopping this member", extra={"kv": {"error": str(failure)}})
            first = index
        await self._tell(self._raft.member_id, first)
        self._raft.life.end(_verdict(self._raft.member_id, first))

    async def _is_cleared(self, own: int, index: int, other: int) -> bool:
        """Whether a majority has the same hash as this member.

        Members that have not applied the entry or do not answer are asked again. Otherwise one wrong member could make
        a right one stop, although a third, slower one would have confirmed it.
        """
        loop = asyncio.get_running_loop()
        late_s = loop.time() + DECIDE_S
        while True:
            told = await self._ask_all(index, index)
            voters = self._raft.voters()
            asked = [told.get(each) for each in voters if each not in (self._raft.member_id, other)]
            agree = (self._raft.member_id in voters) + asked.count([own])
            undecided = sum(not hashes for hashes in asked)
            if agree > len(voters) // 2:
                return True
            if agree + undecided <= len(voters) // 2 or loop.time() >= late_s:
                return False
            await asyncio.sleep(PAUSE_S)

    async def _first_difference(self, other: int, index: int) -> int:
        first = max(self._applier.hashes.span()[0], index - RECENT)
        begin, ours = self._applier.hashes.between(first, index)
        link = self._links.get(other)
        if link is None:
            return index
        theirs = await self._ask(link, begin, index)
        if theirs is None:
            return index
        return first_difference((begin, ours), theirs) or index

    async def _ask_all(self, first: int, last: int) -> dict[int, list[int]]:
        links = list(self._links)
        responses = await asyncio.gather(*(self._ask(link, first, last) for link in links))
        return {
            link.peer_id: response[1] for link, response in zip(links, responses, strict=True) if response is not None
        }

    async def _ask(self, link: Link, first: int, last: int) -> tuple[int, list[int]] | None:
        request = peer_pb2.StateHashesRequest(first=first, last=last).SerializeToString()
        try:
            response = peer_pb2.StateHashesResponse.FromString(await link.ask(STATE_HASHES, request, ASK_TIMEOUT_S))
        except PeerCallError:
            return None
        return response.first, list(response.hashes)

    async def _tell(self, member_id: int, index: int) -> None:
        """Tell all members that the state of `member_id` differs. See `on_report`."""
        request = peer_pb2.DivergedRequest(member_id=member_id, index=index).SerializeToString()
        calls = (link.ask(DIVERGED, request, ASK_TIMEOUT_S) for link in self._links)
        await asyncio.gather(*calls, return_exceptions=True)

    # --- calls of other members ---------------------------------------------------------------------------------------

    def state_hashes(self, first: int, last: int) -> peer_pb2.StateHashesResponse:
        begin, hashes = self._applier.hashes.between(first, last)
        return peer_pb2.StateHashesResponse(first=begin, hashes=hashes)

    def on_report(self, reporter: int, request: peer_pb2.DivergedRequest) -> None:
        """A member reports that a state differs. If it means this member, find out whether it is right. If it means
        itself, raise the alarm CORRUPT for it. Every member does that, because the leader may be the one that is wrong;
        a second alarm changes nothing."""
        if request.member_id == self._raft.member_id:
            self.inquire(reporter, request.index)
        elif request.member_id == reporter:
            fields = {"member": f"{reporter:x}", "first_index": request.index}
            _log.critical("a member's state differs from that of the others; raising CORRUPT", extra={"kv": fields})
            self._raise_alarm(reporter)

    def _raise_alarm(self, member_id: int) -> None:
        if (member_id, CORRUPT) not in self._alarms.active():
            request = rpc_pb2.AlarmRequest(action=rpc_pb2.AlarmRequest.ACTIVATE, memberID=member_id, alarm=CORRUPT)
            self._raft.propose(Kind.ALARM, request.SerializeToString(), self._on_alarm_result, member_id)

    def _on_alarm_result(self, member_id: int, result: Result) -> None:
        """The leader that stopped may have taken the proposal with it, so retry until the alarm is raised."""
        if isinstance(result, NodeError) and not self._raft.life.stopped.done():
            self._raft.loop.call_later(RAISE_AGAIN_S, self._raise_alarm, member_id)


def _verdict(member_id: int, index: int) -> Diverged:
    return Diverged(
        f"the state of this member, {member_id:x}, differs from that of the others from entry {index} on, so it stops "
        "serving. Nothing was lost from the cluster. Rebuild its store from another member: raftkv rebuild --data-dir "
        "<directory> --from <peer URL of another member>; then start it, and clear the alarm: etcdctl alarm disarm"
    )
