"""A snapshot is received and installed, and the process is killed or the power fails at each step (RF-46).

The next process must find the old store with the old WAL, or the new store with the new WAL.
"""

from __future__ import annotations

import os
import random
import shutil
from collections.abc import Callable
from functools import partial
from pathlib import Path

import pytest

from raftkv.storage.backend.backend import Backend
from raftkv.storage.backend.schema import Meta, pack_u64
from raftkv.storage.backend.snapshot.received import ReceivedSnapshot
from tests.unit.storage.backend.power_disk import PowerDisk
from tests.unit.storage.backend.received_support import (
    AFTER,
    EXPECTED,
    NEW,
    OLD,
    OLD_POSITION,
    OPEN,
    OUR_ID,
    POSITION,
    read_log,
    receive,
    receiver,
    record_in_wal,
    restart,
    sender,
    snapshot_bytes,
)
from tests.unit.storage.backend.support import CRASHED, CrashAt, Stores, checkpoint, content, fill, in_child

pytestmark = pytest.mark.usefixtures("no_waiting")

MAP_BYTES = 1 << 20
LATER = {b"later": b"committed, not in a checkpoint"}
OLD_NAMES = {"data.mdb", "checkpoint", "checkpoint.tmp", "backend.lock"}


@pytest.fixture
def data(tmp_path: Path, stores: Stores) -> bytes:
    return snapshot_bytes(sender(stores, tmp_path / "sender"))


def make_member(member: Path, stores: Stores) -> Backend:
    """A log from the first entry on, and a store whose checkpoint holds OLD, with one and a half commits after it."""
    (member / "wal").mkdir(parents=True)
    backend = receiver(stores, member / "snap", MAP_BYTES)
    checkpoint(backend)
    fill(backend, LATER)
    for key, value in OPEN.items():
        backend.tables.current.put(backend.begin_write(), key, value)
    return backend


def receive_and_install(member: Path, backend: Backend, data: bytes) -> None:
    """In the same order as the server, and then the first steps of the member."""
    received = ReceivedSnapshot(member / "snap", len(data))
    half = len(data) // 2
    for offset, chunk in ((half, data[half:]), (0, data[:half])):
        received.write(offset, chunk)
    received.finish(EXPECTED)
    record_in_wal(member / "wal", POSITION)
    backend.install(received)
    fill(backend, AFTER)
    checkpoint(backend)


def recover_and_check(member: Path, stores: Stores) -> str:
    """Restarts from the files. Returns "old" or "new" if store and log agree, and checks that it accepts writes."""
    recorded = read_log(member / "wal")
    backend = restart(member, stores, MAP_BYTES)
    found, index = content(backend), backend.recovered.consistent_index
    member_id = backend.tables.meta.get(backend.read(), Meta.MEMBER_ID)
    assert member_id == pack_u64(OUR_ID)
    if recorded is None:
        # The log replays what is not in the checkpoint.
        assert (found, index) == (OLD, OLD_POSITION[0])
    else:
        assert (recorded, index) == (POSITION, POSITION[0])
        assert found in (NEW, NEW | AFTER)
    fill(backend, {b"serves": b"on"})
    checkpoint(backend)
    assert {path.name for path in (member / "snap").iterdir()} == OLD_NAMES
    stores.drop(backend)
    again = restart(member, stores, MAP_BYTES)  # the outcome is stable
    assert content(again) == found | {b"serves": b"on"}
    stores.drop(again)
    return "new" if recorded else "old"


# --- killed ---------------------------------------------------------------------------------------------------


def _die_installing(member: Path, data: bytes, step: int) -> None:
    backend = make_member(member, Stores())
    CrashAt(step)
    receive_and_install(member, backend, data)


def _die_starting(member: Path, step: int) -> None:
    CrashAt(step)
    restart(member, Stores(), MAP_BYTES)


def _state(member: Path) -> tuple[object, ...]:
    """Everything that makes a difference for the next start."""
    return read_log(member / "wal"), tuple(sorted(path.name for path in (member / "snap").rglob("*")))


