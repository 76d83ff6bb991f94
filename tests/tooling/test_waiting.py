"""`wait_until` gives up only after a check that began after the deadline."""

from types import SimpleNamespace

import pytest

from tests.support import waiting
from tests.support.patience import PATIENCE_S


@pytest.fixture
def slow_condition(monkeypatch):
    """Makes a condition that returns these results, each after a minute."""
    clock = SimpleNamespace(now=0, monotonic=lambda: clock.now, sleep=lambda _: None)
    monkeypatch.setattr(waiting, "time", clock)

    def make(results):
        def condition():
            clock.now += 60
            return results.pop(0)

        return condition

    return make


def test_check_that_outlasts_the_deadline_is_repeated(slow_condition):
    assert waiting.wait_until("it is ready", slow_condition([None, "ready"]), PATIENCE_S) == "ready"


def test_it_is_repeated_only_once(slow_condition):
    with pytest.raises(waiting.WaitTimeoutError):
        waiting.wait_until("it is ready", slow_condition([None, None, "ready"]), PATIENCE_S)
