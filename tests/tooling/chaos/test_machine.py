"""Time limits do not count the time in which members could not run."""

from __future__ import annotations

import os
import signal
import subprocess
from time import monotonic

import pytest

from chaos.harness import machine
from chaos.harness.machine import FairClock


def test_a_clock_of_members_that_run_is_a_plain_one(monkeypatch: pytest.MonkeyPatch) -> None:
    times = iter([0.0, 0.2, 0.4, 0.6])
    monkeypatch.setattr(machine, "monotonic", lambda: next(times))
    clock = FairClock()
    clock.sample([])
    clock.sample([])
    assert clock.now_s() == pytest.approx(0.6)


def test_after_the_whole_run_was_stopped_the_plan_goes_on_where_it_was(monkeypatch: pytest.MonkeyPatch) -> None:
    times = iter([0.0, 0.5, 100.5, 101.0])
    monkeypatch.setattr(machine, "monotonic", lambda: next(times))
    clock = FairClock()
    assert [clock.playing_s() for _ in range(3)] == pytest.approx([0.5, 0.5, 1.0])


def test_waiting_for_a_processor_counts_less(monkeypatch: pytest.MonkeyPatch) -> None:
    seen = iter([machine._Seen(0, False), machine._Seen(800_000_000, False)])
    monkeypatch.setattr(machine, "_look", lambda _pid: next(seen))
    times = iter([0.0, 1.0, 2.0, 2.0])
    monkeypatch.setattr(machine, "monotonic", lambda: next(times))
    clock = FairClock()
    clock.sample([1])
    clock.sample([1])
    assert clock.now_s() == pytest.approx(1.2)


def test_a_member_that_something_else_has_stopped_is_seen() -> None:
    process = subprocess.Popen(("sleep", "60"))
    try:
        assert machine._look(process.pid) is not None
        os.kill(process.pid, signal.SIGSTOP)
        give_up = monotonic() + 30
        while not (found := machine._look(process.pid)) or not found.is_stopped:
            assert monotonic() < give_up
    finally:
        process.kill()
        process.wait()
    assert machine._look(process.pid) is None
