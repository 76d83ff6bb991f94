"""Asks the other pods what they know. It needs no login, because it uses the peer URLs."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Final, TypeAlias

from raftkv.rpc.codes import RpcError
from raftkv.server.bootstrap.initial_cluster import fetch_members

if TYPE_CHECKING:
    from collections.abc import Collection

    from raftkv.pb import peer_pb2
    from raftkv.rpc.tls.contexts import Tls

ASK_S: Final = 2.0
"""For the name lookup and the call together. A member with data starts this much later if a peer hangs."""

Responses: TypeAlias = "dict[str, peer_pb2.MembersResponse | str]"
"""For each peer URL, the response or the text of the error."""


async def ask_peers(urls: Collection[str], tls: Tls | None) -> Responses:
    return dict(zip(urls, await asyncio.gather(*(_ask(url, tls) for url in urls)), strict=True))


async def ask_peers_and_leader(urls: Collection[str], tls: Tls | None) -> Responses:
    """Also asks the leader that these peers name, which may have joined after MEMBERS was set."""
    responses = await ask_peers(urls, tls)
    named = {url for each in views(responses).values() for url in _leader_urls(each)}
    return responses | await ask_peers(named - responses.keys(), tls)


def views(responses: Responses) -> dict[str, peer_pb2.MembersResponse]:
    """The responses of the members that have data."""
    return {url: each for url, each in responses.items() if not isinstance(each, str)}


def leaders(responses: Responses) -> dict[str, peer_pb2.MembersResponse]:
    """The responses of the members that lead, at their own URLs: an address may have passed to a stranger."""
    return {url: each for url, each in views(responses).items() if url in _leader_urls(each)}


def _leader_urls(view: peer_pb2.MembersResponse) -> list[str]:
    return [url for each in view.members if view.leader == each.ID for url in each.peerURLs]


async def _ask(url: str, tls: Tls | None) -> peer_pb2.MembersResponse | str:
    try:
        async with asyncio.timeout(ASK_S):
            return await fetch_members(url, ASK_S, tls=tls, allow_stale=False)
    except RpcError as failure:
        return failure.text
    except TimeoutError:
        return "it does not respond"
