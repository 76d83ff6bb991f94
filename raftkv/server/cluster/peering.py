"""Connects the network between members with this member's Raft core, store and member list.

Messages of other members go to the core; offers of a snapshot go to the installer, reports of a different state to the
comparison of states. Lost connections and refusals are reported to the core or the log. All on the event loop.
"""

from __future__ import annotations

import logging
import time
from typing import TYPE_CHECKING, Final

from raftkv.apply import CORRUPT, Kind
from raftkv.pb import peer_pb2, rpc_pb2
from raftkv.raft import NOBODY, BadMessage, LogDamaged, MessageType
from raftkv.rpc.codes import Code
from raftkv.server.cluster.divergence import Divergence
from raftkv.server.cluster.installer import Installer
from raftkv.server.cluster.kept_proposals import KeptProposals
from raftkv.server.cluster.own_removal import OwnRemoval
from raftkv.server.errors import DataForgotten, NodeError, Removed
from raftkv.server.peers import (
    Copies,
    Identity,
    KnownDirectories,
    Links,
    PeerService,
    Refused,
    RefusedAsRemoved,
    RefusedByCluster,
    RefusedWithOtherData,
)
from raftkv.server.peers.protocol import TEXT_REMOVED
from raftkv.server.upkeep.log_readers import LogReaders
from raftkv.version import PROTOCOL_VERSION, RAFTKV_VERSION
from raftkv.wire import encode_conf_state

if TYPE_CHECKING:
    import asyncio
    from collections.abc import Callable, Sequence

    from raftkv.config import Config
    from raftkv.histogram import Histogram
    from raftkv.membership import Member
    from raftkv.raft import Message, RawNode
    from raftkv.rpc.service import Call
    from raftkv.rpc.tls.contexts import Tls
    from raftkv.server.callbacks import Propose
    from raftkv.server.cluster.first_election import FirstElection
    from raftkv.server.consensus.ready_loop import ReadyLoop
    from raftkv.server.lifecycle import Lifecycle
    from raftkv.server.peers.link import Link
    from raftkv.server.startup.bootstrap import Booted
    from raftkv.server.upkeep.defragment import Pausable

_log = logging.getLogger(__name__)

REPORT_REFUSAL_EVERY_S: Final = 30.0
RAISE_AGAIN_S: Final = 0.5
KEEP_TIMEOUTS: Final = 2
"""Election timeouts for which proposals are kept while the leadership is being moved. A move is given up after one."""


