"""Keeps the peer links in sync with the member list, and reports link events to the Raft core.

Incoming messages are dispatched by `inbox`.
"""

from __future__ import annotations

import logging
import secrets
from contextlib import suppress
from dataclasses import replace
from typing import TYPE_CHECKING, Final

from raftkv.pb import peer_pb2
from raftkv.raft.codec.records import encode_conf_state
from raftkv.raft.types import NOBODY, MessageType
from raftkv.rpc.codes import RpcError
from raftkv.server.bootstrap.initial_cluster import GENESIS, fetch_members
from raftkv.server.cluster.first_election import FirstElection
from raftkv.server.cluster.member_lookup import newer_urls
from raftkv.server.cluster.own_removal import OwnRemoval
from raftkv.server.errors import DataDirectoryMismatch, Removed
from raftkv.server.hooks import Hook
from raftkv.server.maintenance.log_readers import LogReaders
from raftkv.server.transport import protocol
from raftkv.server.transport.callers import Callers
from raftkv.server.transport.directories import KnownDirectories
from raftkv.server.transport.links import Links
from raftkv.server.transport.protocol import Identity
from raftkv.server.transport.snapshot_server import SnapshotServer
from raftkv.state.membership.ids import successor_id, token_id
from raftkv.system.member_paths import MemberPaths

if TYPE_CHECKING:
    from collections.abc import Sequence
    from pathlib import Path

    from raftkv.config.model import Config
    from raftkv.observability.histogram import Histogram
    from raftkv.raft.types import Message
    from raftkv.rpc.tls.contexts import Tls
    from raftkv.server.bootstrap.data_dir import Booted
    from raftkv.server.consensus.raft_node import RaftNode
    from raftkv.server.transport.link import Link
    from raftkv.state.membership.members import Member

_log = logging.getLogger(__name__)

REPORT_REJECTION_EVERY_S: Final = 30.0


