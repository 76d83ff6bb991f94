"""Stops a member that serves beside a cluster with the same id, in which it had other data.

The first member of a grown cluster lists only itself in --initial-cluster. If it starts empty while the others are
down, it founds that cluster again. When they return, both sides would acknowledge writes. They keep calling its peer
URL, so it asks each caller that it does not know what that one knows of it.

It stops only for a cluster that can acknowledge writes. A single member that is left from before a restore, or from an
earlier installation, must not take this one down.
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Final

from raftkv.raft import NOBODY
from raftkv.rpc.codes import RpcError
from raftkv.server.bootstrap.initial_cluster import fetch_members
from raftkv.server.errors import DataDirectoryMismatch
from raftkv.server.transport.link import BACKOFF_MAX_S, REJECTED_RETRY_S
from raftkv.server.transport.transfers import MAX_MEMBERS

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from raftkv.pb import peer_pb2
    from raftkv.rpc.tls.contexts import Tls
    from raftkv.server.cluster.peer_manager import PeerManager
    from raftkv.server.consensus.raft_node import RaftNode

_log = logging.getLogger(__name__)

RUNNING_S: Final = 2 * (REJECTED_RETRY_S + BACKOFF_MAX_S)
"""A running member calls at least twice within this time."""


class SplitCluster:
    def __init__(self, raft: RaftNode, peer_manager: PeerManager, record: Callable[[], str], tls: Tls | None) -> None:
        """`record` keeps this member from starting again, and returns what to do. `tls`: for https."""
        self._raft = raft
        self._identity = peer_manager.identity
        self._own_urls = peer_manager.own_urls
        self._record = record
        self._tls = tls
        self._asking: set[int] = set()
        self._witnessed_s: dict[int, float] = {}
        """Member of the other cluster -> when it last said so (loop time)."""

    def witnesses(self) -> list[int]:
        """The members of the other cluster that are running."""
        return [each for each, at_s in self._witnessed_s.items() if self._raft.loop.time() - at_s < RUNNING_S]

    def on_unknown_caller(self, member_id: int, urls: Sequence[str]) -> None:
        """A member that has this cluster's id, but is not in the member list, has called."""
        # Without a leader this member is no second cluster, but perhaps an outdated one that must catch up.
        if self._raft.core.lead != NOBODY and member_id not in self._asking and len(self._asking) < MAX_MEMBERS:
            self._asking.add(member_id)
            self._raft.lifecycle.spawn(self._ask(member_id, urls))

    async def _ask(self, member_id: int, urls: Sequence[str]) -> None:
        try:
            for url in urls:
                try:
                    view = await fetch_members(url, tls=self._tls)
                except RpcError:
                    continue
                self._on_view(member_id, view)
                return
        finally:
            self._asking.discard(member_id)

    def _on_view(self, member_id: int, view: peer_pb2.MembersResponse) -> None:
        if self._raft.lifecycle.stopped.done() or not self._disowns(view):
            return
        self._witnessed_s = {each: self._witnessed_s[each] for each in self.witnesses()}
        is_news = member_id not in self._witnessed_s
        self._witnessed_s[member_id] = self._raft.loop.time()
        voters = {each.ID for each in view.members if not each.isLearner}
        # A running majority is about to elect a leader.
        if view.leader != NOBODY or 2 * len(voters.intersection(self._witnessed_s)) > len(voters):
            self._raft.lifecycle.end(DataDirectoryMismatch(self._record()))
        elif is_news:
            _log.error(
                "a member of an earlier cluster with the same id is running. This member stops if a majority of that "
                "cluster returns",
                extra={"kv": {"peer": f"{member_id:x}"}},
            )

    def _disowns(self, view: peer_pb2.MembersResponse) -> bool:
        """Whether that cluster has this one's id, and knows this member with other data or has replaced it."""
        cluster_id, own_id, data_id = self._identity
        if view.cluster_id != cluster_id:
            return False
        if own_id in view.removed:
            return any(url in each.peerURLs for each in view.members for url in self._own_urls())
        return any(own_id == each.ID and each.data_id not in (0, data_id) for each in view.members)
