"""Commands wait for a server that is not there yet, and long-running ones outlast an outage."""

from contextlib import ExitStack
from types import SimpleNamespace

import pytest

from raftkv.cli.framework.failures import CommandError, translating_client_errors
from raftkv.cli.main import run
from raftkv.client import Client, Unavailable
from tests.support.cli import run_cli
from tests.support.etcd_names import EtcdNames
from tests.support.processes import RAFTKV, Server, free_port
from tests.support.terminal import Terminal


@pytest.mark.parametrize(
    ("line", "code"),
    [
        ("get k", 1),
        ("put k v --user ann:pw", 1),
        ("endpoint health", 1),
        ("endpoint status", 1),
        ("lease list", 2),
        ("du", 1),
        ("watch k", 1),
        ("lock name", 1),
        ("elect name v", 1),
        ("elect --listen name", 1),
    ],
)
def test_the_error_after_the_wait_names_the_cause(line, code):
    done = run_cli((*line.split(), f"--endpoints=127.0.0.1:{free_port()}", "--command-timeout=50ms"))
    assert done.returncode == code
    assert b"Connection refused" in done.stderr
    assert b"Start one with `raftkv serve`" in done.stderr


def test_the_error_of_keep_alive_after_the_wait_names_the_cause(monkeypatch, capsys):
    """Another thread connects for it, and may be late for a short timeout. So each pause takes half of a long one."""
    now_s = 1.0

    def sleep(_seconds):
        nonlocal now_s
        now_s += 60

    monkeypatch.setattr("raftkv.client._sync.calls.sleep", sleep)
    monkeypatch.setattr("raftkv.client._sync.calls.time", SimpleNamespace(monotonic=lambda: now_s))
    monkeypatch.setattr("raftkv.cli.commands.leases.exit_on_interrupt", lambda: None)
    assert run(["lease", "keep-alive", "1", f"--endpoints=127.0.0.1:{free_port()}", "--command-timeout=2m"]) == 2
    error = capsys.readouterr().err
    assert "Connection refused" in error
    assert "Start one with `raftkv serve`" in error


def test_only_a_client_that_waits_tries_again(monkeypatch):
    class Paused(Exception):
        pass

    def sleep(_seconds):
        raise Paused

    monkeypatch.setattr("raftkv.client._sync.calls.sleep", sleep)
    for waits, error in ((False, Unavailable), (True, Paused)):
        with Client(f"127.0.0.1:{free_port()}", timeout=60, wait_for_ready=waits) as client, pytest.raises(error):
            client.get("k")


def test_status_does_not_wait():
    """Otherwise this would run into the timeout of the test."""
    assert run_cli(("status", f"--endpoints=127.0.0.1:{free_port()}", "--command-timeout=1h")).returncode == 1


@pytest.fixture
def server(tmp_path):
    """Not started yet."""
    server = Server(RAFTKV, tmp_path)
    yield server
    server.stop()


@pytest.fixture
def start(tmp_path, server):
    environ = EtcdNames(tmp_path).environment(ETCDCTL_ENDPOINTS=server.endpoint)
    with ExitStack() as running:
        yield lambda line: running.enter_context(Terminal(("etcdctl", *line.split()), environ=environ))


@pytest.mark.slow
def test_commands_wait_for_the_server(server, start, tmp_path):
    lines = (
        "put k v --command-timeout=2m",
        "endpoint health --command-timeout=2m",
        f"snapshot save {tmp_path}/s.db --command-timeout=2m",
        "get k --user ann:pw --dial-timeout=2m --command-timeout=3s",
    )
    commands = [start(line) for line in lines]
    assert start("get k --command-timeout=4s").finish().code == 1  # meanwhile the others have found no server
    server.start()
    for command in commands:
        seen = command.finish()
        assert (seen.code, "warning" in seen.text) == (0, False), seen.text


@pytest.mark.slow
def test_long_running_commands_outlast_an_outage(server, start, member):
    server.start()
    with Client(server.endpoint, timeout=60) as client, Client(member.endpoint, timeout=60) as other:
        client.put("k", "before")
        other.put("from/k", "before")
        lease = client.leases.grant(600).id
        client.put("queue/holder", "", lease=lease)
        watch, interactive = start("watch k --rev 1"), start("watch -i")
        interactive.type("watch k --rev 1\n")
        listener = start("elect --listen vote")
        client.put("vote/1", "before")
        holder = start("lock held --ttl 600")
        mirror = start(f"make-mirror --endpoints={member.endpoint} --prefix from/ {server.endpoint}")
        for each in (watch, interactive, listener):
            each.expect("before")
        holder.expect("held/")
        waiter = start("lock queue --ttl 5 echo acquired")
        with client.watch(prefix="", revision=1) as changes:
            missing = {b"from", b"queue"}
            while missing:
                event = changes.next(60)
                if event.key != b"queue/holder":
                    missing.discard(event.key.partition(b"/")[0])

        server.terminate()
        other.put("from/k", "after")
        interactive.type("watch late --rev 1\n")
        for each in (mirror, interactive, waiter):
            each.expect("waiting for the cluster")
        server.start()

        for key in ("k", "late", "vote/1"):
            client.put(key, f"{key} after")
        client.delete("queue/holder")
        watch.expect("k after")
        interactive.expect("late after")
        listener.expect("vote/1 after")
        waiter.expect("acquired")
        with client.watch("from/k", revision=1) as changes:
            assert [changes.next(60).value for _ in range(2)] == [b"before", b"after"]
        assert holder.process.poll() is None


def test_as_etcdctl_the_error_after_the_wait_has_etcdctls_words(monkeypatch):
    monkeypatch.setattr("sys.argv", ["etcdctl"])
    with pytest.raises(CommandError, match=r"^context deadline exceeded: .*refused"), translating_client_errors(1):
        Client(f"127.0.0.1:{free_port()}").get("k")
