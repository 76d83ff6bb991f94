"""Calls at a fixed rate, on a clock that the test advances."""

from collections.abc import Callable

import pytest

from bench.load import pacing
from bench.load.pacing import MAX_BURST_S, Pacer


class _Clock:
    """A loop with one timer and a time that only the test moves."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.now_s = 100.0
        self._callback: Callable[[], None] | None = None
        monkeypatch.setattr(pacing, "perf_counter", lambda: self.now_s)

    def call_later(self, delay_s: float, callback: Callable[[], None]) -> "_Clock":
        self.wake_s = self.now_s + delay_s
        self._callback = callback
        return self

    def cancel(self) -> None:
        self._callback = None

    def wake(self, late_s: float = 0.0) -> None:
        assert self._callback is not None
        self.now_s = self.wake_s + late_s
        self._callback()


def test_calls_are_evenly_spaced(monkeypatch: pytest.MonkeyPatch) -> None:
    clock = _Clock(monkeypatch)
    sent: list[float] = []
    Pacer(clock, 500, lambda: sent.append(clock.now_s)).start()  # type: ignore[arg-type]
    for _ in range(4):
        clock.wake()
    assert sent == pytest.approx([100.0, 100.002, 100.004, 100.006, 100.008])


def test_a_late_wake_up_sends_what_is_due_and_keeps_the_rate(monkeypatch: pytest.MonkeyPatch) -> None:
    clock = _Clock(monkeypatch)
    sent: list[float] = []
    Pacer(clock, 1000, lambda: sent.append(clock.now_s)).start()  # type: ignore[arg-type]
    clock.wake(late_s=0.0035)
    assert len(sent) == 1 + 4
    assert clock.wake_s == pytest.approx(100.005)


def test_what_a_long_stall_has_missed_is_not_sent_in_one_burst(monkeypatch: pytest.MonkeyPatch) -> None:
    clock = _Clock(monkeypatch)
    sent: list[float] = []
    Pacer(clock, 1000, lambda: sent.append(clock.now_s)).start()  # type: ignore[arg-type]
    clock.wake(late_s=5.0)
    assert 1 < len(sent) - 1 <= MAX_BURST_S * 1000 + 1


def test_nothing_is_sent_after_the_stop(monkeypatch: pytest.MonkeyPatch) -> None:
    clock = _Clock(monkeypatch)
    pacer = Pacer(clock, 1000, lambda: None)  # type: ignore[arg-type]
    pacer.start()
    pacer.stop()
    with pytest.raises(AssertionError):
        clock.wake()
