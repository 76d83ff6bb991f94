"""Checks who leads, and when, in a drill: a run with single, brief faults and a long election timeout.

In other runs almost any election can be excused by some fault, so only safety is checked there.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Final

from tests.sim.invariants import InvariantViolation

if TYPE_CHECKING:
    from collections.abc import Collection

    from tests.sim.machine import Machine
    from tests.sim.world import World

STAYS_S: Final = 2.5
"""Until shortly before the next fault."""
SUCCESSOR_WITHIN_S: Final = 1.7
"""Less than the election timeout, but enough for several split votes."""
PREFERRED_WITHIN_S: Final = 30.0


class Elections:
    def __init__(self, world: World, machines: Collection[Machine], *, enabled: bool) -> None:
        self._world = world
        self._machines = machines
        self._enabled = enabled

    def expect_to_stay(self, leader: Machine, for_s: float = STAYS_S, *, may_transfer: bool = False) -> None:
        """A fault begins that lets heartbeats reach a quorum in time. Only a higher priority may take over.

        `may_transfer`: so may a member that reaches more members. A new link counts only once a padded probe has
        passed, which on a slow uplink takes longer than the simulator's shortened wait for a stable rank."""
        if self._enabled and self._is_settled(leader) and self._is_preferred(leader):
            self._world.after(for_s, self._check_stayed, leader, _term(leader), may_transfer, _transfers(leader))

    def _check_stayed(self, leader: Machine, term: int, may_transfer: bool, earlier: set[object]) -> None:
        if may_transfer and _transfers(leader) - earlier:
            return
        if not leader.leads or _term(leader) != term:
            self._world.violations.append(f"{leader.name} was deposed in term {term} although it was healthy")

    def expect_successor(self, leader: Machine) -> None:
        """The leader's process is about to be killed."""
        if self._enabled and self._is_settled(leader):
            self._world.after(SUCCESSOR_WITHIN_S, self._check_succeeded, leader, _term(leader))

    def _check_succeeded(self, old: Machine, term: int) -> None:
        # A successor may just be handing over to a member with a higher priority, in yet another term.
        if not any(_term(each) > term + 1 or (each.leads and _term(each) > term) for each in self._machines):
            self._world.violations.append(f"{old.name} was killed, and its followers waited for the election timeout")

    async def await_preferred_leader(self) -> None:
        until_s = self._world.now_s + PREFERRED_WITHIN_S
        while self._enabled and not any(each.leads and self._is_preferred(each) for each in self._machines):
            if self._world.now_s > until_s:
                raise InvariantViolation("no member with the highest priority has become leader")
            await asyncio.sleep(0.1)

    def _is_settled(self, leader: Machine) -> bool:
        """All members follow this leader and are connected. That may take long in a new cluster."""
        assert leader.node is not None
        return all(
            each.node is not None
            and each.node.rawnode.lead == leader.node.member_id
            and all(link.up for link in each.node.peer_manager.links)
            for each in self._machines
        )

    def _is_preferred(self, machine: Machine) -> bool:
        return machine.config().leader_priority == max(each.config().leader_priority for each in self._machines)


def _transfers(machine: Machine) -> set[object]:
    """Those that it has recently started to a member of a higher rank."""
    return set() if machine.node is None else set(machine.node._leader_priority._backoff.items())


def _term(machine: Machine) -> int:
    return 0 if machine.node is None else machine.node.rawnode.term