class Peering:
    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        config: Config,
        booted: Booted,
        life: Lifecycle,
        rawnode: RawNode,
        ready_loop: ReadyLoop,
        first_election: FirstElection,
        propose: Propose,
        pausables: Sequence[Pausable],
        exchange: asyncio.Lock,
        sent_snapshots: Histogram,
        tls: Tls | None,
        *,
        hold: Callable[[Message], bool],
        before_proposals: Callable[[], None],
        on_forwarded: Callable[[Call, peer_pb2.ForwardRequest], None],
        on_store_replaced: Callable[[], None],
    ) -> None:
        """`pausables`, `exchange`: see `Installer`. `tls`: for calling members over https. `hold`: see
        `Reconfiguration`. `before_proposals`: entries of another member are about to go into the log of this leader.
        `on_forwarded`: see `LeaderCalls`. `on_store_replaced`: all state in memory must be loaded again."""
        self.identity = Identity(booted.cluster_id, booted.member_id, booted.data_id)
        self.members = booted.members
        self.directories = KnownDirectories(config.data_dir / "member", booted.members)
        self.links = Links(loop, self.identity, self._own_urls, self, tls)
        self._loop = loop
        self._config = config
        self._life = life
        self._rawnode = rawnode
        self._accepts_entries = ready_loop.accepts
        self._schedule = ready_loop.schedule
        self._first_election = first_election
        self._propose = propose
        self._hold = hold
        self._before_proposals = before_proposals
        self.on_forwarded = on_forwarded
        self.on_inspected: Callable[[Call, peer_pb2.InspectRequest], None] = _inspect_later
        """Set by the API."""
        self.on_store_replaced = on_store_replaced
        self._applier = booted.applier
        self._alarms = booted.alarms
        self._log_in_memory = booted.storage
        self.copies = Copies(loop, booted.backend, self._encoded_conf_state, self._on_copy_ended, sent_snapshots)
        self.log_readers = LogReaders()
        self.service = PeerService(self, self.copies)
        self.installer = Installer(
            self.identity,
            booted.backend,
            config.data_dir / "member" / "snap",
            pausables,
            exchange,
            self,
            life.spawn,
            life.fail,
            tls,
        )
        self.divergence = Divergence(self.identity, self._applier, self.links, self._voters, life.spawn, life.end)
        self.own_removal = OwnRemoval(
            self.identity.member_id,
            self.links,
            self._voters,
            lambda: life.end(removed(self.identity.member_id)),
            config.request_timeout_s,
        )
        self._kept = KeptProposals(loop, self._is_proposed, KEEP_TIMEOUTS * config.election_timeout_ms / 1000)
        self._known: tuple[Member, ...] = ()
        """The members as of the last update of the links."""
        self._reported_s: dict[int, float] = {}
        """Peer -> when its refusal was last logged."""

    def _own_urls(self) -> Sequence[str]:
        """Where this member listens for others, according to the member list and to its settings. They differ while its
        URLs are being changed."""
        own = self.members.get(self.identity.member_id)
        listed = own.peer_urls if own is not None else ()
        return tuple(dict.fromkeys((*listed, *map(str, self._config.initial_advertise_peer_urls))))

    def _voters(self) -> tuple[int, ...]:
        return self._applier.conf_state.voters

    def _encoded_conf_state(self) -> bytes:
        return encode_conf_state(self._applier.conf_state)

    # --- start and stop -----------------------------------------------------------------------------------------------

    def on_tick(self, now: float) -> None:
        self.update_links()
        self.links.on_tick(now)
        self.own_removal.on_tick(now)
        self.copies.on_tick(now)

    def update_links(self) -> None:
        """Make the links follow the member list. Cheap if nothing has changed."""
        members = tuple(self.members)
        if members != self._known:
            self._known = members
            self.links.update(members)
            self._loop.call_soon(self._check_connected)  # not in the middle of an entry that is being applied

    def _check_connected(self) -> None:
        """A member has perhaps published another data directory than that of the member that is connected."""
        self.service.check_streams()
        for link in self.links:
            link.check()

    def on_members_changed(self) -> None:
        """A change of the membership was applied."""
        self.trim_log()  # a member that joins must not be sent the log's first entry: see ReplicaLog.trim
        self.update_links()
        if self.members.was_removed(self.identity.member_id):
            self.own_removal.begin(self._loop.time())

    def trim_log(self) -> None:
        """Forget entries of the log in memory that no other member will ask for. On disk the log reaches back to the
        last checkpoint, or as far as this."""
        conf_state = self._applier.conf_state
        is_only_member = conf_state.voters == (self.identity.member_id,) and not conf_state.learners
        keep = 0 if is_only_member else self._config.snapshot_catchup_entries
        keep = self.log_readers.entries_to_keep(keep, self._loop.time())
        self._log_in_memory.trim(keep, self.copies.oldest_index)

    async def stop(self) -> None:
        self.installer.stop()
        self.service.end_streams()
        await self.copies.stop()
        self.links.close()

    # --- links --------------------------------------------------------------------------------------------------------

    def accepts(self, peer_id: int, data_id: int) -> bool:
        """False for a member that lost its data directory. The others would count on votes and log entries that it no
        longer has, and acknowledged writes could be lost."""
        recognised = self.directories.recognises(peer_id, data_id)
        if not recognised and self._may_log_refusal(peer_id):
            _log.error(
                "ignoring a member whose data directory was replaced: remove it from the cluster and add it again",
                extra={"kv": {"peer": f"{peer_id:x}"}},
            )
        return recognised

    def on_link_up(self, peer_id: int) -> None:
        self._first_election.on_peer_connected()

    def on_link_down(self, peer_id: int) -> None:
        self._rawnode.report_unreachable(peer_id)
        self.copies.on_member_lost(peer_id)
        self._schedule()

    def on_refused(self, peer_id: int, refusal: Refused) -> None:
        if isinstance(refusal, RefusedAsRemoved) and self.own_removal.under_way:
            self.own_removal.on_refused(peer_id)
        elif isinstance(refusal, RefusedAsRemoved):
            self._life.end(removed(self.identity.member_id))
        elif isinstance(refusal, RefusedWithOtherData):
            self._life.end(forgotten(self.identity.member_id))
        elif self._may_log_refusal(peer_id):
            hint = ""
            if isinstance(refusal, RefusedByCluster):
                hint = "its peer URL leads to a member of another cluster: check --initial-cluster and the token"
            fields = {"peer": f"{peer_id:x}", "reason": str(refusal), "hint": hint}
            _log.error("another member refuses to talk to this one", extra={"kv": fields})

    def _may_log_refusal(self, peer_id: int) -> bool:
        now = self._loop.time()
        if now - self._reported_s.get(peer_id, float("-inf")) < REPORT_REFUSAL_EVERY_S:
            return False
        self._reported_s[peer_id] = now
        return True

    def on_member_connected(self, member_id: int, urls: Sequence[str]) -> None:
        link = self.links.get(member_id)
        if link is not None:
            link.try_also(urls)
            link.connect_now()
        self.copies.on_member_connected(member_id)

    def on_unknown_member(self, member_id: int, urls: Sequence[str]) -> None:
        self.links.add_unlisted(member_id, urls)

    def on_unknown_member_gone(self, member_id: int) -> None:
        self.links.drop_unlisted(member_id)

    def on_link_closed(self, peer_id: int) -> None:
        """The link to a removed member has closed."""
        self._reported_s.pop(peer_id, None)
        self.service.drop(peer_id)

    def on_message_lost(self, message: Message) -> None:
        if message.type is MessageType.SNAP:
            self._rawnode.report_snapshot(message.to, False)
        else:
            self._rawnode.report_unreachable(message.to)

    def on_snapshot_offered(self, member_id: int) -> None:
        self.copies.expect(member_id)

    def _on_copy_ended(self, member_id: int, received: bool) -> None:
        self._rawnode.report_snapshot(member_id, received)
        self._schedule()

    # --- requests of other members ------------------------------------------------------------------------------------

    def on_peer_message(self, message: Message) -> None:
        """Raises BadMessage."""
        if self._life.stopped.done():
            return
        if message.state_index:
            self.divergence.check(message.sender, message.state_index, message.state_hash)
        if message.type is MessageType.SNAP:
            self._on_snapshot_offer(message)
        elif message.type is MessageType.PROP and message.entries:
            if not self._is_proposed(message):
                self._kept.add(message)
        elif not message.entries or self._accepts_entries(message.entries):
            self._step(message)

    def _is_proposed(self, message: Message) -> bool:
        """Give a proposal of another member to the core. False: the core has dropped it, but can use it soon (see
        `KeptProposals`). Raises BadMessage."""
        rawnode = self._rawnode
        if self._life.stopped.done() or (rawnode.is_leader and not self._accepts_entries(message.entries)):
            return True  # lost, as if the network had lost it
        if self._hold(message):
            return True
        if rawnode.is_leader:
            self._before_proposals()
        last_index = rawnode.last_index
        self._step(message)
        return rawnode.last_index > last_index if rawnode.is_leader else rawnode.lead != NOBODY

    def _step(self, message: Message) -> None:
        try:
            self._rawnode.step(message)
        except LogDamaged as damage:
            self._life.fail(damage)
            return
        self._schedule()

    def _on_snapshot_offer(self, message: Message) -> None:
        snapshot = message.snapshot
        if snapshot is None or message.term < self._rawnode.term:
            return
        # It also shows that the leader is alive. The core must know, or it would campaign during the transfer.
        self._step(_as_heartbeat(message))
        if snapshot.index <= self._rawnode.committed:
            self._step(message)  # the core answers that it is not needed
            return
        link = self.links.get(message.sender)
        if link is None:
            raise BadMessage(f"a snapshot is offered by {message.sender:x}, which is not a known member")
        self.installer.on_offer(message, link.url)

    def on_snapshot_ready(self, message: Message) -> bool:
        rawnode = self._rawnode
        if message.term < rawnode.term and rawnode.lead not in (NOBODY, self.identity.member_id):
            # Another member leads by now. What was committed under the last leader stays committed, so the copy is
            # still valid.
            message.term, message.sender = rawnode.term, rawnode.lead
        assert message.snapshot is not None
        # The copy may be newer than the offer, and have entries of a leader that this member has not heard of yet.
        message.term = max(message.term, message.snapshot.term)
        self._step(message)
        return self._rawnode.pending_snapshot is message.snapshot

    @property
    def last_index(self) -> int:
        return self._rawnode.last_index

    def probed(self) -> peer_pb2.ProbeResponse:
        return peer_pb2.ProbeResponse(
            version=RAFTKV_VERSION,
            leader=self._rawnode.lead,
            term=self._rawnode.term,
            cluster_version=PROTOCOL_VERSION,
            clock_ms=int(time.time() * 1000),
        )

    def cluster_versions(self) -> list[str | None]:
        """The highest version that each other member supports; None for one that has not answered yet."""
        return [None if link is None else link.cluster_version for link in self._other_links()]

    def clocks_ahead_s(self) -> list[float | None]:
        """See `Link.clock_ahead_s`, for each other member."""
        return [None if link is None else link.clock_ahead_s for link in self._other_links()]

    def _other_links(self) -> list[Link | None]:
        return [self.links.get(each.id) for each in self.members if each.id != self.identity.member_id]

    def known_members(self) -> peer_pb2.MembersResponse:
        return peer_pb2.MembersResponse(
            cluster_id=self.identity.cluster_id,
            members=[each.to_record() for each in self.members],
            removed=self.members.removed,
            leader=self._rawnode.lead,
            committed=self._applier.index,  # the member list is as of this entry; the core may have committed more
        )

    def state_hashes(self, first: int, last: int) -> peer_pb2.StateHashesResponse:
        begin, hashes = self._applier.hashes.between(first, last)
        return peer_pb2.StateHashesResponse(first=begin, hashes=hashes)

    def on_diverged(self, reporter: int, request: peer_pb2.DivergedRequest) -> None:
        """A member reports that a state differs. If it means this member, find out whether it is right. If it means
        itself, raise the alarm CORRUPT for it. Every member does that, because the leader may be the one that is wrong;
        a second alarm changes nothing."""
        if request.member_id == self.identity.member_id:
            self.divergence.inquire(reporter, request.index)
        elif request.member_id == reporter:
            message = rpc_pb2.AlarmRequest(
                action=rpc_pb2.AlarmRequest.ACTIVATE, memberID=request.member_id, alarm=CORRUPT
            )
            fields = {"member": f"{request.member_id:x}", "first_index": request.index}
            _log.critical("a member's state differs from that of the others; raising CORRUPT", extra={"kv": fields})
            self._raise_alarm(message)

    def _raise_alarm(self, message: rpc_pb2.AlarmRequest) -> None:
        if (message.memberID, message.alarm) not in self._alarms.active():
            self._propose(Kind.ALARM, message.SerializeToString(), self._on_alarm_answered, message)

    def _on_alarm_answered(self, message: rpc_pb2.AlarmRequest, result: object) -> None:
        """The leader that stopped may have taken the proposal with it, so try until the alarm is raised."""
        if isinstance(result, NodeError) and not self._life.stopped.done():
            self._loop.call_later(RAISE_AGAIN_S, self._raise_alarm, message)


def _as_heartbeat(message: Message) -> Message:
    """A heartbeat with the sender and term of this message."""
    return type(message)(MessageType.HEARTBEAT, message.to, sender=message.sender, term=message.term)


def removed(member_id: int) -> Removed:
    return Removed(
        f"{TEXT_REMOVED}, so {member_id:x} stops. To add it again, remove its data directory, run etcdctl member add, "
        "and start it with --initial-cluster-state=existing"
    )


def forgotten(member_id: int) -> DataForgotten:
    return DataForgotten(
        f"member {member_id:x} joined the cluster with another data directory than this one. The other members refuse "
        "it, because without that data it no longer knows its votes and log entries. If --data-dir is wrong, correct "
        f"it. If the data is lost, replace the member: etcdctl member remove {member_id:x}; etcdctl member add; then "
        "start it with an empty data directory and --initial-cluster-state=existing. If the cluster has never served "
        "clients, you can also empty the data directories of all members and start them again"
    )


def _inspect_later(call: Call, _request: peer_pb2.InspectRequest) -> None:
    call.fail(Code.UNAVAILABLE, "that member is starting")
