"""Writes across leader changes: forwarded proposals arrive terms later, and no write may be applied twice or wait in
vain."""

from __future__ import annotations

from collections import deque
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from raftkv.raft.types import NOBODY, EntryType
from raftkv.server.transport.protocol import unseal
from raftkv.state.apply.batch import decode_batch
from raftkv.state.apply.member_change import decode_member_change

if TYPE_CHECKING:
    from collections.abc import Sequence

    from raftkv.raft.types import Entry
    from raftkv.server.node import Node
    from tests.sim.invariants import Invariants
    from tests.sim.machine import Machine
    from tests.sim.world import World

MAX_COPIES: Final = 8
"""The last proposals to a leader are those that were in flight when it was lost."""
MAX_DELAY_S: Final = 0.3


class LateProposals:
    """Delivers the last proposals that were sent to a member again in every later term, be it follower or leader then.

    For a proposal that was lost this is a long delay, and for one that had arrived a duplicate.
    """

    def __init__(self, world: World, invariants: Invariants) -> None:
        self._world = world
        self._invariants = invariants
        self._rng = world.rng("late proposals")
        self._copies: dict[int, deque[tuple[int, int, bytes]]] = {}
        """Addressee -> (the latest term for which it may have been meant, sender, sealed message)."""
        self._terms: dict[int, int] = {}
        """Member id -> the last term in which it knew a leader."""

    def on_sent(self, sealed: bytes) -> None:
        message = unseal(sealed)
        term = max(message.term, self._invariants.leader_term)
        self._copies.setdefault(message.to, deque(maxlen=MAX_COPIES)).append((term, message.sender, sealed))

    def on_iteration(self, machine: Machine, node: Node) -> None:
        member_id, term = node.member_id, node.rawnode.term
        if node.rawnode.lead != NOBODY and self._terms.get(member_id) != term:
            self._terms[member_id] = term
            for sent_in, sender, sealed in self._copies.get(member_id, ()):
                if sent_in < term:
                    self._world.after(self._rng.uniform(0, MAX_DELAY_S), self._deliver, machine, node, sender, sealed)

    @staticmethod
    def _deliver(machine: Machine, node: Node, sender: int, sealed: bytes) -> None:
        if machine.node is node and machine.runs:
            node.loop.call_soon(node.peer_service.deliver, sender, sealed)


class WriteChecks:
    """Follows each write through all batches in which it is proposed, whether or not a client could see its effect."""

    def __init__(self, world: World, invariants: Invariants) -> None:
        self._world = world
        self._invariants = invariants
        self._batches: dict[tuple[int, int], tuple[int, Sequence[Any]]] = {}
        """(proposer, batch number) -> its proposer's term, and an object for each write that a retry preserves."""
        self._indexes: dict[int, tuple[int, object]] = {}
        """The id of such an object -> the entry that has applied it, and the object, so that its id is not reused."""

    def watch(self, node: Node) -> None:
        node._apply_stage.before_apply.subscribe(partial(self._on_committed, node.config.name))

    def on_iteration(self, node: Node) -> None:
        for number, batch in node.proposals._in_flight.items():
            on_lost: Any = batch.on_lost
            writes = batch.waiters if on_lost is None else on_lost.args
            term, known = self._batches.get((node.member_id, number), (0, ()))
            if known is not writes:  # a new batch, perhaps with a number that a planted bug has reused
                term = node.rawnode.term
                self._batches[node.member_id, number] = (term, writes)
            if term < node.applier.term and self._invariants.enabled:
                self._world.violations.append(
                    f"a write of term {term} still waits on {node.config.name}, which has applied an entry of term "
                    f"{node.applier.term}"
                )

    def _on_committed(self, name: str, entries: Sequence[Entry]) -> None:
        for entry in entries:
            if not entry.data or not self._invariants.enabled:
                continue
            is_change = entry.type is EntryType.CONF_CHANGE
            head = decode_member_change(entry.data)[1] if is_change else decode_batch(entry.data)
            _, writes = self._batches.get((head.proposer, head.number), (0, ()))
            for write in writes:
                first, _ = self._indexes.setdefault(id(write), (entry.index, write))
                if first != entry.index:
                    self._world.violations.append(f"{name} applies a write twice: entries {first} and {entry.index}")
                    return
