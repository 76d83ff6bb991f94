"""Checks, before --force-new-cluster removes the other members, that they are really gone.

A member that was removed stops when it learns of it. So if this one were made a cluster of its own while a majority
runs, that majority would stop, and what it has written without this member would be lost. Asks over the network, and
changes nothing.
"""

from __future__ import annotations

import asyncio
from dataclasses import replace
from typing import TYPE_CHECKING, Final

from raftkv.errors import StartError
from raftkv.rpc.codes import RpcError
from raftkv.server.bootstrap.data_dir import boot
from raftkv.server.bootstrap.initial_cluster import ask_members
from raftkv.storage.backend import BackendError
from raftkv.storage.wal import WalError
from raftkv.system.remedies import remedy_for

if TYPE_CHECKING:
    from raftkv.config import Config
    from raftkv.rpc.tls.contexts import Tls
    from raftkv.state.membership import Member

_REJECTIONS: Final = ("certificate", "unknown ca")
"""Parts of the texts of errors. A member whose certificate is refused, or that refuses this one's, is not lost. The
certificates may have expired on all members at once, or this machine has a wrong clock since a power cut."""


async def reject_unless_alone(config: Config, tls: Tls | None) -> None:
    """Raises StartError if another member runs, or if there is no data to go on with."""
    if not config.has_data():
        if len(config.initial_cluster) != 1:  # none: discovery would find the members
            raise StartError(
                f"--force-new-cluster goes on with the data of a member, and {config.data_dir} has none",
                "Name the directory of the member that is left: --data-dir, and --wal-dir if it was started with one",
            )
        return
    cluster_id, others = _others(config)
    running = await asyncio.gather(*(_url_in_use(each, cluster_id, tls) for each in others))
    found = [f"{each.name or f'{each.id:x}'} at {url}" for each, url in zip(others, running, strict=True) if url]
    if found:
        raise StartError(
            f"--force-new-cluster would remove members that still run: {', '.join(found)}. They would stop, and what "
            "only they have would be lost",
            "Start this member without the flag, and see `raftkv status`. If these members are to be given up all the "
            "same, stop them first, and never start them again",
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
    """Where that member runs; empty if it does not."""
    for url in member.peer_urls:
        try:
            response = await ask_members(url, tls=tls)
        except RpcError as failure:
            if any(each in failure.text for each in _REJECTIONS):
                return f"{url} ({failure.text})"
        else:
            if response.cluster_id == cluster_id:
                return url
    return ""
