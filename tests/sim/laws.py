"""What must hold at every moment inside the members, whatever happens to them.

These are election safety, leader completeness, log matching and state machine safety (Raft paper, figure 3), the rules
on which these rest, and the same state after the same entries. `promises` has what a member may tell others. What
clients see is judged by `chaos.checkers`.
"""

from __future__ import annotations

from collections.abc import Iterable
from itertools import pairwise
from typing import TYPE_CHECKING, Final, NamedTuple

from raftkv.raft import EntryType

if TYPE_CHECKING:
    from raftkv.raft import ConfState
    from raftkv.raft.log import RaftLog
    from raftkv.server import Node
    from tests.sim.machine import Machine


MAX_BYTES: Final = 1 << 20


class Broken(AssertionError):
    """A law was broken."""


class Seen(NamedTuple):
    """One member after a turn of its event loop."""

    node: Node
    applied: int
    leads: int
    """The term that it leads in; 0: it does not lead."""
    committed: int
    last: int
    members: ConfState


class Laws:
    def __init__(self) -> None:
        self.hold = True
        """False after a disk has lost what it had confirmed: then Raft promises none of them."""
        self._leaders: dict[int, str] = {}
        """Term -> the member that led in it."""
        self._states: dict[int, tuple[int, str]] = {}
        """Index -> state hash after it, and the first member that had it."""
        self._terms: dict[int, int] = {}
        """Index -> term, of what was applied."""
        self._seen: dict[str, Seen] = {}
        """Member -> how it was at its last turn."""
        self._logs: dict[int, RaftLog] = {}
        """Id -> the log of this member, also if it does not run."""

        self.newest = 0
        """Index of the newest entry that some member has applied. Clients may have been told of it."""

    def forget(self) -> None:
        """Another cluster begins, with a log of its own."""
        for known in (self._leaders, self._states, self._terms, self._seen, self._logs):
            known.clear()  # type: ignore[attr-defined]
        self.newest = 0

    def on_turn(self, machine: Machine) -> None:
        node = machine.node
        if node is None or not self.hold or machine.disk.is_replaced:
            return  # a member without its disk has begun anew. What it had acknowledged is what the others count on
        log = node.rawnode._raft.log
        leads = node.rawnode.term if node.rawnode.is_leader else 0
        members = node.rawnode._raft.tracker.conf
        seen = Seen(node, node.applier.index, leads, log.committed, log.last_index, members)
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
        if before is not None and seen.applied < before.applied:
            raise Broken(f"{machine.name} went back from entry {before.applied} to {seen.applied}")
        self.newest = max(self.newest, seen.applied)
        if leads:
            if before is None or before.leads != leads:
                self._check_leader(machine.name, node, leads)
            elif seen.committed > before.committed:
                self._check_commit(machine.name, log, before, seen)
            self._check_changes(machine.name, log)

    def _check_commit(self, name: str, log: RaftLog, before: Seen, now: Seen) -> None:
        """What a leader commits is of its own term, and a majority has it."""
        index, term = now.committed, log.term(now.committed)
        if term != now.leads:
            raise Broken(f"{name} leads term {now.leads}, and committed entry {index} of another term")
        having = {each for each, other in self._logs.items() if index < other.first_index or other.matches(index, term)}
        if not any(_is_majority(having, members) for members in (before.members, now.members)):
            raise Broken(f"{name} committed entry {index}, which no majority has")

    @staticmethod
    def _check_order(name: str, log: RaftLog) -> None:
        """After a restart."""
        terms = [log.term(index) for index in range(log.first_index, log.last_index + 1)]
        if terms != sorted(terms):
            raise Broken(f"the log of {name} has an entry of an older term behind one of a newer term")

    def _check_changes(self, name: str, log: RaftLog) -> None:
        """A change of the membership may begin when the last one is applied."""
        first = max(self.newest + 1, log.first_index)
        entries = log.entries(first, MAX_BYTES) if first <= log.last_index else []
        if sum(entry.type is EntryType.CONF_CHANGE for entry in entries) > 1:
            raise Broken(f"{name} has begun two changes of the membership at once")

    def _check_state(self, name: str, node: Node, applied: int) -> None:
        state_hash = node.applier.state_hash
        known, by = self._states.setdefault(applied, (state_hash, name))
        if known != state_hash:
            raise Broken(f"after entry {applied} the state of {name} differs from that of {by}")
        term = node.applier.term
        if self._terms.setdefault(applied, term) != term:
            raise Broken(f"{name} applied entry {applied} of term {term}, others that of term {self._terms[applied]}")

    def _check_leader(self, name: str, node: Node, term: int) -> None:
        first = self._leaders.setdefault(term, name)
        if first != name:
            raise Broken(f"two leaders in term {term}: {first} and {name}")
        log = node.rawnode._raft.log
        for index, entry_term in self._terms.items():
            if index >= log.first_index and entry_term <= term and not log.matches(index, entry_term):
                raise Broken(f"{name} leads term {term} without the committed entry {index} of term {entry_term}")

    def compare_logs(self, machines: Iterable[Machine]) -> None:
        """If two logs have the same term at an index, they are the same up to there."""
        if not self.hold:
            return
        logs = [(each.name, each.node.rawnode._raft.log) for each in machines if each.node is not None]
        for (one, a), (other, b) in pairwise(logs):
            same = False
            for index in range(min(a.last_index, b.last_index), max(a.first_index, b.first_index) - 1, -1):
                equal = a.term(index) == b.term(index)
                if same and not equal:
                    raise Broken(f"the logs of {one} and {other} differ at entry {index}, and agree behind it")
                same = same or equal


def _is_majority(having: set[int], members: ConfState) -> bool:
    halves = [half for half in (members.voters, members.voters_outgoing) if half]
    return all(2 * len(having.intersection(half)) > len(half) for half in halves)
