"""Checks of the running peers that may stop a start. They change nothing."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from itertools import product
from typing import TYPE_CHECKING

from raftkv.errors import StartError
from raftkv.rpc.causes import Cause
from raftkv.rpc.codes import RpcError
from raftkv.server.bootstrap.data_dir import boot
from raftkv.server.bootstrap.initial_cluster import Reply, ask_member, fetch_members
from raftkv.server.transport.protocol import HOW_TO_UPGRADE, too_old
from raftkv.storage.backend.errors import BackendError
from raftkv.storage.wal.errors import WalError
from raftkv.system.remedies import remedy_for

if TYPE_CHECKING:
    from collections.abc import Sequence

    from raftkv.config.model import Config
    from raftkv.pb import peer_pb2
    from raftkv.rpc.tls.contexts import Tls
    from raftkv.server.transport.protocol import Identity
    from raftkv.state.membership.members import Member


async def reject_older_peers(
    identity: Identity, peers: Sequence[peer_pb2.MemberRecord], tls: Tls | None, own_urls: Sequence[str] = ()
) -> None:
    """Raises StartError if one of them runs a release that this member would reject. See `ask_member`."""
    replies = await asyncio.gather(*(ask_member(identity, each, tls, own_urls) for each in peers))
    for peer, reply in zip(peers, replies, strict=True):
        if isinstance(reply, Reply) and (reason := too_old(reply.probe.version)):
            raise StartError(
                f"the member {peer.name or f'{peer.ID:x}'} at {','.join(peer.peerURLs)} is too old: {reason}",
                f"Nothing was changed: the release that last wrote this data still opens it. {HOW_TO_UPGRADE}",
            )


async def reject_if_peers_running(config: Config, tls: Tls | None) -> None:
    """For --force-new-cluster: raises StartError if another member is running, or if this one has no data.

    A removed member stops when it learns of its removal. So if this member were forced into a new cluster while a
    quorum is still running, that quorum would stop, and its newer writes would be lost.
    """
    if not config.has_data():
        if len(config.initial_cluster) != 1:  # with no member listed, discovery would find them
            raise nothing_to_force(config)
        return
    cluster_id, others = _others(config)
    running = await asyncio.gather(*(_url_in_use(each, cluster_id, tls) for each in others))
    found = [f"{each.name or f'{each.id:x}'} at {url}" for each, url in zip(others, running, strict=True) if url]
    if found:
        raise StartError(
            f"--force-new-cluster would remove members that are still running: {', '.join(found)}. They would stop, "
            "and writes that only they have would be lost",
            "Start this member without the flag, and check `raftkv status`. To abandon these members anyway, stop "
            "them first and never restart them",
        )


def nothing_to_force(config: Config) -> StartError:
    return StartError(
        f"--force-new-cluster needs the data of an existing member, but {config.data_dir} has none",
        "Set --data-dir (and --wal-dir, if it had one) to the directory of the surviving member, or remove "
        "--force-new-cluster",
    )


def _others(config: Config) -> tuple[int, list[Member]]:
    """(cluster id, all other members)."""
    booted = boot(replace(config, force_new_cluster=False))
    try:
        booted.close()
    except (WalError, BackendError, OSError) as failure:
        text = f"the data in {config.data_dir} cannot be written: {failure}"
        raise StartError(text, remedy_for(failure)) from failure
    return booted.cluster_id, [each for each in booted.members if booted.member_id != each.id]


async def _url_in_use(member: Member, cluster_id: int, tls: Tls | None) -> str:
    """The URL at which that member is running; empty if it is down."""
    for url, allow_stale in product(member.peer_urls, (False, True)):
        try:
            response = await fetch_members(url, tls=tls, allow_stale=allow_stale)
        except RpcError as failure:
            # Such a peer is running. The certificates may have expired on all members together, or this machine's
            # clock may be wrong after a power failure. At a stale address it may be any other server.
            if failure.cause is Cause.CERTIFICATE and not allow_stale:
                return f"{url} ({failure.text})"
        else:
            if response.cluster_id == cluster_id:
                return url
    return ""
