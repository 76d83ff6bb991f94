"""Checks that a member's messages and responses are justified at the time it sends them.

This exposes a bug even in a run that lacks the crash that would turn it into data loss.
"""

from __future__ import annotations

import shutil
from collections.abc import Callable
from contextlib import AbstractContextManager
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from raftkv.raft.types import NOBODY, Message, MessageType
from raftkv.rpc.causes import is_not_sent
from raftkv.rpc.service import Routes
from raftkv.server.conditions import Condition
from raftkv.server.transport.protocol import unseal
from raftkv.storage.backend.space.reservation import SpaceTracker
from raftkv.storage.wal.reader import LogReader
from tests.sim.invariants import InvariantViolation
from tests.sim.replacement import replaced
from tests.sim.writes import LateProposals, WriteChecks
from tests.support import store_check
from tests.support.fakes import FakeCall
from tests.support.probes import probe

if TYPE_CHECKING:
    from raftkv.server.node import Node
    from tests.sim.invariants import Invariants
    from tests.sim.machine import Machine
    from tests.sim.network import Network
    from tests.sim.process import Process
    from tests.sim.world import World

_TYPE_AT: Final = 5
"""Offset of the type in a sealed Raft message."""
_COUNTED: Final = frozenset({MessageType.VOTE_RESP, MessageType.APP_RESP})
_LOG: Final = "member/wal"
_WATCH: Final = "/etcdserverpb.Watch/Watch"
SPARE_TICKS: Final = 3
"""How much later than its limit a member may report a stall."""


