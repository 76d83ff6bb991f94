"""The links to all other members. This is the transport of the Ready loop.

There is one link for each member in the member list. Messages are sent without waiting, and may be lost or overtake
each other (`link.is_bulk`). The core is notified of lost appends and snapshot offers.
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Final, Protocol

from raftkv.pb import peer_pb2
from raftkv.raft.types import MessageType
from raftkv.server.transport.link import Link, LinkOwner

if TYPE_CHECKING:
    import asyncio
    from collections.abc import Callable, Collection, Iterable, Iterator, Sequence

    from raftkv.raft.types import Message
    from raftkv.rpc.tls.contexts import Tls
    from raftkv.server.transport.protocol import Identity
    from raftkv.state.membership.members import Member

_log = logging.getLogger(__name__)

LINGER_S: Final = 1.0
"""The link to a removed member stays open for this long, so that the member learns of its removal."""


class LinksOwner(LinkOwner, Protocol):
    def on_link_closed(self, peer_id: int) -> None:
        """The link to a removed member has closed."""

    def on_message_lost(self, message: Message) -> None:
        """An append or a snapshot message was dropped."""

    def on_snapshot_offered(self, member_id: int) -> None:
        """A snapshot message was sent, so that member may now fetch the snapshot."""


class Links:
    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        identity: Identity,
        own_urls: Callable[[], Sequence[str]],
        owner: LinksOwner,
        tls: Tls | None = None,
    ) -> None:
        """`own_urls`: the URLs at which this member listens for others. `tls`: for https."""
        self._loop = loop
        self._identity = identity
        self._own_urls = own_urls
        self._owner = owner
        self._tls = tls
        self._links: dict[int, Link] = {}
        self._leaving: dict[int, float] = {}
        """Removed members -> when their links close (loop time)."""
        self._unlisted: set[int] = set()
        """Members that have a link but are not in the member list yet: see `add_unlisted`."""

    def __iter__(self) -> Iterator[Link]:
        return iter(self._links.values())

    def get(self, member_id: int) -> Link | None:
        return self._links.get(member_id)

    def update(self, members: Iterable[Member]) -> None:
        """Follow a change of the member list: open, move and close links."""
        wanted = {each.id: each for each in members if each.id != self._identity.member_id}
        for member_id, member in wanted.items():
            link = self._links.get(member_id)
            self._leaving.pop(member_id, None)
            self._unlisted.discard(member_id)
            if link is None:
                self._links[member_id] = self._new_link(member_id, member.peer_urls)
            else:
                link.set_urls(member.peer_urls)
        for member_id in self._links:
            if member_id not in wanted and member_id not in self._unlisted:
                self._leaving.setdefault(member_id, self._loop.time() + LINGER_S)

    def _new_link(self, member_id: int, urls: Sequence[str]) -> Link:
        return Link(self._loop, self._identity, member_id, urls, self._own_urls(), self._owner, self._tls)

    def add_unlisted(self, member_id: int, urls: Sequence[str]) -> None:
        """A member of this cluster that is not in the member list yet sends messages. It may be the leader, added while
        this member was down, and it can only send the missing entries if it gets responses (thesis §4.1). So it has a
        link until `drop_unlisted`."""
        if member_id not in self._links and urls:
            self._unlisted.add(member_id)
            self._links[member_id] = self._new_link(member_id, urls)

    def drop_unlisted(self, member_id: int) -> None:
        """The member has disconnected. If it is in the member list by now, its link stays."""
        if member_id in self._unlisted:
            self._unlisted.discard(member_id)
            self._links.pop(member_id).close()

    def send(self, messages: Sequence[Message]) -> None:
        links = self._links
        touched: dict[int, Link] = {}
        for message in messages:
            link = links.get(message.to)
            if link is None or not link.send(message):
                if message.type in _LOSS_MATTERS:
                    self._owner.on_message_lost(message)
                continue
            touched[message.to] = link
            if message.snapshot is not None:
                self._owner.on_snapshot_offered(message.to)
        for link in touched.values():
            link.flush()

    def on_tick(self, now: float) -> None:
        for member_id in [each for each, due_s in self._leaving.items() if now >= due_s]:
            del self._leaving[member_id]
            self._links.pop(member_id).close()
            self._owner.on_link_closed(member_id)
        for link in self._links.values():
            link.on_tick(now)

    def connected_since(self, member_id: int) -> float | None:
        """Loop time since which messages of any size have reached that member; None if they do not."""
        link = self._links.get(member_id)
        return None if link is None or member_id in self._leaving else link.connected_since_s

    def reaches(self, member_id: int) -> bool:
        """Whether messages of any size can currently be delivered to that member."""
        return self.connected_since(member_id) is not None

    def can_send(self, member_id: int) -> bool:
        """Whether at least small ones can."""
        link = self._links.get(member_id)
        return link is not None and link.up and member_id not in self._leaving

    def describe(self) -> peer_pb2.ProbedLinks:
        return peer_pb2.ProbedLinks(
            outgoing=[each.peer_id for each in self if each.is_connected],
            mutual=[each.peer_id for each in self if each.is_mutual],
        )

    def rtt_s(self, member_id: int) -> float:
        """The round trip to that member without load. 0 if it is no peer, or is not known."""
        link = self._links.get(member_id)
        return 0.0 if link is None else link.min_rtt_s

    def quorum_rtt_s(self, voters: Collection[int]) -> float:
        """The round trip that a commit takes without load: to the farthest of the nearest members that form a quorum
        with this one. 0 if it needs no other member, or is not known."""
        trips = sorted(link.min_rtt_s for each in voters if (link := self._links.get(each)) is not None)
        needed = len(voters) // 2
        return trips[needed - 1] if 0 < needed <= len(trips) else 0.0

    def close(self) -> None:
        for link in self._links.values():
            link.close()


_LOSS_MATTERS: Final = frozenset({MessageType.APP, MessageType.SNAP})
