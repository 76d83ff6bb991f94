"""Finds out whether the other members that --initial-cluster names are this member's cluster.

A restore takes the member list from its own flags, and a later start ignores --initial-cluster. So a snapshot that is
restored on three machines without those flags gives three clusters of one, with the same ids, which never call each
other. Only the settings show that they were meant to be one.

A restored member therefore does not serve for the first time while a named member runs in another cluster. Those that
are down do not count: one member is often restored because the others are gone. They may only be out of reach, so the
only member of a cluster keeps asking, and reports any that has its id.
"""

from __future__ import annotations

import asyncio
import logging
from typing import TYPE_CHECKING, Final

from raftkv.rpc.causes import TEXT_STARTING
from raftkv.rpc.codes import RpcError
from raftkv.server.bootstrap.initial_cluster import members_at
from raftkv.server.conditions import Condition
from raftkv.server.errors import Stopped

if TYPE_CHECKING:
    from raftkv.config import Config
    from raftkv.pb import peer_pb2
    from raftkv.rpc.tls.contexts import Tls
    from raftkv.server.cluster.peer_manager import PeerManager
    from raftkv.server.conditions import Conditions
    from raftkv.server.lifecycle import Lifecycle

_log = logging.getLogger(__name__)

RETRY_S: Final = 0.5
TWINS_EVERY_S: Final = 10.0
_HINT: Final = (
    "Stop all members, and restore each again with its --name, --initial-advertise-peer-urls and the whole "
    "--initial-cluster. To continue with this member's data alone, stop the others"
)


class NamedMembers:
    def __init__(
        self, config: Config, peer_manager: PeerManager, conditions: Conditions, lifecycle: Lifecycle, tls: Tls | None
    ) -> None:
        """`tls`: for calling members over https."""
        self._named = {name: list(map(str, urls)) for name, urls in config.initial_cluster.items()}
        self._peer_manager = peer_manager
        self._members = peer_manager.members
        self._identity = peer_manager.identity
        self._conditions = conditions
        self._lifecycle = lifecycle
        self._tls = tls
        self._asking: asyncio.Task[None] | None = None
        self._due_s = 0.0
        self.twins: list[str] = []
        """The named members that have responded last with this member's own ids."""

    async def await_none_apart(self) -> None:
        """Returns at once unless this member is restored and has never served. Raises the reason if it stops."""
        own, stopped = self._members.get(self._identity.member_id), self._lifecycle.stopped
        if own is None or own.client_urls or not own.data_id:  # only a restore records the data id before the URLs
            return
        logged: list[str] = []
        while apart := [name for name, response in (await self._ask()).items() if self._is_apart(response)]:
            if apart != logged:
                logged, fields = apart, {"members": apart, "hint": _HINT}
                _log.error("--initial-cluster names members of another cluster, not serving", extra={"kv": fields})
            reason = f"{Condition.APART.value}: {', '.join(apart)}. {_HINT}"
            self._conditions.set(Condition.APART, True, reason)
            await asyncio.wait((stopped,), timeout=RETRY_S)
            if stopped.done():
                raise stopped.result() or Stopped
        self._conditions.set(Condition.APART, False)

    def on_tick(self, now: float) -> None:
        if now >= self._due_s and (self._asking is None or self._asking.done()):
            self._due_s = now + TWINS_EVERY_S
            if self._unlisted() and all(each.id == self._identity.member_id for each in self._members):
                self._asking = self._lifecycle.spawn(self._find_twins())
            else:
                self.twins = []

    async def _find_twins(self) -> None:
        ids = (self._identity.cluster_id, self._identity.member_id)
        twins = [
            name
            for name, each in (await self._ask()).items()
            if not isinstance(each, RpcError) and (each.cluster_id, each.member_id) == ids and self._is_apart(each)
        ]
        if twins and twins != self.twins:
            _log.error("other members have the same ids as this one", extra={"kv": {"members": twins, "hint": _HINT}})
        self.twins = twins

    def _unlisted(self) -> dict[str, list[str]]:
        """The named members whose URLs are not those of a member."""
        listed = {*self._peer_manager.own_urls(), *(url for each in self._members for url in each.peer_urls)}
        return {name: urls for name, urls in self._named.items() if listed.isdisjoint(urls)}

    async def _ask(self) -> dict[str, peer_pb2.MembersResponse | RpcError]:
        unlisted = self._unlisted()
        responses = await asyncio.gather(*(members_at(urls, self._tls) for urls in unlisted.values()))
        return dict(zip(unlisted, responses, strict=True))

    def _is_apart(self, response: peer_pb2.MembersResponse | RpcError) -> bool:
        """A URL may also be another name for this member, or for one of its peers."""
        if isinstance(response, RpcError):
            return response.text == TEXT_STARTING  # it has data, and will soon tell which
        if response.member_id == self._identity.member_id:
            return response.instance_id != self._peer_manager.instance_id
        return response.cluster_id != self._identity.cluster_id or self._members.get(response.member_id) is None