class PeerManager:
    def __init__(
        self,
        raft: RaftNode,
        config: Config,
        booted: Booted,
        identity: Identity,
        callers: Callers,
        sent_snapshots: Histogram,
        tls: Tls | None,
    ) -> None:
        """`tls`: for calling members over https."""
        loop, lifecycle = raft.loop, raft.lifecycle
        self._raft = raft
        self._loop = loop
        self._lifecycle = lifecycle
        self._rawnode = raft.core
        self._config = config
        self._tls = tls
        self._applier = booted.applier
        self._log_in_memory = booted.storage
        self.identity = identity
        self.callers = callers
        self.instance_id: Final = secrets.randbits(64)
        """Tells this process from another with the same ids, even on a copy of the data directory."""
        self.members = booted.members
        self.directories = KnownDirectories(MemberPaths(config.data_dir).member, booted.members)
        self.links = Links(loop, self.identity, self.own_urls, self, tls)
        self.snapshots = SnapshotServer(
            loop, booted.backend, self._encoded_conf_state, self._on_snapshot_ended, sent_snapshots
        )
        self.log_readers = LogReaders()
        self.first_election = FirstElection(raft, config)
        self.own_removal = OwnRemoval(
            raft.member_id,
            self.links,
            raft.voters,
            lambda: lifecycle.end(removed(raft.member_id)),
            config.request_timeout_s,
        )
        self.members_updated: Final[Hook[[]]] = Hook()
        self.link_closed: Final[Hook[[int]]] = Hook()
        """With the id of a removed member."""
        self._known: tuple[Member, ...] = ()
        """The members as of the last update of the links."""
        self._reported_s: dict[int, float] = {}
        """Peer -> when its rejection was last logged."""

    def own_urls(self) -> Sequence[str]:
        """This member's peer URLs, from both the member list and its settings. They differ while the URLs are being
        changed."""
        own = self.members.get(self.identity.member_id)
        listed = own.peer_urls if own is not None else ()
        return tuple(dict.fromkeys((*listed, *map(str, self._config.initial_advertise_peer_urls))))

    def _encoded_conf_state(self) -> bytes:
        return encode_conf_state(self._applier.conf_state)

    # --- start and stop -----------------------------------------------------------------------------------------------

    def on_tick(self, now: float) -> None:
        self.update_links()
        self.links.on_tick(now)
        self.own_removal.on_tick(now)
        self.snapshots.on_tick(now)
        self.first_election.on_tick(now)
        self.trim_log()

    def update_links(self) -> None:
        """Sync the links with the member list. Cheap if nothing has changed."""
        members = tuple(self.members)
        if members != self._known:
            self._known = members
            self.links.update(members)
            self._loop.call_soon(self._check_connected)  # not in the middle of an entry that is being applied

    def _check_connected(self) -> None:
        """Recheck connected peers: the data ID that a member has published may differ from that of its connection."""
        self.members_updated.emit()
        for link in self.links:
            link.check()

    def on_members_changed(self) -> None:
        """A membership change was applied."""
        self.trim_log()  # a member that joins must not be sent the log's first entry: see ReplicaLog.trim
        self.update_links()
        if self.members.was_removed(self.identity.member_id):
            self.own_removal.begin(self._loop.time())

    def trim_log(self) -> None:
        """Drop in-memory log entries that no peer will need. The WAL reaches back to the last checkpoint, or as far as
        the in-memory log."""
        keep = 0 if self._raft.is_only_member() else self._config.snapshot_catchup_entries
        keep = self.log_readers.entries_to_keep(keep, self._loop.time())
        self._log_in_memory.trim(keep, self.snapshots.oldest_index)

    async def stop(self) -> None:
        self.callers.close()
        await self.snapshots.stop()
        self.links.close()

    # --- links --------------------------------------------------------------------------------------------------------

    def accepts(self, peer_id: int, data_id: int) -> bool:
        """False for a member that lost its data directory. The others would rely on votes and log entries that it no
        longer has, and acknowledged writes could be lost."""
        recognised = self.directories.recognises(peer_id, data_id)
        if not recognised and self._may_log_rejection(peer_id):
            _log.error(
                "rejecting peer whose data directory was replaced: remove it from the cluster and add it again",
                extra={"kv": {"peer": f"{peer_id:x}"}},
            )
        return recognised

    async def newer_urls(self, member_id: int) -> Sequence[str]:
        return await newer_urls(member_id, self.known_members(), self.callers, self._tls)

    def on_link_up(self, peer_id: int) -> None:
        self.first_election.on_peer_connected()

    def on_link_down(self, peer_id: int) -> None:
        self._rawnode.report_unreachable(peer_id)
        self.snapshots.on_member_lost(peer_id)
        self._raft.wake()

    def on_rejected(self, peer_id: int, rejection: RpcError) -> None:
        reason = protocol.rejection_in(rejection)
        # An unlisted peer may belong to an earlier cluster with the same id. `split_cluster` decides about that.
        is_listed = self.members.get(peer_id) is not None
        if reason == protocol.TEXT_REMOVED and self.own_removal.in_flight:
            self.own_removal.on_rejected(peer_id)
        elif reason == protocol.TEXT_REMOVED and (is_listed or self._rawnode.lead == NOBODY):
            self._lifecycle.spawn(self._end_as_removed(self.links.get(peer_id)))
        elif reason == protocol.TEXT_OTHER_DATA and is_listed:
            self._lifecycle.end(data_directory_mismatch(self.identity.member_id))
        elif self._may_log_rejection(peer_id):
            fields = {"peer": f"{peer_id:x}", "reason": rejection.text}
            if reason == protocol.TEXT_OTHER_CLUSTER:
                hint = "its peer URL belongs to another cluster: check --initial-cluster and --initial-cluster-token"
                _log.error(protocol.LOG_OTHER_CLUSTER, extra={"kv": fields | {"hint": hint}})
            elif reason == protocol.TEXT_UNPROVEN:
                fields["hint"] = protocol.CHECK_PEER_URL
                _log.error("peer cannot call this member back", extra={"kv": fields})
            else:
                _log.error("connection rejected by peer", extra={"kv": fields})

    async def _end_as_removed(self, link: Link | None) -> None:
        """Only the peer knows whether an operator has removed this member, or an empty one has taken its place."""
        own_id, known = self.identity.member_id, set[int]()
        if link is not None:
            with suppress(RpcError):
                response = await fetch_members(link.url, tls=self._tls)
                known = {*response.removed, *(each.ID for each in response.members)}
        new_ids = known & {successor_id(own_id), successor_id(own_id, is_learner=True)}
        self._lifecycle.end(replaced(own_id, new_ids.pop(), self._config.data_dir) if new_ids else removed(own_id))

    def _may_log_rejection(self, peer_id: int) -> bool:
        now = self._loop.time()
        if now - self._reported_s.get(peer_id, float("-inf")) < REPORT_REJECTION_EVERY_S:
            return False
        self._reported_s[peer_id] = now
        return True

    def on_member_connected(self, member_id: int, urls: Sequence[str]) -> None:
        link = self.links.get(member_id)
        if link is not None:
            link.try_also(urls)
            link.connect_now()
        self.snapshots.on_member_connected(member_id)

    def on_unknown_member(self, member_id: int, urls: Sequence[str]) -> None:
        self.links.add_unlisted(member_id, urls)

    def on_unknown_member_gone(self, member_id: int) -> None:
        self.links.drop_unlisted(member_id)

    def on_link_closed(self, peer_id: int) -> None:
        """The link to a removed member has closed."""
        self._reported_s.pop(peer_id, None)
        self.link_closed.emit(peer_id)

    def on_message_lost(self, message: Message) -> None:
        if message.type is MessageType.SNAP:
            self._rawnode.report_snapshot(message.to, False)
        else:
            self._rawnode.report_unreachable(message.to)

    def on_snapshot_offered(self, member_id: int) -> None:
        self.snapshots.expect(member_id)

    def _on_snapshot_ended(self, member_id: int, received: bool) -> None:
        self._rawnode.report_snapshot(member_id, received)
        self._raft.wake()

    # --- for the installer --------------------------------------------------------------------------------------------

    def on_snapshot_ready(self, message: Message) -> bool:
        rawnode = self._rawnode
        if message.term < rawnode.term and rawnode.lead not in (NOBODY, self.identity.member_id):
            # The leader has changed since the offer. Committed entries stay committed, so the snapshot is still valid.
            message.term, message.sender = rawnode.term, rawnode.lead
        assert message.snapshot is not None
        # The snapshot may be newer than the offer, and include entries from a term that this member has not seen yet.
        message.term = max(message.term, message.snapshot.term)
        self._raft.step(message)
        return self._rawnode.pending_snapshot is message.snapshot

    @property
    def last_index(self) -> int:
        return self._rawnode.last_index

    # --- peer information ---------------------------------------------------------------------------------------------

    def clocks_ahead_s(self) -> list[float | None]:
        """See `Link.clock_ahead_s`, for each other member."""
        links = [self.links.get(each.id) for each in self.members if each.id != self.identity.member_id]
        return [None if link is None else link.clock_ahead_s for link in links]

    def known_members(self, *, with_data_ids: bool = False) -> peer_pb2.MembersResponse:
        """Without the data ids it is for anybody, so it tells nothing about the store."""
        return peer_pb2.MembersResponse(
            cluster_id=self.identity.cluster_id,
            member_id=self.identity.member_id,
            instance_id=self.instance_id,
            members=[(each if with_data_ids else replace(each, data_id=0)).to_record() for each in self.members],
            removed=self.members.removed,
            leader=self._rawnode.lead,
            committed=self._applier.index,  # the member list is as of this entry; the core may have committed more
            met=[each.id for each in self.members if self.directories.known(each.id) is not None],
            token_id=token_id(self._config.initial_cluster_token),
            began_empty=self._applier.hashes.at(GENESIS.index) == 0,  # a restore leaves another state hash
        )


def removed(member_id: int) -> Removed:
    return Removed(
        f"{protocol.TEXT_REMOVED}, so {member_id:x} is stopping. To add it again, delete its data directory, run "
        "raftkv member add, and start it with --initial-cluster-state=existing"
    )


def replaced(member_id: int, new_id: int, data_dir: Path) -> DataDirectoryMismatch:
    return DataDirectoryMismatch(
        f"member {member_id:x} was replaced by {new_id:x}, because a process with its name and peer URL started with "
        f"an empty data directory. So the data in {data_dir} is outdated, and the cluster has all of its acknowledged "
        "writes. Start the member with the volume of that process, or move this data away and start it again"
    )


def data_directory_mismatch(member_id: int) -> DataDirectoryMismatch:
    return DataDirectoryMismatch(
        f"member {member_id:x} joined the cluster with a different data directory. Its peers reject it, because it "
        "has lost its votes and Raft log. If --data-dir is wrong, correct it. If the data is lost, start the member "
        "with an empty data directory. With --replace-lost-member=false, first replace it: raftkv member remove "
        f"{member_id:x}; raftkv member add. If the cluster has never served clients, you can also empty the data "
        "directories of all members and restart them"
    )
