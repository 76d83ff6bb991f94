"""Finds out whether the other members that --initial-cluster names are this member's cluster.

A restore takes the member list from its own flags, and a later start ignores --initial-cluster. So a snapshot that is
restored on three machines without those flags gives three clusters of one, which never call each other. Only the
settings show that they were meant to be one.

A restored member that has never served therefore stops if a named member runs in another cluster. It records that, or
it would serve as soon as that member restarts. Members that are down do not count: one is often restored because the
others are gone. They may only be out of reach, so a member that has always been alone keeps asking, and reports them.
"""

from __future__ import annotations

import asyncio
import logging
from typing import TYPE_CHECKING, Final

from raftkv.errors import StartError
from raftkv.rpc.causes import TEXT_STARTING
from raftkv.rpc.codes import RpcError
from raftkv.server.bootstrap.initial_cluster import members_at
from raftkv.system.member_paths import MemberPaths
from raftkv.system.paths import exists, write_durably

if TYPE_CHECKING:
    from raftkv.config.model import Config
    from raftkv.pb import peer_pb2
    from raftkv.rpc.tls.contexts import Tls
    from raftkv.server.cluster.peer_manager import PeerManager
    from raftkv.server.lifecycle import Lifecycle

_log = logging.getLogger(__name__)

RETRY_S: Final = 0.1
ASK_EVERY_S: Final = 10.0
_APART: Final = "--initial-cluster names members of another cluster"
_RESTORE: Final = (
    "Stop all members, and restore each again with its --name, --initial-advertise-peer-urls and the whole "
    "--initial-cluster"
)


class NamedMembers:
    def __init__(self, config: Config, peer_manager: PeerManager, lifecycle: Lifecycle, tls: Tls | None) -> None:
        """`tls`: for calling members over https."""
        self._named = {name: list(map(str, urls)) for name, urls in config.initial_cluster.items()}
        self._marker = MemberPaths(config.data_dir).apart
        self._peer_manager = peer_manager
        self._members = peer_manager.members
        self._identity = peer_manager.identity
        self._lifecycle = lifecycle
        self._tls = tls
        self._asking: asyncio.Task[None] | None = None
        self._due_s = 0.0
        self.apart: list[str] = []
        """The named members that ran in another cluster when they were last asked."""

    async def reject_if_apart(self) -> None:
        """Returns at once unless this member is restored and has never served. Raises StartError and OSError."""
        own = self._members.get(self._identity.member_id)
        if own is None or own.client_urls or not own.data_id:  # only a restore records the data id before the URLs
            return
        if apart := await self._find_apart():
            write_durably(self._marker, b"")
        if apart or (self._unlisted() and exists(self._marker)):
            raise StartError(
                f"{_APART}: {', '.join(apart or self._unlisted())}. This member was restored without them, so its "
                "writes would never reach them",
                f"{_RESTORE}. To continue with this member alone, stop the others for good, and delete {self._marker}",
            )

    def on_tick(self, now: float) -> None:
        if now < self._due_s or (self._asking is not None and not self._asking.done()):
            return
        self._due_s = now + ASK_EVERY_S
        # After a removal the settings are outdated, and the machines that they name may serve other clusters.
        if self._unlisted() and len(self._members) == 1 and not self._members.removed:
            self._asking = self._lifecycle.spawn(self._report())
        else:
            self.apart = []

    async def _report(self) -> None:
        apart = await self._find_apart()
        if apart and apart != self.apart:
            _log.error(_APART, extra={"kv": {"members": apart, "hint": _RESTORE}})
        self.apart = apart

    def _unlisted(self) -> dict[str, list[str]]:
        """The named members whose URLs are not those of a member."""
        listed = {*self._peer_manager.own_urls(), *(url for each in self._members for url in each.peer_urls)}
        return {name: urls for name, urls in self._named.items() if listed.isdisjoint(urls)}

    async def _find_apart(self) -> list[str]:
        return [name for name, view in (await self._ask()).items() if self._is_apart(view)]

    async def _ask(self) -> dict[str, peer_pb2.MembersResponse]:
        unlisted = self._unlisted()
        while True:
            results = await asyncio.gather(*(members_at(urls, self._tls) for urls in unlisted.values()))
            is_opening = any(isinstance(each, RpcError) and each.text == TEXT_STARTING for each in results)
            if not is_opening or self._lifecycle.stopped.done():
                named = zip(unlisted, results, strict=True)
                return {name: each for name, each in named if not isinstance(each, RpcError)}
            await asyncio.sleep(RETRY_S)  # it has data, and will soon tell which

    def _is_apart(self, view: peer_pb2.MembersResponse) -> bool:
        """A URL may also be another name for this member, or for one of its peers."""
        if view.member_id == self._identity.member_id:
            return view.instance_id != self._peer_manager.instance_id
        return view.cluster_id != self._identity.cluster_id or self._members.get(view.member_id) is None