@pytest.mark.slow
def test_a_crash_at_each_step_of_receiving_and_installing(tmp_path: Path, stores: Stores, data: bytes) -> None:
    """For each distinct state that the crash leaves, the following startup is crashed at each step too."""
    outcomes: list[str] = []
    seen: set[tuple[object, ...]] = set()
    second_crashes = 0
    while True:
        member = tmp_path / str(len(outcomes))
        status = in_child(partial(_die_installing, member, data, len(outcomes)))
        if status != CRASHED:
            break
        if (state := _state(member)) not in seen:
            seen.add(state)
            second_crashes += _crash_again(member, stores)
        outcomes.append(recover_and_check(member, stores))
        shutil.rmtree(member)
    assert status == 0
    assert recover_and_check(member, stores) == "new"
    # The WAL record is the single commit point.
    first_new = outcomes.index("new")
    assert outcomes == ["old"] * first_new + ["new"] * (len(outcomes) - first_new)
    assert first_new > 10
    assert len(outcomes) - first_new > 20
    assert len(seen) > 8
    assert second_crashes > 100


def _crash_again(member: Path, stores: Stores) -> int:
    """Crashes the startup on a copy of `member` at each of its steps. Returns the number of steps."""
    step = 0
    while True:
        copy = member.with_name(f"{member.name}-{step}")
        shutil.copytree(member, copy)
        if in_child(partial(_die_starting, copy, step)) != CRASHED:
            break
        outcome = "new" if read_log(member / "wal") else "old"
        assert recover_and_check(copy, stores) == outcome
        shutil.rmtree(copy)
        step += 1
    assert recover_and_check(copy, stores)
    return step


# --- power cuts -----------------------------------------------------------------------------------------------


Checker = Callable[[Path, Stores], str]


class PowerCuts:
    """Simulates power cuts before every step, and checks the recovery from each."""

    def __init__(self, stores: Stores, directory: Path, seed: int, checker: Checker) -> None:
        self._stores = stores
        self._directory = directory
        self._checker = checker
        self._rng = random.Random(seed)
        self.outcomes: list[set[str]] = []
        """Before each step."""

    def before_step(self, disk: PowerDisk) -> None:
        outcomes = {self._check_image(disk, None, kept=False), self._check_image(disk, None, kept=True)}
        outcomes |= {self._check_image(disk, self._rng) for _ in range(2)}
        self.outcomes.append(outcomes)

    def _check_image(self, disk: PowerDisk, rng: random.Random | None, *, kept: bool = False) -> str:
        member = self._directory / "cut"
        disk.image(member, rng, kept=kept)
        outcome = self._checker(member, self._stores)
        shutil.rmtree(member)
        return outcome


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_a_power_cut_at_each_step_of_receiving_and_installing(
    tmp_path: Path, stores: Stores, data: bytes, monkeypatch: pytest.MonkeyPatch, seed: int
) -> None:
    member = tmp_path / "member"
    backend = make_member(member, stores)
    cuts = PowerCuts(stores, tmp_path, seed, recover_and_check)
    with monkeypatch.context() as patch:
        disk = PowerDisk(member, patch, cuts.before_step)
        receive_and_install(member, backend, data)
    disk.close()
    # Until the log is renamed nothing can be new, and once its directory is synced nothing can be old.
    certain = [outcomes for outcomes in cuts.outcomes if len(outcomes) == 1]
    assert certain == [{"old"}] * certain.count({"old"}) + [{"new"}] * certain.count({"new"})
    assert certain.count({"old"}) > 15
    assert certain.count({"new"}) > 20
    assert len(cuts.outcomes) - len(certain) < 10


