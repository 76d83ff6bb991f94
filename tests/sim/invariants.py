"""Invariants of the members' internal state, checked after every event loop iteration.

They are election safety, leader completeness, log matching and state machine safety (Raft paper, figure 3), the rules
that these depend on, equal state hashes after equal entries, and the usage of quotas. `monitors` checks what a member
sends; `chaos.checkers` checks the clients' histories.
"""

from __future__ import annotations

from collections.abc import Iterable
from itertools import pairwise
from typing import TYPE_CHECKING, Final, NamedTuple

from raftkv.raft.types import EntryType
from raftkv.state.mvcc.watch.range_index import prefix_end
from raftkv.storage.backend.errors import BackendError

if TYPE_CHECKING:
    from raftkv.raft.log import RaftLog
    from raftkv.raft.types import ConfState
    from raftkv.server.node import Node
    from tests.sim.machine import Machine


MAX_BYTES: Final = 1 << 20


class InvariantViolation(AssertionError):
    """A check of the simulator failed."""


class Observation(NamedTuple):
    """The state of one member after an event loop iteration."""

    node: Node
    applied: int
    leads: int
    """The term in which it is the leader; 0 if it is not."""
    committed: int
    last: int
    members: ConfState


class Invariants:
    def __init__(self) -> None:
        self.enabled = True
        """False once a disk has lost synced data, because Raft then guarantees none of the invariants."""
        self._leaders: dict[int, str] = {}
        """Term -> its leader."""
        self._states: dict[int, tuple[int, str]] = {}
        """Index -> state hash after it, and the first member that had it."""
        self._terms: dict[int, int] = {}
        """Index -> term of each applied entry."""
        self._seen: dict[str, Observation] = {}
        """Member -> its state after its last loop iteration."""
        self._logs: dict[int, RaftLog] = {}
        """Member id -> its Raft log, even while it is down."""

        self.newest = 0
        """The highest index that any member has applied. Clients may have seen its result."""

    def forget(self) -> None:
        """Start over for a new cluster with its own log."""
        for known in (self._leaders, self._states, self._terms, self._seen, self._logs):
            known.clear()
        self.newest = 0

    @property
    def leader_term(self) -> int:
        """The highest term that has had a leader."""
        return max(self._leaders, default=0)

    def on_iteration(self, machine: Machine) -> None:
        node = machine.node
        if node is None or not self.enabled or machine.disk.is_replaced:
            return  # a member that lost its disk is empty, but its peers still count what it acknowledged before
        log = node.rawnode._raft.log
        leads = node.rawnode.term if node.rawnode.is_leader else 0
        members = node.rawnode._raft.tracker.conf
        seen = Observation(node, node.applier.index, leads, log.committed, log.last_index, members)
        before = self._seen.get(machine.name)
        if before == seen:
            return
        self._seen[machine.name] = seen
        if before is None or before.node is not node:
            before = None
            self._logs[node.member_id] = log
            self._check_order(machine.name, log)
        if before is None or before.applied != seen.applied:
            self._check_state(machine.name, node, seen.applied)
            self._check_quotas(machine.name, node)
        if before is not None and seen.applied < before.applied:
            raise InvariantViolation(f"{machine.name} went back from entry {before.applied} to {seen.applied}")
        self.newest = max(self.newest, seen.applied)
        if leads:
            if before is None or before.leads != leads:
                self._check_leader(machine.name, node, leads)
            elif seen.committed > before.committed:
                self._check_commit(machine.name, log, before, seen)
            self._check_changes(machine.name, log)

    def _check_commit(self, name: str, log: RaftLog, before: Observation, now: Observation) -> None:
        """A leader may only commit an entry of its own term that a majority has stored."""
        index, term = now.committed, log.term(now.committed)
        if term != now.leads:
            raise InvariantViolation(
                f"{name} is the leader of term {now.leads} but committed entry {index} of another term"
            )
        having = {each for each, other in self._logs.items() if index < other.first_index or other.matches(index, term)}
        if not any(_is_majority(having, members) for members in (before.members, now.members)):
            raise InvariantViolation(f"{name} committed entry {index}, which is not on a majority")

    @staticmethod
    def _check_order(name: str, log: RaftLog) -> None:
        """Terms must not decrease along the log. Checked after a restart."""
        terms = [log.term(index) for index in range(log.first_index, log.last_index + 1)]
        if terms != sorted(terms):
            raise InvariantViolation(f"the log of {name} has an entry of an older term after one of a newer term")

    def _check_changes(self, name: str, log: RaftLog) -> None:
        """A configuration change may only be proposed once the previous one is applied."""
        first = max(self.newest + 1, log.first_index)
        entries = log.entries(first, MAX_BYTES) if first <= log.last_index else []
        if sum(entry.type is EntryType.CONF_CHANGE for entry in entries) > 1:
            raise InvariantViolation(f"{name} has two configuration changes in flight")

    def _check_state(self, name: str, node: Node, applied: int) -> None:
        state_hash = node.applier.state_hash
        known, by = self._states.setdefault(applied, (state_hash, name))
        if known != state_hash:
            raise InvariantViolation(f"after entry {applied} the state of {name} differs from that of {by}")
        term = node.applier.term
        if self._terms.setdefault(applied, term) != term:
            raise InvariantViolation(
                f"{name} applied entry {applied} of term {term}, others that of term {self._terms[applied]}"
            )

    @staticmethod
    def _check_quotas(name: str, node: Node) -> None:
        """The usage of each quota must equal a recount of the store."""
        if node.backend.failed.done() or node.stopped.done():
            return  # a failed write has rolled back the store but not the counters, or the store may be closed
        for quota in node.store.all_quotas:
            try:
                stored = node.store.states(node.backend.read(), quota.prefix, prefix_end(quota.prefix) or b"\0")
                sizes = [len(each.key) + len(each.value) for each in stored if each.version]
            except BackendError:
                return  # the disk has failed or the store is corrupt, and the member is stopping
            if (quota.used_keys, quota.used_bytes) != (len(sizes), sum(sizes)):
                raise InvariantViolation(
                    f"{name} counts {quota.used_keys} keys of {quota.used_bytes} bytes under {quota.prefix!r}, "
                    f"but stores {len(sizes)} of {sum(sizes)}"
                )

    def _check_leader(self, name: str, node: Node, term: int) -> None:
        first = self._leaders.setdefault(term, name)
        if first != name:
            raise InvariantViolation(f"two leaders in term {term}: {first} and {name}")
        log = node.rawnode._raft.log
        for index, entry_term in self._terms.items():
            if index >= log.first_index and entry_term <= term and not log.matches(index, entry_term):
                raise InvariantViolation(
                    f"{name} is the leader of term {term} but lacks committed entry {index} of term {entry_term}"
                )

    def compare_logs(self, machines: Iterable[Machine]) -> None:
        """Log matching: if two logs have the same term at an index, they are identical up to that index."""
        if not self.enabled:
            return
        logs = [(each.name, each.node.rawnode._raft.log) for each in machines if each.node is not None]
        for (one, a), (other, b) in pairwise(logs):
            same = False
            for index in range(min(a.last_index, b.last_index), max(a.first_index, b.first_index) - 1, -1):
                equal = a.term(index) == b.term(index)
                if same and not equal:
                    raise InvariantViolation(
                        f"the logs of {one} and {other} differ at entry {index} but match at a later one"
                    )
                same = same or equal


def _is_majority(having: set[int], members: ConfState) -> bool:
    return not members.voters or 2 * len(having.intersection(members.voters)) > len(members.voters)
