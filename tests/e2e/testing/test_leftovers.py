"""What `raftkv.testing` leaves behind when the tests end in an unusual way: nothing."""

import os
import signal
import subprocess
import sys

import pytest

from raftkv.testing._reaper import DIRECTORY_FLAG
from tests.support.waiting import wait_until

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
        pytest.param("time.sleep(600)", signal.SIGINT, id="Ctrl-C"),
        pytest.param("server.pause(); time.sleep(600)", signal.SIGKILL, id="SIGKILL"),
        pytest.param("time.sleep(600)", signal.SIGTERM, id="SIGTERM", marks=pytest.mark.slow),
        pytest.param("sys.exit()", None, id="not closed", marks=pytest.mark.slow),
        pytest.param("os._exit(0)", None, id="os._exit", marks=pytest.mark.slow),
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


def test_the_end_of_a_forked_process_changes_nothing():
    forked = "if os.fork() == 0:\n    sys.exit()\nos.wait()\nprint(server.state, flush=True)"
    with started(forked) as tests:
        tests.stdout.readline()
        assert tests.stdout.read() == "running\n"


def test_a_forked_process_can_have_a_server_of_its_own():
    forked = (
        "if os.fork() == 0:\n    with Server() as own:\n        print(own.state, flush=True)\n    sys.exit()\n"
        "os.wait()\nprint(server.state, flush=True)"
    )
    with started(forked) as tests:
        tests.stdout.readline()
        assert tests.stdout.read() == "running\nrunning\n"


def test_the_reaper_itself_is_gone_when_the_tests_have_ended():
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
    """Whether the process runs. Its number may belong to another one meanwhile, so the command line counts."""
    try:
        with open(f"/proc/{pid}/cmdline") as arguments:
            command = arguments.read()
    except OSError:
        return False
    return DIRECTORY_FLAG in command or "_reaper" in command