@pytest.mark.slow
@pytest.mark.parametrize("staged", [False, True])
def test_a_power_cut_at_each_step_of_the_start_that_installs(
    tmp_path: Path, stores: Stores, data: bytes, monkeypatch: pytest.MonkeyPatch, staged: bool
) -> None:
    """The process was killed after the WAL recorded the snapshot, and the power fails during the next start."""
    member = tmp_path / "member"
    stores.drop(make_member(member, stores))
    received = receive(member / "snap", data)
    record_in_wal(member / "wal", POSITION)
    if staged:
        os.rename(received.path, member / "snap" / "data.mdb.next")
    cuts = PowerCuts(stores, tmp_path, 1, recover_and_check)
    with monkeypatch.context() as patch:
        disk = PowerDisk(member, patch, cuts.before_step)
        backend = restart(member, stores, MAP_BYTES)
    disk.close()
    assert content(backend) == NEW
    assert cuts.outcomes == [{"new"}] * disk.steps
    assert disk.steps > 20


def recover_without_an_old_store(member: Path, stores: Stores) -> str:
    recorded = read_log(member / "wal")
    backend = restart(member, stores, MAP_BYTES)
    assert content(backend) == (NEW if recorded else {})
    stores.drop(backend)
    return "new" if recorded else "old"


@pytest.mark.slow
def test_a_power_cut_at_each_step_of_rebuilding_from_nothing(
    tmp_path: Path, stores: Stores, data: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The store's directory is new, and must be as durable as the received store."""
    member = tmp_path / "member"
    (member / "wal").mkdir(parents=True)
    cuts = PowerCuts(stores, tmp_path, 1, recover_without_an_old_store)
    with monkeypatch.context() as patch:
        disk = PowerDisk(member, patch, cuts.before_step)
        receive(member / "snap", data)
        record_in_wal(member / "wal", POSITION)
        backend = restart(member, stores, MAP_BYTES)
    disk.close()
    assert content(backend) == NEW
    assert {"old"} in cuts.outcomes
    assert {"new"} in cuts.outcomes


def test_simulated_disk_loses_unsynced_data(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Tests the model of the disk. If it lost too little, the tests above would prove nothing."""
    root, step = tmp_path / "root", 0
    (root / "a").mkdir(parents=True)
    (root / "a" / "kept").write_bytes(b"1" * 8192)

    with monkeypatch.context() as patch:
        disk = PowerDisk(root, patch, lambda _: None)

        def left(rng: random.Random | None = None, *, kept: bool = False) -> dict[str, bytes]:
            nonlocal step
            step += 1
            with monkeypatch.context() as unwatched:
                unwatched.setattr(disk, "_busy", True)
                disk.image(tmp_path / str(step), rng, kept=kept)
                found = [path for path in (tmp_path / str(step)).rglob("*") if path.is_file()]
                return {str(path.relative_to(tmp_path / str(step))): path.read_bytes() for path in found}

        old = {"a/kept": b"1" * 8192}
        fd = os.open(root / "a" / "new", os.O_RDWR | os.O_CREAT, 0o600)
        os.pwrite(fd, b"2" * 8192, 0)
        assert left() == old
        assert left(kept=True) == old | {"a/new": b"2" * 8192}
        os.fsync(fd)
        assert left() == old
        directory = os.open(root / "a", os.O_RDONLY)
        os.fsync(directory)
        assert left() == old | {"a/new": b"2" * 8192}
        os.pwrite(fd, b"3" * 4096, 0)
        os.rename(root / "a" / "new", root / "a" / "kept")
        assert left() == old | {"a/new": b"2" * 8192}
        assert left(kept=True) == {"a/kept": b"3" * 4096 + b"2" * 4096}
        torn = [left(random.Random(seed)).get("a/kept", b"") for seed in range(40)]
        assert {b"1" * 8192, b"2" * 8192, b"3" * 4096 + b"2" * 4096} < set(torn)
        assert all(each in (b"1" * 8192, b"") or each[4096:] == b"2" * 4096 for each in torn)
        os.fsync(directory)
        assert left() == {"a/kept": b"2" * 8192}
        os.close(fd)
        os.close(directory)
        disk.close()
