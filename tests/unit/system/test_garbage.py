"""Memory that only the cycle collector would free."""

import platform
import subprocess
import sys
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


_PEAK_IN_A_THREAD = """
import re, sys, threading
from raftkv.system import garbage, libc

def anonymous_mib():
    libc.find_function("malloc_trim")(0)
    return int(re.search(r"RssAnon:\\s*(\\d+)", open("/proc/self/status").read())[1]) >> 10

def peak():
    for _ in range(2):  # the first block is mapped, and raises the threshold for that
        b"x" * (20 << 20)

garbage.share_one_heap()
before = anonymous_mib()
thread = threading.Thread(target=peak)
thread.start()
thread.join()
print(anonymous_mib() - before)
"""


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="not applicable without glibc")
@pytest.mark.parametrize("setting", [{}, {"MALLOC_ARENA_MAX": "4"}, {"GLIBC_TUNABLES": "glibc.malloc.arena_max=4"}])
def test_the_peak_of_a_thread_is_returned_unless_the_operator_chose_more_heaps(setting: dict[str, str]) -> None:
    kept_mib = int(subprocess.check_output([sys.executable, "-c", _PEAK_IN_A_THREAD], env=setting))
    assert kept_mib > 16 if setting else kept_mib < 4
