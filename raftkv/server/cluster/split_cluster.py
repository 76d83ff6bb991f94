"""Stops a member that serves beside a cluster with the same id, in which it had other data.

The first member of a grown cluster lists only itself in --initial-cluster. If it starts empty while the others are
down, it founds that cluster again. When they return, both sides would acknowledge writes. They keep calling its peer
URL, so it asks each caller that it does not know what that one knows of it. A *witness* is a caller that knows it with
other data.

A few members that are left from before a restore, or from an earlier installation, must not take this one down. So it
stops only on evidence that the other cluster has a majority:

- most of its voters respond together, or keep their links to those that do;
- a witness has applied an entry that it did not have when it first responded.

That a witness names a leader is no evidence. A learner never forgets its last one, and a follower or a deposed leader
does so only after an election timeout.
"""

from __future__ import annotations

import asyncio
import logging
from typing import TYPE_CHECKING, Final, NamedTuple

from raftkv.pb import peer_pb2
from raftkv.raft.types import NOBODY
from raftkv.server.bootstrap.initial_cluster import Reply, ask_member
from raftkv.server.errors import DataDirectoryMismatch
from raftkv.server.transport.link import BACKOFF_MAX_S, PROBE_TIMEOUT_S, REJECTED_RETRY_S
from raftkv.server.transport.transfers import MAX_MEMBERS
from raftkv.state.membership.ids import cluster_id

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from raftkv.rpc.tls.contexts import Tls
    from raftkv.server.cluster.peer_manager import PeerManager
    from raftkv.server.consensus.raft_node import RaftNode

_log = logging.getLogger(__name__)

RUNNING_S: Final = 2 * (REJECTED_RETRY_S + BACKOFF_MAX_S)
"""A running member calls at least twice within this time."""
LINKED_S: Final = 2 * PROBE_TIMEOUT_S
"""A link to a member that has stopped or hangs is down within this time."""


class _Witness(NamedTuple):
    member: peer_pb2.MemberRecord
    responded_s: float
    """Loop time of the witness's latest response."""
    first_s: float
    """Loop time of its first response."""
    first_last_index: int
    """The end of the witness's log at its first response. 0 from the first releases, which are heeded too."""


class SplitCluster:
    def __init__(self, raft: RaftNode, peer_manager: PeerManager, record: Callable[[], str], tls: Tls | None) -> None:
        """`record` keeps this member from starting again, and returns what to do. `tls`: for https."""
        self._raft = raft
        self._identity = peer_manager.identity
        self._own_urls = peer_manager.own_urls
        self._record = record
        self._tls = tls
        self._asking: set[int] = set()
        self._witnesses: dict[int, _Witness] = {}

    def witnesses(self) -> list[int]:
        """The ids of the other cluster's members that are running."""
        now_s = self._raft.loop.time()
        return [member_id for member_id, each in self._witnesses.items() if now_s - each.responded_s < RUNNING_S]

    def on_unknown_caller(self, member_id: int, urls: Sequence[str]) -> None:
        """A member that has this cluster's id, but is not in the member list, has called."""
        if cluster_id([self._identity.member_id]) != self._identity.cluster_id:
            return  # nothing can show that a witness is genuine, so only a member that has founded alone heeds one
        # Without a leader this member is no second cluster, but perhaps an outdated one that must catch up.
        if self._raft.core.lead != NOBODY and member_id not in self._asking and len(self._asking) < MAX_MEMBERS:
            self._asking.add(member_id)
            self._raft.lifecycle.spawn(self._ask(peer_pb2.MemberRecord(ID=member_id, peerURLs=urls)))

    async def _ask(self, caller: peer_pb2.MemberRecord) -> None:
        """Ask the caller, and the other witnesses again: they may have stopped since they responded."""
        self._witnesses = {each: self._witnesses[each] for each in self.witnesses()}
        members = [caller, *(each.member for each in self._witnesses.values() if each.member.ID != caller.ID)]
        # A witness would reject this member's ids, so it is told to call back the URLs.
        identity, urls = self._identity._replace(member_id=NOBODY, data_id=0), self._own_urls()
        try:
            replies = await asyncio.gather(*(ask_member(identity, each, self._tls, urls) for each in members))
        finally:
            self._asking.discard(caller.ID)
        views: dict[int, Reply] = {}
        for member, reply in zip(members, replies, strict=True):
            if isinstance(reply, Reply) and self._knows_other_data(reply.cluster):
                self._note_witness(member, reply.probe.last_index)
                views[member.ID] = reply
        if views and self._shows_majority(views) and not self._raft.lifecycle.stopped.done():
            urls = ", ".join(url for each in views for url in self._witnesses[each].member.peerURLs)
            self._raft.lifecycle.end(DataDirectoryMismatch(f"{self._record()}. That cluster has responded at {urls}"))

    def _note_witness(self, member: peer_pb2.MemberRecord, last_index: int) -> None:
        now_s = self._raft.loop.time()
        if member.ID not in self._witnesses:
            _log.error(
                "a member of an earlier cluster with the same id is running. This member stops if a majority of that "
                "cluster returns",
                extra={"kv": {"peer": f"{member.ID:x}"}},
            )
        known = self._witnesses.get(member.ID, _Witness(member, now_s, now_s, last_index))
        self._witnesses[member.ID] = known._replace(member=member, responded_s=now_s)

    def _shows_majority(self, views: dict[int, Reply]) -> bool:
        """`views`: by witness, what each has just responded."""
        running = set(views)
        for member_id, (probe, cluster) in views.items():
            witness = self._witnesses[member_id]
            if 0 < witness.first_last_index < cluster.committed:
                return True
            if witness.responded_s - witness.first_s > LINKED_S:
                running.update(probe.links.mutual)
        newest = max((each.cluster for each in views.values()), key=lambda each: each.committed)
        voters = {each.ID for each in newest.members if not each.isLearner}
        return 2 * len(voters & running) > len(voters)

    def _knows_other_data(self, view: peer_pb2.MembersResponse) -> bool:
        """Whether that cluster knows this member with another data directory, or has replaced it."""
        own_id, data_id = self._identity.member_id, self._identity.data_id
        if own_id in view.removed:
            return any(url in each.peerURLs for each in view.members for url in self._own_urls())
        return any(own_id == each.ID and each.data_id not in (0, data_id) for each in view.members)
