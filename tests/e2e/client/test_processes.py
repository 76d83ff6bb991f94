"""raftkv's client with forks, signals, threads, and a running event loop."""

import asyncio
import itertools
import os
import signal
import socket
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from raftkv.client import Client, Refused, Unavailable
from raftkv.client._io import blocking, connection
from raftkv.client._io.connection import Connection
from raftkv.rpc.http2.frames import settings
from tests.e2e.client.support import connections_to
from tests.support.patience import EXPIRES_S, PATIENCE_S
from tests.support.waiting import wait_until


def test_both_processes_can_use_the_client_after_a_fork(client: Client) -> None:
    client.put("a", "0")
    with client.lease(30) as lease:
        client.put("b", "kept", lease=lease)
        child = os.fork()
        if child == 0:
            status = 1
            try:
                client.put("a", "child")
                lease.revoke()  # belongs to the parent: does nothing
                status = 0
            finally:
                os._exit(status)
        for _ in range(100):
            client.put("c", "parent")
        assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0
        assert client.get("a").text == "child"
        assert client.get("b").text == "kept"


def test_child_resumes_a_watch_independently(client: Client) -> None:
    with client.watch("a") as events:
        client.put("a", "1")
        client.put("a", "2")
        assert next(events).text == "1"
        child = os.fork()
        if child == 0:
            status = 1
            try:
                status = 0 if [next(events).text, next(events).text] == ["2", "3"] else 2
            finally:
                os._exit(status)
        client.put("a", "3")
        assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0
        assert [next(events).text, next(events).text] == ["2", "3"]


_INTERRUPTED = """
import signal, sys, threading
from raftkv.client import Client, EtcdError

class Interrupted(Exception): ...

def interrupt(*_):
    raise Interrupted

client = Client(sys.argv[1])
client.put("a", "1")
calls = 0

def work():
    global calls
    for _ in range(300):
        assert client.get("a").text == "1"
        calls += 1

threads = [threading.Thread(target=work) for _ in range(31)]
for thread in threads:
    thread.start()
while calls < 300:  # imports may not be interrupted
    client.get("a")
signal.signal(signal.SIGALRM, interrupt)
interrupted = 0
while any(thread.is_alive() for thread in threads):
    try:
        signal.setitimer(signal.ITIMER_REAL, 0.0007)
        while True:
            client.get("a")
    except Interrupted:
        interrupted += 1
signal.setitimer(signal.ITIMER_REAL, 0)
print(calls, interrupted > 0)
"""


def test_interrupted_call_does_not_block_other_threads(client: Client) -> None:
    done = subprocess.run(
        [sys.executable, "-c", _INTERRUPTED, client.endpoints[0]],
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert (done.stdout, done.stderr) == ("9300 True\n", "")


def test_signal_handler_can_interrupt_the_handling_of_a_response(
    client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:

    class Interrupted(Exception): ...

    def interrupt(*_: object) -> None:
        raise Interrupted

    with monkeypatch.context() as patch:
        patch.setattr(Connection, "keep", interrupt)
        with pytest.raises(Interrupted):
            client.get("a")
    client.put("a", "1")
    assert client.get("a").text == "1"


@pytest.mark.parametrize("greeting", [b"", settings({})])
def test_alarm_interrupts_a_call(monkeypatch: pytest.MonkeyPatch, greeting: bytes) -> None:
    """While it connects, and while it waits for the response. Sockets raise TimeoutError too."""

    def interrupt(*_: object) -> None:
        raise TimeoutError("time is up")

    ours, silent = socket.socketpair()
    silent.sendall(greeting)
    monkeypatch.setattr(connection, "_connect", lambda *_: ours)
    before = signal.signal(signal.SIGALRM, interrupt)
    try:
        signal.setitimer(signal.ITIMER_REAL, 0.1)
        with silent, pytest.raises(TimeoutError, match="time is up"):
            Client("host", timeout=PATIENCE_S).put("a", "1")
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)
        signal.signal(signal.SIGALRM, before)


def test_alarm_interrupts_a_read_over_tls(monkeypatch: pytest.MonkeyPatch) -> None:
    """With TLS, the socket's own timeout only means that a record is incomplete."""

    def interrupt(*_: object) -> None:
        raise TimeoutError("time is up")

    monkeypatch.setattr(Connection, "_read", interrupt)
    with pytest.raises(TimeoutError, match="time is up"):
        Connection.__new__(Connection).read_available()


def test_alarm_interrupts_a_waiting_watch(client: Client) -> None:

    def interrupt(*_: object) -> None:
        raise TimeoutError("time is up")

    before = signal.signal(signal.SIGALRM, interrupt)
    try:
        with client.watch("a") as changes:
            signal.setitimer(signal.ITIMER_REAL, 0.1)
            with pytest.raises(TimeoutError, match="time is up"):
                changes.next(timeout=PATIENCE_S)
            client.put("a", "1")
            assert next(changes).text == "1"
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)
        signal.signal(signal.SIGALRM, before)


