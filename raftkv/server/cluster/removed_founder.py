"""Keeps calling the peer URL of the member that founded this cluster alone, after it was removed.

Its --initial-cluster lists only itself. A program that replaces it may start it empty between `member remove` and
`member add`. Without a call it would then found the cluster again, and acknowledge writes that the others never get.
"""

from __future__ import annotations

import asyncio
from contextlib import closing, suppress
from typing import TYPE_CHECKING, Final

from raftkv.raft.types import NOBODY
from raftkv.rpc.codes import RpcError
from raftkv.server.bootstrap.initial_cluster import REQUEST_TIMEOUT_S
from raftkv.server.transport.link import BACKOFF_MAX_S, peer_channel
from raftkv.server.transport.protocol import MEMBERS
from raftkv.state.membership.ids import cluster_id, member_id

if TYPE_CHECKING:
    from raftkv.rpc.tls.contexts import Tls
    from raftkv.server.cluster.peer_manager import PeerManager
    from raftkv.server.lifecycle import Lifecycle
    from raftkv.state.membership.members import Member

CALL_FOR_S: Final = 3600.0
"""Most removed members never return, and their addresses go to other machines."""


class RemovedFounder:
    def __init__(self, token: str, peer_manager: PeerManager, lifecycle: Lifecycle, tls: Tls | None) -> None:
        """`token`: --initial-cluster-token. `tls`: for https."""
        self._token = token
        self._peer_manager = peer_manager
        self._lifecycle = lifecycle
        self._tls = tls
        self._founder: Member | None = None
        """While it is in the member list, or another member with its URLs."""

    def on_members_updated(self) -> None:
        before, self._founder = self._founder, next(filter(self._is_founder, self._peer_manager.members), None)
        if before is not None and self._founder is None:
            for url in before.peer_urls:
                self._lifecycle.spawn(self._call(url))

    def _is_founder(self, member: Member) -> bool:
        """By its id, or, if it was replaced, by the id that its settings would give it."""
        ids = (member.id, member_id(member.peer_urls, self._token))
        return any(cluster_id([each]) == self._peer_manager.identity.cluster_id for each in ids)

    async def _call(self, url: str) -> None:
        loop, peers, stopped = asyncio.get_running_loop(), self._peer_manager, self._lifecycle.stopped
        without_key = peers.identity._replace(secret=b"")  # the URL is no member's any more
        until_s, metadata = loop.time() + CALL_FOR_S, without_key.metadata(NOBODY, peers.own_urls())
        with suppress(ValueError), closing(peer_channel(loop, url, tls=self._tls)) as channel:
            while loop.time() < until_s and not (
                stopped.done() or any(url in each.peer_urls for each in peers.members)
            ):
                with suppress(RpcError):
                    await channel.unary_future(MEMBERS, b"", REQUEST_TIMEOUT_S, metadata)
                await asyncio.wait((stopped,), timeout=BACKOFF_MAX_S)
