"""With --initial-root-password-file no member ever serves without authentication, however the first start goes."""

from __future__ import annotations

import asyncio
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final

import pytest

from raftkv.server.conditions import Condition
from raftkv.state.auth import ROOT
from tests.sim import simulation
from tests.sim.scenario import NOT_REPLACING, Scenario

if TYPE_CHECKING:
    from tests.sim.faults import Nemesis
    from tests.sim.machine import Machine

pytestmark = pytest.mark.slow

STEP_S: Final = 0.002
FIRST_ENTRIES: Final = 8
"""A first start takes about this many log entries."""


def serves(machine: Machine) -> bool:
    return machine.node is not None and Condition.STARTING not in machine.node.conditions


class FirstStart(simulation.Simulation):
    def __init__(self, files: list[Path], has_faults: bool, scenario: Scenario, root: Path) -> None:
        """`files`: the passwords of the first members. The others have no flag."""
        super().__init__(scenario, root)
        self._has_faults = has_faults
        self._rng = self.world.rng("first start")
        self._crash_at: dict[str, int] = {}
        """Member -> the length of its log at which it crashes."""
        for machine, file in zip(self.voters(), files, strict=False):
            machine.settings += (f"--initial-root-password-file={file}",)

    async def _work(self, nemesis: Nemesis) -> None:
        for each in self.voters():
            if self._has_faults:
                self._crash_at[each.name] = self._rng.randint(0, FIRST_ENTRIES)
                self.world.after(self._rng.choice((0.0, 0.0, 0.3, 5.0)), each.start)
            elif each is self.voters()[0]:
                # The leader waits for a member with the flag only if that is connected.
                each.settings += (NOT_REPLACING,)
                each.start()
                while each.node is None:
                    await asyncio.sleep(STEP_S)
            else:
                each.start()
        while not all(map(serves, self.voters())):
            for each in self.voters():
                self._maybe_crash(each)
            await asyncio.sleep(STEP_S)
            self._check_members()

    def _maybe_crash(self, machine: Machine) -> None:
        index = self._crash_at.get(machine.name)
        if index is not None and machine.node is not None and machine.node.rawnode.last_index >= index:
            del self._crash_at[machine.name]
            self.world.after(0.0, self._rng.choice((machine.kill, machine.cut_power)))

    def _check_members(self) -> None:
        hashes = set()
        for each in self.voters():
            if each.node is None:
                continue
            user = each.node.auth.user(ROOT)
            assert each.node.auth.enabled == (user is not None), f"{each.name} has half of the change"
            assert each.node.auth.enabled or not serves(each), f"{each.name} serves without authentication"
            if user is not None:
                hashes.add(user.password)
        assert len(hashes) <= 1, "the members have different passwords"


@pytest.mark.parametrize(
    ("members", "with_flag", "has_faults"), [(1, 1, True), (3, 3, True), (3, 2, True), (5, 3, True), (3, 1, False)]
)
def test_no_member_serves_without_authentication(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, members: int, with_flag: int, has_faults: bool
) -> None:
    files = [tmp_path / f"password-{number}" for number in range(with_flag)]
    for file in files:
        file.write_text(file.name)
    monkeypatch.setattr(simulation, "Simulation", partial(FirstStart, files, has_faults))
    for seed in range(12):
        outcome = simulation.run(Scenario(seed, (), (), (), members=members))
        assert not outcome.failure, f"seed {seed}\n{outcome.trace}"