@pytest.mark.parametrize("target", ["_io.stream.BaseStream.poll", "_events._event", "_events.WatchAnswer"])
def test_interrupted_watch_misses_no_event(client: Client, monkeypatch: pytest.MonkeyPatch, target: str) -> None:
    """The interrupt arrives while the client processes the event."""

    def interrupt(*_: object) -> None:
        raise KeyboardInterrupt

    with client.watch("a") as changes:
        client.put("a", "1")
        with monkeypatch.context() as patch:
            patch.setattr(f"raftkv.client.{target}", interrupt)
            with pytest.raises(KeyboardInterrupt):
                next(changes)
        client.put("a", "2")
        assert [next(changes).text, next(changes).text] == ["1", "2"]


def test_signals_do_not_extend_the_timeout_of_a_call() -> None:
    """Python restarts a read after each signal, and a profiler may send them continuously."""
    signals, stopping = itertools.count(), threading.Event()

    def on_signal(*_: object) -> None:
        if next(signals) == 500:
            pytest.fail("the call does not time out")

    def send(target: int) -> None:
        while not stopping.wait(0.02):
            signal.pthread_kill(target, signal.SIGUSR1)

    before = signal.signal(signal.SIGUSR1, on_signal)
    sender = threading.Thread(target=send, args=(threading.get_ident(),))
    sender.start()
    try:
        with socket.create_server(("127.0.0.1", 0)) as silent, pytest.raises(Unavailable):
            Client(f"127.0.0.1:{silent.getsockname()[1]}", timeout=EXPIRES_S).get("a")
    finally:
        stopping.set()
        sender.join()
        signal.signal(signal.SIGUSR1, before)


def test_many_threads_share_a_client(client: Client) -> None:
    def work(number: int) -> None:
        for _ in range(20):
            client.put(f"t/{number}", str(number))
            assert client.get(f"t/{number}").text == str(number)

    with ThreadPoolExecutor(32) as pool:
        list(pool.map(work, range(32)))
    assert client.count(prefix="t/") == 32
    client.close()
    client.put("a", "after close")


def test_calls_that_find_the_pool_empty_share_one_connection(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    unary, may_respond = Connection.unary, threading.Event()
    before = connections_to(client.endpoints[0])

    def hold(borrowing: Connection, *call: Any) -> bytes:
        may_respond.wait(60)
        return unary(borrowing, *call)

    monkeypatch.setattr(Connection, "unary", hold)
    with ThreadPoolExecutor(50) as pool:
        try:
            calls = [pool.submit(client.put, f"k/{number}", "1") for number in range(50)]
            wait_until("the others are served", lambda: sum(each.done() for each in calls) == 50 - blocking.MAX_POOLED)
            with pytest.raises(Refused, match="key is not provided"):
                client.put("", "1")
            assert len(connections_to(client.endpoints[0]) - before) == blocking.MAX_POOLED + 1
        finally:
            may_respond.set()
    assert len({each.result().revision for each in calls}) == 50


def test_a_call_that_outlives_the_close_leaves_no_connection(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    unary, before = Connection.unary, connections_to(client.endpoints[0])

    def close_meanwhile(borrowed: Connection, *call: Any) -> bytes:
        client.close()  # as another thread does
        return unary(borrowed, *call)

    monkeypatch.setattr(Connection, "unary", close_meanwhile)
    client.put("a", "1")
    assert connections_to(client.endpoints[0]) <= before


def test_program_may_exit_without_closing_its_client(endpoint: str) -> None:
    program = f"""
from concurrent.futures import ThreadPoolExecutor
from raftkv.client import Client
client = Client("{endpoint}", timeout=60)
with ThreadPoolExecutor(32) as pool:
    list(pool.map(client.get, ["a"] * 500))
print("end")
"""
    ended = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=False)
    assert (ended.returncode, ended.stdout, ended.stderr) == (0, "end\n", "")


def test_blocking_client_works_inside_a_running_loop(client: Client) -> None:
    """As in a notebook."""

    async def cell() -> None:
        client.put("a", "1")
        with client.lock("l"):
            assert client.get("a").text == "1"

    asyncio.run(cell())


def test_importing_the_client_loads_no_server_code() -> None:
    loaded = subprocess.run(
        [sys.executable, "-c", "import sys, raftkv.client; print(*sys.modules)"],
        capture_output=True,
        text=True,
        check=True,
    ).stdout.split()
    unwanted = (
        "raftkv.server",
        "raftkv.api",
        "raftkv.config",
        "grpc",
        "lmdb",
        "cryptography",
        "uvloop",
        "asyncio",
        "ssl",
    )
    assert [name for name in loaded if name.startswith(unwanted)] == []
