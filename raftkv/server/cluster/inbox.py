"""Dispatches what peers send: Raft messages to the core, and snapshot offers to the installer."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Final

from raftkv.pb import peer_pb2
from raftkv.raft.errors import BadMessage, HistoryConflict
from raftkv.raft.types import NOBODY, Message, MessageType
from raftkv.server.cluster.held_proposals import HeldProposals
from raftkv.version import PROTOCOL_VERSION, RAFTKV_VERSION

if TYPE_CHECKING:
    from collections.abc import Callable

    from raftkv.server.cluster.peer_manager import PeerManager
    from raftkv.server.cluster.reconfiguration import Reconfiguration
    from raftkv.server.cluster.snapshot_installer import Installer
    from raftkv.server.consensus.log_writer import LogWriter
    from raftkv.server.consensus.raft_node import RaftNode
    from raftkv.server.consensus.time_marks import TimeMarks
    from raftkv.server.integrity.divergence import Divergence
    from raftkv.server.integrity.histories import Histories

HOLD_ELECTION_TIMEOUTS: Final = 2
"""Election timeouts for which proposals are held during a leadership transfer, which is abandoned after one."""


class ForwardedProposals:
    """Passes proposals from peers to the core, or holds them until it can accept them."""

    def __init__(
        self,
        raft: RaftNode,
        log: LogWriter,
        reconfiguration: Reconfiguration,
        time_marks: TimeMarks,
        election_timeout_s: float,
    ) -> None:
        self._raft = raft
        self._log = log
        self._reconfiguration = reconfiguration
        self._time_marks = time_marks
        self._held = HeldProposals(raft.loop, self._try_propose, HOLD_ELECTION_TIMEOUTS * election_timeout_s)

    def add(self, message: Message) -> None:
        """Raises BadMessage."""
        if not self._try_propose(message):
            self._held.add(message)

    def _try_propose(self, message: Message) -> bool:
        """Returns False if the core has dropped it, but will accept it soon."""
        core = self._raft.core
        if self._raft.lifecycle.stopped.done() or (core.is_leader and not self._log.accepts(message.entries)):
            return True  # dropped, as if the network had lost it
        if 0 < message.term < core.term:
            return True  # no leader accepts it any more, and its proposer retries it
        if self._reconfiguration.hold(message, self.add):
            return True
        if core.is_leader:
            self._time_marks.before_forwarded()
        last_index = core.last_index
        self._raft.step(message)
        return core.last_index > last_index if core.is_leader else core.lead != NOBODY


class Inbox:
    def __init__(
        self,
        raft: RaftNode,
        log: LogWriter,
        peer_manager: PeerManager,
        proposals: ForwardedProposals,
        installer: Installer,
        divergence: Divergence,
        histories: Histories,
        describe: Callable[[], peer_pb2.ProbeResponse],
    ) -> None:
        """`describe` returns the fields of a probe response that do not come from Raft."""
        self._raft = raft
        self._log = log
        self._peer_manager = peer_manager
        self._proposals = proposals
        self._installer = installer
        self._divergence = divergence
        self._histories = histories
        self._describe = describe

    def on_peer_message(self, message: Message) -> None:
        """Raises BadMessage."""
        if self._raft.lifecycle.stopped.done():
            return
        if message.state_index:
            self._divergence.check(message.sender, message.state_index, message.state_hash)
        try:
            self._dispatch(message)
        except HistoryConflict:
            self._histories.suspect()

    def _dispatch(self, message: Message) -> None:
        if message.type is MessageType.SNAP:
            self._on_snapshot_offer(message)
        elif message.type is MessageType.PROP and message.entries:
            self._proposals.add(message)
        elif not message.entries or self._log.accepts_append(message.entries):
            self._raft.step(message)

    def _on_snapshot_offer(self, message: Message) -> None:
        raft, snapshot = self._raft, message.snapshot
        if snapshot is None or message.term < raft.core.term:
            return
        # It also shows that the leader is alive. The core must know, or it would campaign during the transfer.
        raft.step(Message(MessageType.HEARTBEAT, message.to, sender=message.sender, term=message.term))
        if snapshot.index <= raft.core.committed:
            raft.step(message)  # the core responds that it is not needed
            return
        link = self._peer_manager.links.get(message.sender)
        if link is None:
            raise BadMessage(f"snapshot offered by unknown member {message.sender:x}")
        self._installer.on_offer(message, link.url)

    def probed(self) -> peer_pb2.ProbeResponse:
        response = peer_pb2.ProbeResponse(
            version=RAFTKV_VERSION,
            leader=self._raft.core.lead,
            term=self._raft.core.term,
            cluster_version=PROTOCOL_VERSION,
            last_index=self._raft.core.last_index,
            clock_ms=int(time.time() * 1000),
        )
        response.MergeFrom(self._describe())
        return response
