"""Publishes a starting member's name and client URLs to the cluster before it serves clients.

The member proposes its record until it is applied. Two rejections are final and stop the member: it was removed, or its
data directory is not the one it joined with.

No member serves a new cluster until its first cluster version is applied. The leader proposes that after a quorum has
published, and a member with a root password publishes after authentication was enabled (server/root_login.py). So if a
majority has one, not even the members without it serve an open store, whoever leads or crashes.

Nor does a member serve a restored or forced cluster until its revision has jumped (state/mvcc/jump.py). Each member
proposes that, and the first proposal takes effect.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from raftkv.pb import peer_pb2, rpc_pb2
from raftkv.server.callbacks import settle
from raftkv.server.cluster.peer_manager import data_directory_mismatch, removed
from raftkv.server.errors import RequestTimedOut
from raftkv.server.lifecycle import wait_running
from raftkv.state.apply.batch import Kind
from raftkv.state.apply.results import Response, Result
from raftkv.state.membership.errors import DataDirectoryChanged, MemberNotFound
from raftkv.state.mvcc.jump import agreed_clock, jump_target
from raftkv.version import PROTOCOL_VERSION, version_parts

if TYPE_CHECKING:
    from raftkv.server.consensus.raft_node import RaftNode
    from raftkv.server.transport.links import Links
    from raftkv.state.apply.applier import Applier
    from raftkv.state.membership.members import Members

_log = logging.getLogger(__name__)

_WARN_EVERY_S: Final = 30.0
_CLOCKS_DIFFER: Final = (
    "waiting with the revision jump until a majority of the members agrees on the time. Start the other members, or "
    "correct the clocks"
)


class Publisher:
    def __init__(
        self,
        own: peer_pb2.MemberRecord,
        raft: RaftNode,
        applier: Applier,
        members: Members,
        links: Links,
        lags_without_space: Callable[[], bool],
        *,
        retry_s: float,
        repeat_s: float,
    ) -> None:
        """`own`: the record to publish. `lags_without_space`: this member is lagging because its disk is full.
        `retry_s`: the pause after a rejection. `repeat_s`: how long to wait for a result before the record is proposed
        again."""
        self._own = own
        self._lifecycle = raft.lifecycle
        self._rawnode = raft.core
        self._applier = applier
        self._members = members
        self._propose = raft.propose
        self._links = links
        self._lags_without_space = lags_without_space
        self._retry_s = retry_s
        self._repeat_s = repeat_s

    async def is_new_cluster(self) -> bool:
        """Whether no member has served a client yet. Raises like `publish`."""
        if self._applier.is_new_cluster():  # as every cluster looks to a member that has not caught up
            await self._apply(Kind.ALARM, rpc_pb2.AlarmRequest(action=rpc_pb2.AlarmRequest.GET).SerializeToString())
        return self._applier.is_new_cluster()

    async def publish(self) -> None:
        """Returns when this member may serve clients. The leader of a new cluster also sets the cluster version, and
        any member raises that of an early release. If the member stops first, raises the reason."""
        await self._apply(Kind.PUBLISH, self._own.SerializeToString())
        published_s = asyncio.get_running_loop().time()
        while not self._applier.cluster_version:
            if self._rawnode.lead == self._own.ID and not self._awaits_founders(published_s):
                await self._apply(Kind.CLUSTER_VERSION, PROTOCOL_VERSION.encode("ascii"))
            else:
                await self._pause()
        if version_parts(self._applier.versions.protocol) < version_parts(PROTOCOL_VERSION):
            await self._apply(Kind.CLUSTER_VERSION, PROTOCOL_VERSION.encode("ascii"))

    async def jump_if_due(self, clocks_s: Callable[[], list[float]]) -> None:
        """Call it after `publish`, by when the store has all earlier entries. Raises like that."""
        store = self._applier.machines.store
        warn_at_s = asyncio.get_running_loop().time() + self._repeat_s
        while store.jump_due_after is not None:
            known_s, seen = clocks_s(), store.current_revision
            if (clock_s := agreed_clock(known_s, len(self._members))) is None:
                if asyncio.get_running_loop().time() > warn_at_s:
                    warn_at_s += _WARN_EVERY_S
                    _log.warning(_CLOCKS_DIFFER, extra={"kv": {"apart_s": round(max(known_s) - min(known_s))}})
                await self._pause()
                continue
            jump = peer_pb2.RevisionJump(seen=seen, target=jump_target(seen, clock_s))
            await self._apply(Kind.REVISION_JUMP, jump.SerializeToString())
            if store.compacted_revision > seen:
                fields = {"before": seen, "revision": store.compacted_revision}
                _log.info("raised the revision beyond lost writes, and compacted the history", extra={"kv": fields})

    def _awaits_founders(self, since_s: float) -> bool:
        """Whether the leader of a new cluster waits for more members to publish, since they may bring a root password.
        It waits for a quorum, and up to `repeat_s` for the other connected members."""
        if not self._applier.is_new_cluster():
            return False
        voters = [each for each in self._members if not each.is_learner]
        published = sum(bool(each.name) for each in voters)
        if published <= len(voters) // 2:
            return True
        connected = 1 + sum(link.up for link in self._links)
        return published < connected and asyncio.get_running_loop().time() - since_s < self._repeat_s

    async def _apply(self, kind: int, message: bytes) -> None:
        """Propose until it is applied, or the member has stopped."""
        own_id, stopped = self._own.ID, self._lifecycle.stopped
        while True:
            applied: asyncio.Future[Result] = asyncio.get_running_loop().create_future()
            while not applied.done():
                # Propose repeatedly: a proposal may be lost when a leader fails, which only the request timeout would
                # reveal. Applying it several times is harmless.
                self._propose(kind, message, settle, applied)
                await wait_running(stopped, self._repeat_s, applied)
            result = applied.result()
            if isinstance(result, Response):
                return
            if isinstance(result, DataDirectoryChanged):
                self._lifecycle.end(data_directory_mismatch(own_id))
            elif isinstance(result, MemberNotFound) and self._members.was_removed(own_id):
                self._lifecycle.end(removed(own_id))
            if not isinstance(result, RequestTimedOut):
                await self._pause()
            elif self._lags_without_space() and self._was_published:
                return  # it cannot apply until disk space is freed, but it has older data to serve

    @property
    def _was_published(self) -> bool:
        """Whether this member was published before its restart."""
        own = self._members.get(self._own.ID)
        return own is not None and bool(own.client_urls) and bool(self._applier.cluster_version)

    async def _pause(self) -> None:
        await wait_running(self._lifecycle.stopped, self._retry_s)
