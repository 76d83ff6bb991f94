"""With --initial-root-password-file no member ever serves without authentication, however its start goes."""

from __future__ import annotations

import asyncio
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final

import pytest

from raftkv.server.conditions import Condition
from raftkv.state.auth.store import ROOT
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
            self._check_members(self.voters())

    def _maybe_crash(self, machine: Machine) -> None:
        index = self._crash_at.get(machine.name)
        if index is not None and machine.node is not None and machine.node.rawnode.last_index >= index:
            del self._crash_at[machine.name]
            self.world.after(0.0, self._rng.choice((machine.kill, machine.cut_power)))

    def _check_members(self, closed: list[Machine]) -> None:
        hashes = set()
        for each in self.voters():
            if each.node is None:
                continue
            user = each.node.auth.user(ROOT)
            assert each.node.auth.enabled == (user is not None), f"{each.name} has half of the change"
            if each in closed:
                assert each.node.auth.enabled or not serves(each), f"{each.name} serves without authentication"
            if user is not None:
                hashes.add(user.password)
        assert len(hashes) <= 1, "the members have different passwords"


class OldData(FirstStart):
    """The cluster has served without authentication, and then some or all members restart with a password."""

    def __init__(self, files: list[Path], scenario: Scenario, root: Path) -> None:
        super().__init__([], True, scenario, root)
        self._files = files

    async def _work(self, nemesis: Nemesis) -> None:
        for each in self.voters():
            each.start()
        while not all(map(serves, self.voters())):
            await asyncio.sleep(STEP_S)
        with_flag = self.voters()[: len(self._files)]
        last_index = max(each.node.rawnode.last_index for each in self.voters() if each.node is not None)
        for each, file in zip(with_flag, self._files, strict=True):
            each.settings += (f"--initial-root-password-file={file}",)
            self.world.after(0.0, each.kill)
        await asyncio.sleep(STEP_S)
        self._crash_at = {each.name: last_index + self._rng.randint(1, FIRST_ENTRIES) for each in self.voters()}
        while not all(serves(each) and each.node is not None and each.node.auth.enabled for each in self.voters()):
            for each in self.voters():
                self._maybe_crash(each)
            await asyncio.sleep(STEP_S)
            self._check_members(with_flag)


def password_files(directory: Path, count: int) -> list[Path]:
    files = [directory / f"password-{number}" for number in range(count)]
    for file in files:
        file.write_text(file.name)
    return files


def run_seeds(members: int) -> None:
    for seed in range(12):
        outcome = simulation.run(Scenario(seed, (), (), (), members=members))
        assert not outcome.failure, f"seed {seed}\n{outcome.trace}"


@pytest.mark.parametrize(
    ("members", "with_flag", "has_faults"), [(1, 1, True), (3, 3, True), (3, 2, True), (5, 3, True), (3, 1, False)]
)
def test_no_member_serves_without_authentication(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, members: int, with_flag: int, has_faults: bool
) -> None:
    monkeypatch.setattr(simulation, "Simulation", partial(FirstStart, password_files(tmp_path, with_flag), has_faults))
    run_seeds(members)


@pytest.mark.parametrize(("members", "with_flag"), [(1, 1), (3, 1), (3, 3), (5, 2)])
def test_no_member_with_a_password_serves_old_data_without_authentication(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, members: int, with_flag: int
) -> None:
    monkeypatch.setattr(simulation, "Simulation", partial(OldData, password_files(tmp_path, with_flag)))
    run_seeds(members)
