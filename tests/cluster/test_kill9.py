"""kill -9 at any moment loses no acknowledged write; SIGTERM under load is a clean stop."""

import os
import random
import signal
import time

import pytest

from tests.cluster.load import History, Load, check_nothing_lost, check_watch_replays_history
from tests.support.processes import Program, Server, ServerNotServingError

pytestmark = [pytest.mark.crash, pytest.mark.slow]

_KILLS = 20
_LONGEST_RUN_S = 0.4
_LONGEST_START_S = 0.8
_CLEAN_EXIT = {"raftkv": 0, "etcd": -signal.SIGTERM}


def _random() -> random.Random:
    """RAFTKV_TEST_SEED, or a seed of the day; printed, so that a failure names it."""
    seed = int(os.environ.get("RAFTKV_TEST_SEED", "0")) or random.SystemRandom().randrange(1, 1 << 32)
    print(f"RAFTKV_TEST_SEED={seed}")
    return random.Random(seed)


def test_kill9_under_load_loses_no_acknowledged_put(raftkv_server: Server) -> None:
    if raftkv_server.program.kind == "etcd":
        pytest.skip("etcd 3.5.1 does lose acknowledged puts here (fixed in 3.5.3, etcd pull request 13908)")
    rng = _random()
    server, history = raftkv_server, History()
    for round_number in range(_KILLS):
        load = Load(server.endpoint, f"{round_number:02}", history)
        load.start()
        load.wait_acknowledged(len(history.acknowledged) + 1)
        time.sleep(rng.uniform(0, _LONGEST_RUN_S))
        server.kill9()
        load.stop()
        if round_number % 5 == 4:
            _kill_while_it_starts(server, rng)
        server.start()
        if round_number % 5 == 4:
            check_nothing_lost(server.endpoint, history)
    print(f"{len(history.acknowledged)} acknowledged puts, {len(history.unknown)} without an answer")
    check_nothing_lost(server.endpoint, history)
    check_watch_replays_history(server.endpoint, history)


def test_kill9_loses_no_put_of_a_client_that_is_alone(raftkv_server: Server) -> None:
    """It is acknowledged before the store has it, and its log is synced in another way (docs/internals/design.md)."""
    if raftkv_server.program.kind == "etcd":
        pytest.skip("etcd 3.5.1 does lose acknowledged puts here (fixed in 3.5.3, etcd pull request 13908)")
    rng = _random()
    server, history = raftkv_server, History()
    for round_number in range(_KILLS // 4):
        load = Load(server.endpoint, f"{round_number:02}", history, threads=1)
        load.start()
        load.wait_acknowledged(len(history.acknowledged) + 200)
        time.sleep(rng.uniform(0, _LONGEST_RUN_S))
        server.kill9()
        load.stop()
        server.start()
        check_nothing_lost(server.endpoint, history)
    print(f"{len(history.acknowledged)} acknowledged puts, {len(history.unknown)} without an answer")
    check_watch_replays_history(server.endpoint, history)


def test_sigterm_under_load_is_a_clean_stop(raftkv_server: Server, subject_program: Program) -> None:
    server, history = raftkv_server, History()
    load = Load(server.endpoint, "sigterm", history)
    load.start()
    load.wait_acknowledged(200)
    exit_code = server.terminate()
    load.stop()
    assert exit_code == _CLEAN_EXIT[subject_program.kind], server.log_tail()
    server.start()
    check_nothing_lost(server.endpoint, history)
    check_watch_replays_history(server.endpoint, history)


def _kill_while_it_starts(server: Server, rng: random.Random) -> None:
    """A crash in the middle of recovery, so that the next start finds a half-done one."""
    server.spawn()
    time.sleep(rng.uniform(0, _LONGEST_START_S))
    try:
        server.kill9()
    except ServerNotServingError as error:
        raise AssertionError(f"the server ended by itself while it started\n{server.log_tail()}") from error
