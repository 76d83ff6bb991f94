"""Memory that only the cycle collector would free."""

from types import SimpleNamespace

import pytest

from raftkv.system import garbage
from tests.support.cycles import cyclic_garbage


def reject(keep) -> None:
    results = []
    try:
        try:
            int("no number")
        except ValueError as cause:
            raise KeyError from cause
    except KeyError as rejection:
        results.append(keep(rejection))


def test_a_detached_exception_forms_no_cycle() -> None:
    with cyclic_garbage() as found:
        reject(lambda rejection: rejection)
    assert found[KeyError] == 1
    with cyclic_garbage() as found:
        reject(garbage.detached)
    assert not found


def test_collections_become_rarer_when_they_take_long(monkeypatch: pytest.MonkeyPatch) -> None:
    timers, cpu_s, durations_s = [], [0.0], [0.001, 0.25]
    monkeypatch.setattr(garbage, "time", SimpleNamespace(thread_time=lambda: sum(cpu_s)))
    monkeypatch.setattr(garbage, "gc", SimpleNamespace(collect=lambda: cpu_s.append(durations_s.pop(0))))
    garbage.collect_regularly(SimpleNamespace(call_later=lambda *timer: timers.append(timer)))
    while durations_s:
        timers[-1][1]()
    assert [after_s for after_s, _ in timers] == pytest.approx([30, 30, 500])
