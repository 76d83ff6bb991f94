"""`raftkv.testing` leaves no process or directory behind, however the test process exits."""

import os
import signal
import subprocess
import sys

import pytest

from raftkv.testing._reaper import DIRECTORY_FLAG
from tests.support.waiting import wait_until

pytestmark = pytest.mark.real_exec

TESTS = """
import os, sys, time
from raftkv.testing import Server

server = Server().start()
print(server.pid, server.directory.parent, flush=True)
{end}
"""
FORK = """
if os.fork() == 0:
    time.sleep(600)
"""


@pytest.mark.parametrize(
    ("end", "number"),
    [
        # Short sleeps, because Python handles a signal that arrives just before one only after it.
        pytest.param("while True: time.sleep(0.1)", signal.SIGINT, id="Ctrl-C"),
        pytest.param("server.pause(); time.sleep(600)", signal.SIGKILL, id="SIGKILL"),
        pytest.param("sys.exit()", None, id="not closed", marks=pytest.mark.slow),
    ],
)
def test_nothing_is_left(end, number):
    with started(end) as tests:
        pid, directory = tests.stdout.readline().split()
        if number is not None:
            tests.send_signal(number)
        tests.wait()
    wait_until("member and directory are gone", lambda: not os.path.exists(directory) and not is_alive(pid))


def test_nothing_is_left_when_a_forked_process_lives_on():
    with started(FORK + "print(os.getpid(), flush=True)\ntime.sleep(600)") as tests:
        pid, directory = tests.stdout.readline().split()
        tests.stdout.readline()
        tests.kill()
        wait_until("member and directory are gone", lambda: not os.path.exists(directory) and not is_alive(pid))
        os.killpg(tests.pid, signal.SIGKILL)


def test_forked_process_has_its_own_server_and_leaves_the_parents_running():
    forked = (
        "if os.fork() == 0:\n    with Server() as own:\n        print(own.state, flush=True)\n    sys.exit()\n"
        "os.wait()\nprint(server.state, flush=True)"
    )
    with started(forked) as tests:
        tests.stdout.readline()
        assert tests.stdout.read() == "running\nrunning\n"


def test_reaper_exits_with_the_tests():
    with started("print(open(f'/proc/{os.getpid()}/task/{os.getpid()}/children').read(), flush=True)") as tests:
        tests.stdout.readline()
        children = tests.stdout.readline().split()
        tests.wait()
    assert len(children) == 2, "the member and the reaper"
    assert not any(map(is_alive, children))


def started(end):
    return subprocess.Popen(
        [sys.executable, "-c", TESTS.format(end=end)], stdout=subprocess.PIPE, text=True, start_new_session=True
    )


def is_alive(pid):
    """Checks the command line, because the pid may have been reused."""
    try:
        with open(f"/proc/{pid}/cmdline") as arguments:
            command = arguments.read()
    except OSError:
        return False
    return DIRECTORY_FLAG in command or "_reaper" in command