class Monitors:
    def __init__(
        self, world: World, invariants: Invariants, network: Network, machines: Callable[[str], Machine]
    ) -> None:
        """`machines(name)` returns a machine."""
        self._world = world
        self._invariants = invariants
        self._network = network
        self._machines = machines
        self.late_proposals = LateProposals(world, invariants)
        self.writes = WriteChecks(world, invariants)
        self.on_snapshot: dict[str, Callable[[], None]] = {}
        """By machine: called when it next offers a snapshot."""
        self.on_vote: Callable[[Machine], None] | None = None
        """Called with the next machine that grants a vote."""
        self._votes: dict[str, Message] = {}
        """Machine -> the last vote that it granted."""
        self._acks: dict[str, bytes] = {}
        """Machine -> its last response to entries, still sealed."""
        self._readers: dict[tuple[str, bytes], Process] = {}
        """(machine, id of a forwarded read) -> the process that forwarded it."""

    # --- messages to peers --------------------------------------------------------------------------------------------

    def on_message(self, sender: Process, sealed: bytes) -> None:
        # It sends nothing to a peer that rejects it. The message is decoded last, because that is slowest.
        is_wiped = self._invariants.enabled and self._machines(sender.name).disk.is_replaced
        if is_wiped and sealed[_TYPE_AT] in _COUNTED and not unseal(sealed).reject:
            self._world.violations.append(f"{sender.name} lost its disk but still grants votes or acks entries")
        if sealed[_TYPE_AT] == MessageType.VOTE_RESP and self._invariants.enabled:
            message = unseal(sealed)
            if not message.reject:
                self._votes[sender.name] = message
                with self._world.outside():
                    self._check_vote(sender.name, message)
                if self.on_vote is not None:
                    self._world.after(0.0, self.on_vote, self._machines(sender.name))
                    self.on_vote = None
        elif sealed[_TYPE_AT] == MessageType.APP_RESP:
            self._acks[sender.name] = sealed
        elif sealed[_TYPE_AT] == MessageType.SNAP and sender.name in self.on_snapshot:
            self.on_snapshot.pop(sender.name)()
        elif sealed[_TYPE_AT] == MessageType.PROP:
            self.late_proposals.on_sent(sealed)
        elif sealed[_TYPE_AT] == MessageType.READ_INDEX:
            self._check_read(sender, unseal(sealed).context)

    def _check_read(self, sender: Process, number: bytes) -> None:
        """A late response to an earlier read must not be mistaken for the response to this one."""
        if self._readers.setdefault((sender.name, number), sender) is not sender:
            self._world.violations.append(f"{sender.name} reused a read id from before its restart")

    def _check_vote(self, sender: str, message: Message) -> None:
        """A vote must be on disk before the candidate learns of it."""
        disk = self._machines(sender).disk
        files = disk.durable_files(_LOG)
        if files is None or self._machines(sender).has_corrupt_wal:
            return
        copy = disk.root.with_name(f"{sender}-log")
        copy.mkdir()
        try:
            for name, content in files.items():
                (copy / Path(name).name).write_bytes(content)
            reader = LogReader(copy)
            for _ in reader.run():
                pass
            state = reader.contents.hard_state
        finally:
            shutil.rmtree(copy)
        if state.term < message.term or (state.term == message.term and state.vote != message.to):
            self._world.violations.append(f"{sender} sent a vote in term {message.term} that is not on its disk")

    def forget_promises(self, name: str) -> None:
        self._votes.pop(name, None)
        self._acks.pop(name, None)

    def check_promises(self, node: Node) -> None:
        """After a restart, with or without a repair, a member must stand by its last vote and acknowledgement."""
        name, raft = node.config.name, node.rawnode._raft
        if node.config.force_new_cluster or self._machines(name).disk.is_replaced or not self._invariants.enabled:
            self.forget_promises(name)
        term, voted_for, _ = raft.hard_state
        vote = self._votes.get(name)
        if vote is not None and (term < vote.term or (term == vote.term and voted_for == NOBODY)):
            raise InvariantViolation(f"{name} forgot its vote in term {vote.term}")
        ack = unseal(self._acks[name]) if name in self._acks else None
        # A later leader may have replaced the entry.
        if ack and not ack.reject and raft.log.last_index < ack.index and self._invariants.leader_term <= ack.term:
            raise InvariantViolation(f"{name} has lost entry {ack.index} that it acknowledged in term {ack.term}")

    # --- responses to clients -----------------------------------------------------------------------------------------

    def watch_reads(self, node: Node) -> None:
        """A linearizable read must see everything that any member had applied when the read started."""
        linearizable = node.linearizable

        def checked(read: Callable[[Any, Any], None], context: Any) -> None:
            newest = self._invariants.newest

            def confirmed(context: Any, error: Exception | None) -> None:
                if error is None and node.applier.index < newest and self._invariants.enabled:
                    text = f"{node.config.name} reads at entry {node.applier.index}, but entry {newest} was applied"
                    self._world.violations.append(text)
                read(context, error)

            linearizable(confirmed, context)

        node.linearizable = checked

    def watch_stalls(self, node: Node, process: Process) -> None:
        """A member whose WAL cannot be synced for long must say so, and must not leave watchers waiting."""
        name, stalled_ticks = node.config.name, 0
        disk = self._machines(name).disk
        max_ticks = node.disk_stall.limit_s * 1000 / node.config.heartbeat_interval_ms + SPARE_TICKS

        def on_tick(_now: float) -> None:
            nonlocal stalled_ticks
            stalled_ticks = stalled_ticks + 1 if any(each.endswith(".wal") for each in disk.stalled_syncs) else 0
            if stalled_ticks <= max_ticks:
                return
            calls = (
                call for each in self._network.connections if each.server is process for call in each.calls.values()
            )
            if not node.disk_stall.reason:
                self._world.violations.append(f"{name} does not report that its disk is stalled")
            elif any(call.method.path == _WATCH for call in calls):
                self._world.violations.append(f"{name} still serves a watch although its disk is stalled")
            stalled_ticks = 0

        node.on_tick(on_tick)

    def watch_readiness(self, node: Node, routes: Routes) -> None:
        """A member that passes /readyz must admit calls."""

        def rejects_calls() -> bool:
            call = FakeCall()
            routes[b"/etcdserverpb.KV/Range"].handler(call, b"")  # invalid, so nothing is read
            return call.failure is not None and is_not_sent(call.failure[1])

        def on_status(status: int) -> None:
            if status == 200 and rejects_calls():
                self._world.violations.append(f"{node.config.name} passes /readyz although it rejects calls")

        node.on_tick(lambda _now: rejects_calls() and probe(node, "/readyz", on_status))

    # --- storage ------------------------------------------------------------------------------------------------------

    def watch_commits(self) -> AbstractContextManager[None]:
        """A commit must not use more disk space than was reserved for it, or a full disk would kill the member."""
        note_end = SpaceTracker.note_end

        def checked(tracker: SpaceTracker, size_bytes: int) -> None:
            took_bytes, reserved_bytes = size_bytes - tracker._size_bytes, tracker._growth(0, 0)
            if tracker._size_bytes and took_bytes > reserved_bytes:
                text = f"a commit took {took_bytes} bytes of new pages, and only {reserved_bytes} were reserved"
                self._world.violations.append(text)
            note_end(tracker, size_bytes)

        return replaced([(SpaceTracker, "note_end", checked)])

    def watch_store(self, node: Node) -> None:
        """The tables of the store must be consistent after a start, once the member has verified them."""
        is_checked = False

        def check(_allowed: object = None) -> None:
            nonlocal is_checked
            if is_checked or Condition.VERIFYING in node.conditions or not self._invariants.enabled:
                return
            is_checked = True
            if wrong := store_check.check(node.backend.read(), node.store):
                text = f"the store of {node.config.name} after its start: {'; '.join(wrong[:3])}"
                self._world.violations.append(text)

        node.conditions.changed.subscribe(check)
        check()
