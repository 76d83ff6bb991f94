"""Finds the peer URLs of a member that was added or moved by an entry which this member has not applied yet.

That member may be the leader, and the only one that can send the entry. Its own word does not count, so the listed
peers are asked for their member lists.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from raftkv.rpc.codes import RpcError
from raftkv.server.bootstrap.initial_cluster import members_at

if TYPE_CHECKING:
    from collections.abc import Sequence

    from raftkv.pb import peer_pb2
    from raftkv.rpc.tls.contexts import Tls
    from raftkv.server.transport.callers import Callers


async def newer_urls(
    member_id: int, own_view: peer_pb2.MembersResponse, callers: Callers, tls: Tls | None
) -> Sequence[str]:
    """The member's URLs in the first list that is newer than `own_view` and has it. Empty if there is none."""
    peers = [tuple(each.peerURLs) for each in own_view.members if own_view.member_id != each.ID]
    for response in [callers.ask_once(urls, partial(members_at, urls, tls)) for urls in peers]:
        view = await response
        if isinstance(view, RpcError) or view.cluster_id != own_view.cluster_id or view.committed <= own_view.committed:
            continue
        for each in view.members:
            if member_id == each.ID:
                return each.peerURLs
    return ()
