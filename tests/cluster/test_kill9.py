"""kill -9 at any point loses no acknowledged write, and SIGTERM under load is a clean shutdown."""

import os
import random
import signal
import time

import pytest

from tests.cluster.load import History, Load, check_nothing_lost, check_watch_replays_history
from tests.support.processes import Program, Server, ServerNotServingError

pytestmark = [pytest.mark.real_exec, pytest.mark.crash, pytest.mark.slow]

_KILLS = 10
_LONGEST_RUN_S = 0.4
_LONGEST_START_S = 0.8
_CLEAN_EXIT = {"raftkv": 0, "etcd": -signal.SIGTERM}


def _random() -> random.Random:
    """Seeded from RAFTKV_TEST_SEED or randomly. The seed is printed so that a failure can be reproduced."""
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
    print(f"{len(history.acknowledged)} acknowledged puts, {len(history.unknown)} without a response")
    check_nothing_lost(server.endpoint, history)
    check_watch_replays_history(server.endpoint, history)


def test_kill9_loses_no_put_of_a_single_client(raftkv_server: Server) -> None:
    """A single client's put takes another path to the WAL (docs/internals/design.md)."""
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
    print(f"{len(history.acknowledged)} acknowledged puts, {len(history.unknown)} without a response")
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
    """Crash during recovery, so that the next start finds it half done."""
    server.spawn()
    time.sleep(rng.uniform(0, _LONGEST_START_S))
    try:
        server.kill9()
    except ServerNotServingError as error:
        raise AssertionError(f"the server exited during startup\n{server.log_tail()}") from error
