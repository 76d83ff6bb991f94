"""A starting member tells the cluster its name and client URLs before it serves clients.

It proposes its record until an entry with it is applied. Two refusals are final and end the member: it was removed, or
it runs with another data directory than the one it joined with.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import TYPE_CHECKING

from raftkv.server.callbacks import settle
from raftkv.server.cluster.cluster_version import due_version
from raftkv.server.cluster.peer_manager import forgotten, removed
from raftkv.server.errors import RequestTimedOut, Stopped
from raftkv.state.apply import Kind, Response, Result
from raftkv.state.membership import DataDirectoryChanged, MemberNotFound
from raftkv.version import PROTOCOL_VERSION

if TYPE_CHECKING:
    from raftkv.pb import peer_pb2
    from raftkv.server.consensus.raft_node import RaftNode
    from raftkv.state.apply import Applier
    from raftkv.state.membership import Members


class Publisher:
    def __init__(
        self,
        own: peer_pb2.MemberRecord,
        raft: RaftNode,
        applier: Applier,
        members: Members,
        cluster_versions: Callable[[], list[str | None]],
        lags_without_space: Callable[[], bool],
        *,
        retry_s: float,
        repeat_s: float,
    ) -> None:
        """`own`: the record to publish. `cluster_versions`: see `PeerManager`. `lags_without_space`: this member does
        not keep up because its disk is full. `retry_s`: the pause after a refusal. `repeat_s`: how long to wait for a
        result before the record is proposed again."""
        self._own = own
        self._life = raft.life
        self._rawnode = raft.core
        self._applier = applier
        self._members = members
        self._propose = raft.propose
        self._cluster_versions = cluster_versions
        self._lags_without_space = lags_without_space
        self._retry_s = retry_s
        self._repeat_s = repeat_s

    async def publish(self) -> None:
        """Returns when this member may serve clients. The leader of a new cluster also decides the cluster version.
        Raises what ended the member instead."""
        await self._apply(Kind.PUBLISH, self._own.SerializeToString())
        while not self._applier.cluster_version:
            if self._rawnode.lead == self._own.ID:
                first = due_version("", self._cluster_versions()) or PROTOCOL_VERSION
                await self._apply(Kind.CLUSTER_VERSION, first.encode("ascii"))
            else:
                await self._pause()

    async def _apply(self, kind: int, message: bytes) -> None:
        """Propose until it is applied, or the member has ended."""
        own_id, stopped = self._own.ID, self._life.stopped
        while True:
            applied: asyncio.Future[Result] = asyncio.get_running_loop().create_future()
            while not (applied.done() or stopped.done()):
                # More than once: a leader that fails may take a proposal with it, and only the request timeout would
                # tell. It does no harm if several are applied.
                self._propose(kind, message, settle, applied)
                await asyncio.wait((applied, stopped), timeout=self._repeat_s, return_when=asyncio.FIRST_COMPLETED)
            if stopped.done():
                raise stopped.result() or Stopped
            result = applied.result()
            if isinstance(result, Response):
                return
            if isinstance(result, DataDirectoryChanged):
                self._life.end(forgotten(own_id))
            elif isinstance(result, MemberNotFound) and self._members.was_removed(own_id):
                self._life.end(removed(own_id))
            elif not isinstance(result, RequestTimedOut):
                await self._pause()
            elif self._lags_without_space() and self._was_published:
                return  # until its disk has room it applies nothing, but it has older data to serve

    @property
    def _was_published(self) -> bool:
        """Before a restart."""
        own = self._members.get(self._own.ID)
        return own is not None and bool(own.client_urls) and bool(self._applier.cluster_version)

    async def _pause(self) -> None:
        stopped = self._life.stopped
        await asyncio.wait((stopped,), timeout=self._retry_s)
        if stopped.done():
            raise stopped.result() or Stopped
