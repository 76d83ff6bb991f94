"""A pytest plugin: on half of the workers, what happens in the background happens late, as on a busy machine.

A test that looks only once at the work of a thread, a follower or a periodic check then fails at once, instead of once
a month. The delays reach this process and those that it forks (`forking`), and patch no compiled module. The fork
server loads this file too, so it imports neither pytest nor `tests`.
"""

from collections import deque
from concurrent.futures import thread
from queue import SimpleQueue
from threading import Event
from time import monotonic, sleep

from raftkv.observability.logging import output
from raftkv.server.maintenance import space_watch
from raftkv.server.node import Node

JOB_S = 0.02
APPLY_S = 0.05
LOG_S = 0.5
DISK_CHECK_S = 4.0
FOLDERS = ("tests/cluster/", "tests/contract/", "tests/e2e/", "tests/unit/")
"""Not the simulator, whose runs depend on their seed alone, nor comparisons with etcd and tests of the tools."""
EXEMPT_MARKS = ("arm64", "docker", "nightly")
NOTICE = f"""This test ran with the delays of tests/support/delays.py: an executor's job starts {JOB_S} s late,
a follower applies {APPLY_S} s late, a log line is written {LOG_S} s late, the disk is checked every {DISK_CHECK_S} s.
Reproduce it with --delays=on. If it passes with --delays=off, the test or the product has a race."""

is_on = False


class _LateEntries(deque):
    """Replaces the entries of an `ApplyQueue`. A follower's arrive late, and all arrive in order."""

    def __init__(self, node):
        self._node = node
        self._held = deque()

    def extend(self, entries):
        self._held.extend(entries)
        if self._node.rawnode.is_leader:
            self._release(entries[-1].index)
        else:
            self._node.loop.call_later(APPLY_S, self._release, entries[-1].index)

    def _release(self, index):
        while self._held and self._held[0].index <= index:
            self.append(self._held.popleft())
        self._node.raft.wake()

    def clear(self):
        self._held.clear()
        super().clear()


class _LateLines(SimpleQueue):
    """Replaces the queue of a log's thread. Closing the log ends the delay, so that no process takes longer to exit."""

    def __init__(self):
        self._closed = Event()

    def put(self, line):
        super().put((monotonic() + LOG_S, line))
        if line is None:
            self._closed.set()

    def get(self, timeout):
        due_s, line = super().get(timeout=timeout)
        self._closed.wait(due_s - monotonic())
        return line


class _LateJob(thread._WorkItem):
    """Replaces the job of an executor. The delays of queued jobs overlap, so that a pool keeps its throughput."""

    def __init__(self, *arguments):
        super().__init__(*arguments)
        self._due_s = monotonic() + JOB_S

    def run(self, *arguments):
        sleep(max(0, self._due_s - monotonic()))
        super().run(*arguments)


def _start_with_late_entries(node, start=Node.start):
    node.apply_queue._entries = _LateEntries(node)
    return start(node)


_PATCHES = [
    (thread, "_WorkItem", thread._WorkItem, _LateJob),
    (Node, "start", Node.start, _start_with_late_entries),
    (output, "SimpleQueue", output.SimpleQueue, _LateLines),
    (space_watch, "INTERVAL_S", space_watch.INTERVAL_S, DISK_CHECK_S),
]


def switch(on):
    global is_on
    is_on = on
    for owner, name, prompt, late in _PATCHES:
        setattr(owner, name, late if on else prompt)


def _is_chosen(config):
    """Whether this process has the delays. The half changes between runs, since a worker gets much the same tests."""
    choice = config.getoption("--delays")
    if choice == "half" and hasattr(config, "workerinput"):
        worker, run = config.workerinput["workerid"], config.workerinput["testrunuid"]
        return (int(worker.removeprefix("gw")) + int(run, 16)) % 2 == 1
    return choice == "on"


def pytest_addoption(parser):
    about = "delay threads, followers, logs and disk checks (default: on half of the workers of -n)"
    parser.addoption("--delays", choices=("on", "off", "half"), default="half", help=about)


def pytest_configure(config):
    switch(_is_chosen(config))  # before the tests import INTERVAL_S


def pytest_runtest_protocol(item):
    is_exempt = not item.nodeid.startswith(FOLDERS) or any(map(item.get_closest_marker, EXEMPT_MARKS))
    switch(_is_chosen(item.config) and not is_exempt)
    if is_on:
        item.add_report_section("setup", "delays", NOTICE)
