"""Asks the other pods what they know. It needs no login, because it uses the peer URLs."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Final

from raftkv.rpc.codes import RpcError
from raftkv.server.bootstrap.initial_cluster import fetch_members

if TYPE_CHECKING:
    from collections.abc import Collection

    from raftkv.pb import peer_pb2
    from raftkv.rpc.tls.contexts import Tls

ASK_S: Final = 2.0
"""For the name lookup and the call together. A member with data starts this much later if a peer hangs."""


async def ask_peers(urls: Collection[str], tls: Tls | None) -> dict[str, peer_pb2.MembersResponse | str]:
    """For each peer URL, the response or the text of the error."""
    return dict(zip(urls, await asyncio.gather(*(_ask(url, tls) for url in urls)), strict=True))


async def _ask(url: str, tls: Tls | None) -> peer_pb2.MembersResponse | str:
    try:
        async with asyncio.timeout(ASK_S):
            return await fetch_members(url, ASK_S, tls=tls, allow_stale=False)
    except RpcError as failure:
        return failure.text
    except TimeoutError:
        return "it does not respond"
