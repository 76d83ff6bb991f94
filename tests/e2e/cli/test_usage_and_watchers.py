"""`raftkv du`, `raftkv top` and `raftkv watchers`."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from types import SimpleNamespace
from typing import Any

import pytest

from raftkv.cli.commands.top import Measured, Row, _lines, _query_members, top
from raftkv.cli.output.stream import Format, Output
from raftkv.client import Client, Op, OutcomeUnknown
from raftkv.pb import rpc_pb2
from tests.support.cli import Run, run_cli
from tests.support.processes import Server, clean_environment, free_port
from tests.support.terminal import Terminal, on_terminal
from tests.support.waiting import wait_until

PAUSE_EXPIRES_S = 0.3


def put_keys(server: Server) -> None:
    with Client(server.endpoint) as client:
        for key in ("jobs/a/1", "jobs/a/1", "jobs/b", "top"):
            client.put(key, "12345")


@pytest.fixture(scope="module")
def member(member: Server) -> Server:
    put_keys(member)
    return member


def lines(done: subprocess.CompletedProcess[bytes]) -> list[list[str]]:
    """Without the bytes."""
    assert done.returncode == 0, done.stderr
    return [line.split(", ")[1:] for line in done.stdout.decode().splitlines()]


def test_du_sums_by_prefix(raftkv_server: Server) -> None:
    """On a member of its own, since other tests add revisions to the shared one."""

    def run(*argv: str) -> subprocess.CompletedProcess[bytes]:
        return run_cli((*argv, f"--endpoints={raftkv_server.endpoint}"))

    put_keys(raftkv_server)
    assert lines(run("du")) == [["1", "2", "jobs/a/"], ["1", "1", "jobs/"], ["1", "1", ""], ["3", "4", ""]]
    assert lines(run("du", "--depth=1", "--sort=keys")) == [["2", "3", "jobs/"], ["1", "1", ""], ["3", "4", ""]]
    found = json.loads(run("du", "jobs/", "-o", "json").stdout)
    assert (found["total"]["keys"], found["total"]["revisions"]) == (2, 3)


def test_watchers_lists_clients_and_keys(run: Run, member: Server) -> None:
    with Client(member.endpoint) as client, client.watch(prefix="jobs/") as jobs, client.watch("top") as top:
        client.put("top", "new")
        client.put("jobs/b", "new")
        assert top.next(60)  # so the member knows both
        assert jobs.next(60)
        found = json.loads(run("watchers", "-o", "json").stdout)
        assert found["count"] == 2
        assert [(each["key"], each["range_end"]) for each in found["watchers"]] == [("jobs/", "jobs0"), ("top", "")]
        shown = run("watchers", "--limit=1").stdout.decode()
        assert shown.startswith("default, 127.0.0.1:")
        assert shown.endswith(", jobs/*, 0, 0\n")
        assert len(run("watchers", "--limit=9999999999").stdout.splitlines()) == 2


@contextmanager
def busy_client(endpoint: str) -> Iterator[str]:
    """Writes two keys and reads one, in a loop. Yields its address."""
    done = threading.Event()

    def work() -> None:
        while not done.is_set():
            client.txn().then(Op.put("jobs/a/1", "12345"), Op.put("top", "1")).commit()
            client.get("jobs/b")

    with Client(endpoint) as client:
        client.get("top")
        thread = threading.Thread(target=work)
        thread.start()
        try:
            yield endpoint.partition(":")[0]
        finally:
            done.set()
            thread.join()


def test_top_counts_requests_by_prefix_and_client(run: Run, member: Server) -> None:
    def top_of(*flags: str) -> str:
        done = run("top", *flags)
        assert done.returncode == 0, done.stderr
        return done.stdout.decode()

    def busy_interval() -> Any:
        """The client may wait for one write throughout an interval."""
        found = json.loads(top_of("--interval=500ms", "--depth=1", "-o", "json"))
        return any(each["writes"] and each["reads"] for each in found["prefixes"]) and found

    with busy_client(member.endpoint) as host:
        found = wait_until("an interval has a write and a read", busy_interval)
        shown = wait_until("an interval has a request", lambda: top_of("--interval=200ms", "--limit=1")).splitlines()
    prefixes = {each["prefix"]: each for each in found["prefixes"]}
    assert prefixes["jobs/"]["writes"] == prefixes[""]["writes"] > 0
    assert prefixes["jobs/"]["reads"] > 0 == prefixes[""]["reads"]
    assert prefixes["jobs/"]["written_bytes"] == prefixes["jobs/"]["writes"] * len("jobs/a/112345")
    (only,) = (each for each in found["clients"] if each["writes"])
    assert only["client"].startswith(host)
    assert only["writes"] == prefixes[""]["writes"], "a transaction is one request of a client"
    assert [line.partition(",")[0] for line in shown] == ["prefix", "client"]


def test_numbers_for_scripts_have_no_separators() -> None:
    row = Row(b"jobs/", 24_690, 2469, 1_000_000, None)
    assert list(_lines(Measured(2.0, [row], None), limit=1)) == ["prefix, 12345, 1234, 500000, -, jobs/"]


def test_top_rolls_small_rows_up() -> None:
    users = [Row(b"users/%d/" % number, 2, 0, 20, 0) for number in range(500)]
    clients = [Row(b"10.0.0.%d" % number, 100 + number, 0, 0, 0) for number in range(5)]
    measured = Measured(1.0, [*users, Row(b"list/", 0, 1, 0, 9000), Row(b"rare/", 1, 0, 5, 0)], clients)
    assert list(_lines(measured, limit=3)) == [
        "prefix, 1000, 0, 10000, 0, users/",
        "prefix, 1.0, 0, 5, 0, ",
        "prefix, 0, 1.0, 0, 9000, list/",
        "client, 104, 0, 0, 0, 10.0.0.4",
        "client, 103, 0, 0, 0, 10.0.0.3",
        "client, 303, 0, 0, 0, (other clients)",
    ]


def test_top_refreshes_on_a_terminal(member: Server) -> None:
    argv = [sys.executable, "-m", "raftkv", "top", "--interval=200ms", f"--endpoints={member.endpoint}"]
    with busy_client(member.endpoint), Terminal(argv, environ=clean_environment()) as terminal:
        for _ in range(2):
            terminal.expect("jobs/a/")
    seen = on_terminal([*argv, "--count=2"], environ=clean_environment())
    assert seen.code == 0
    assert "WRITES/S" in seen.text


def test_an_interval_is_not_shared_among_the_endpoints(run: Run, member: Server) -> None:
    """Other requests split their timeout among the endpoints."""
    endpoints = ",".join((member.endpoint, *(f"127.0.0.1:{free_port()}" for _ in range(4))))
    done = run("top", "-o", "json", f"--endpoints={endpoints}")
    assert done.returncode == 0, done.stderr
    assert json.loads(done.stdout)["seconds"] >= 2


def test_interrupt_stops_top_before_the_interval_is_over() -> None:
    has_ended = threading.Event()
    has_returned = threading.Event()

    def call(name: str, _request: object, response: Any, **_: object) -> Any:
        if name.endswith("MemberList"):
            return rpc_pb2.MemberListResponse(members=[rpc_pb2.Member(ID=1)])
        has_ended.wait(PAUSE_EXPIRES_S)  # until the main thread waits for the response
        os.kill(os.getpid(), signal.SIGINT)
        has_ended.wait(60)
        has_returned.set()
        return response()

    client = SimpleNamespace(call=call, with_timeout=lambda _: client)
    flags = {"interval": 10.0, "depth": 2, "limit": 10, "count": 0}
    out = Output(Format.SIMPLE, is_hex=False)
    top(SimpleNamespace(client=client, out=out, flag=flags.get, no_arguments=lambda: None))
    assert not has_returned.is_set()
    has_ended.set()


@pytest.mark.parametrize("failure", [OutcomeUnknown("the connection was lost"), ValueError("unexpected")])
def test_top_when_the_relaying_member_stops(failure: Exception) -> None:
    """It retries through another member. An unexpected exception is raised instead of making it hang."""
    failures = [failure]

    def call(name: str, _request: object, response: Any, **_: object) -> Any:
        if name.endswith("MemberList"):
            return rpc_pb2.MemberListResponse(members=[rpc_pb2.Member(ID=1)])
        if failures:
            raise failures.pop()
        return response(seconds=2)

    client: Any = SimpleNamespace(call=call, with_timeout=lambda _: client)
    session: Any = SimpleNamespace(client=client)
    if isinstance(failure, OutcomeUnknown):
        assert _query_members(session, 2, 1).seconds == 2
    else:
        with pytest.raises(ValueError, match="unexpected"):
            _query_members(session, 2, 1)


def test_top_and_watchers_need_root(run: Run, member: Server) -> None:
    with Client(member.endpoint) as client:
        client.auth.add_user("root", "r")
        client.auth.add_role("root")
        client.auth.grant_role("root", "root")
        client.auth.add_user("ann", "a")
        client.auth.add_role("reader")
        client.auth.grant_permission("reader", "read", prefix="jobs/")
        client.auth.grant_role("ann", "reader")
        client.auth.enable()
    try:
        assert run("watchers", "--user=root:r").returncode == 0
        for command in ("watchers", "top"):
            rejected = run(command, "--user=ann:a")
            assert (rejected.returncode, rejected.stdout) == (1, b"")
            assert b"permission denied" in rejected.stderr
        less = run("du", "jobs/", "--user=ann:a")
        assert lines(less)[-1] == ["2", "-", "jobs/"]
        assert b"only the root user can see the size of old revisions" in less.stderr
        assert run("du", "--user=ann:a").returncode == 1
    finally:
        with Client(member.endpoint, user="root:r") as client:
            client.auth.disable()


@pytest.mark.parametrize(
    ("argv", "code", "message"),
    [
        ("du a b", 128, "du takes at most one prefix"),
        ("du --depth=0", 4, "--depth=0 must be between 1 and 1000"),
        ("du --limit=-1", 4, "--limit=-1 must be between 1 and 100000"),
        ("du --sort=up", 4, "--sort=up: unknown order"),
        ("watchers x", 128, "unexpected argument 'x'"),
        ("top --interval=61s", 4, "--interval must be between 0.1s and 60s"),
        ("top --depth=0", 4, "--depth=0 must be between 1 and 1000"),
        ("watchers --limit=-1", 4, "--limit=-1 is negative"),
    ],
)
def test_invalid_command_line_is_rejected(run: Run, argv: str, code: int, message: str) -> None:
    done = run(*argv.split())
    assert (done.returncode, done.stdout) == (code, b"")
    assert done.stderr.decode().startswith(f"raftkv: {message}")


def test_fallbacks_on_etcd(etcd_server: Server) -> None:
    with Client(etcd_server.endpoint) as client:
        client.delete(prefix="")
        for start in range(0, 1200, 100):  # more than a page
            client.txn().then(*(Op.put(f"many/{start + number}", "x") for number in range(100))).commit()
    done = run_cli(("du", f"--endpoints={etcd_server.endpoint}"))
    assert lines(done) == [["1200", "-", "many/"], ["1200", "-", ""]]
    assert b"etcd does not report" in done.stderr
    done = run_cli(("watchers", f"--endpoints={etcd_server.endpoint}"))
    assert done.returncode == 1
    assert b"cannot list its watchers" in done.stderr

    def busy_interval() -> subprocess.CompletedProcess[bytes] | None:
        done = run_cli(("top", "--interval=500ms", f"--endpoints={etcd_server.endpoint}"))
        assert done.returncode == 0
        return done if done.stdout else None

    with busy_client(etcd_server.endpoint):
        done = wait_until("an interval has a change", busy_interval)
    assert b"Only changes are shown" in done.stderr
    assert b", -, " in next(line for line in done.stdout.splitlines() if line.endswith(b"jobs/a/"))
