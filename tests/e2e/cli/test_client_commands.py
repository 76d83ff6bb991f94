"""The verbs on a real member: in a pipe, for programs, and on a terminal."""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
from collections.abc import Callable

import pytest

from raftkv.tools.remedies import remedy
from tests.support.forked_cli import ForkedCli, Run
from tests.support.processes import Server, clean_environment, free_port
from tests.support.terminal import Seen, on_terminal


@pytest.fixture
def run(run: Run) -> Run:
    """Calls the member, whose store is empty at first."""
    run("del", "--prefix", "")
    return run


@pytest.fixture
def terminal(run: Run, member: Server) -> Callable[..., Seen]:
    def call(*argv: str, typed: str = "", columns: int = 80) -> Seen:
        environ = clean_environment() | {"ETCDCTL_ENDPOINTS": member.endpoint}
        return on_terminal((sys.executable, "-m", "raftkv", *argv), typed, columns=columns, environ=environ)

    return call


def test_put_and_get(run: Run) -> None:
    assert run("put", "greeting", "hello").stdout == b"OK\n"
    done = run("get", "greeting")
    assert (done.returncode, done.stdout, done.stderr) == (0, b"greeting\nhello\n", b"")
    done = run("get", "nothing")
    assert (done.returncode, done.stdout, done.stderr) == (0, b"", b"")


def test_bytes_go_through_a_pipe_as_they_are(run: Run) -> None:
    value = bytes(range(256))
    run("put", "k\udcff\n", stdin=value)  # how Python writes the byte ff in an argument
    assert run("get", "k\udcff\n").stdout == b"k\xff\n\n" + value + b"\n"
    assert run("get", "k\udcff\n", "--hex").stdout.startswith(rb"\x6b\xff\x0a" + b"\n" + rb"\x00\x01")


def test_flags_before_the_command(cli: ForkedCli, member: Server) -> None:
    done = cli.run(("--endpoints", member.endpoint, "-w=json", "get", "a"))
    assert set(json.loads(done.stdout)) == {"header"}
    done = cli.run(("--endpoints", member.endpoint, "-w=json", "member", "list"))
    assert len(json.loads(done.stdout)["members"]) == 1


def test_json_for_programs(run: Run) -> None:
    run("put", "text", "ünï")
    run("put", "bytes", stdin=b"\xff\x00")
    found = json.loads(run("get", "--prefix", "", "-o", "json").stdout)
    first, second = found["kvs"]
    assert (first["key"], first["value_base64"], "value" in first) == ("bytes", "/wA=", False)
    assert (second["key"], second["value"], second["lease"]) == ("text", "ünï", None)
    assert found["revision"] == first["mod_revision"] == second["mod_revision"] + 1
    assert (found["more"], found["count"]) == (False, 2)


def test_ids_for_programs_are_those_that_commands_take(run: Run) -> None:
    lease = json.loads(run("lease", "grant", "60", "-o", "json").stdout)["id"]
    run("put", "k", "v", "--lease", lease)
    assert json.loads(run("get", "k", "-o", "json").stdout)["kvs"][0]["lease"] == lease
    assert json.loads(run("lease", "timetolive", lease, "--keys", "-o", "json").stdout)["keys"] == ["k"]
    assert run("lease", "revoke", lease).returncode == 0
    member = json.loads(run("member", "list", "-o", "json").stdout)["members"][0]["id"]
    assert run("member", "list").stdout.decode().startswith(f"{member}, started")


def test_beginnings_of_names_as_in_etcdctl(run: Run) -> None:
    assert run("mem", "l").stdout == run("member", "list").stdout


_NO_PASSWORD = "the password is missing\n        There is no terminal to prompt on:"


@pytest.mark.parametrize(
    ("argv", "code", "message"),
    [
        ("get", 128, "get needs a key"),
        ("get a b c", 128, "get needs a key"),
        ("get a --prefix --from-key", 128, "--prefix and --from-key exclude each other"),
        ("get a --order=UP", 4, "--order=UP: there is no such value"),
        ("get a -w xml", 4, "-w xml: this command does not support that format"),
        ("get a -o xml", 4, "-o xml: unknown format"),
        ("get a --prefx", 1, "unknown flag --prefx for `raftkv get`\n        Did you mean --prefix?"),
        ("mebmer list", 2, "unknown command 'mebmer'\n        Did you mean member?"),
        ("member lsit", 1, "unknown command 'lsit' for `raftkv member`\n        Did you mean list?"),
        ("put a b --lease=zz", 128, "'zz' is not the id of a lease"),
        ("put a b --lease=", 128, "'' is not the id of a lease"),
        ("put a b --lease=77777", 1, "etcdserver: requested lease not found\n        It has expired"),
        ("compact x", 1, "'x' is not a revision"),
        ("compact 99999999999999999999", 1, "'99999999999999999999' is not a revision"),
        ("lease grant 99999999999999999999", 128, "'99999999999999999999' is not a number of seconds"),
        ("user add \udcff:secret", 1, "an argument is not UTF-8"),
        ("get a --user=\udcff:secret", 1, "an argument is not UTF-8"),
        ("get a --endpoints=\udcff:2379", 128, r"endpoint '\udcff:2379': '\udcff' is not a valid host name"),
        (
            f"get a --endpoints={'é' * 60}:2379",
            128,
            f"endpoint '{'é' * 60}:2379': '{'é' * 60}' is not a valid host name",
        ),
        ("member update 1 --peer-urls=http://\udcff:2380", 1, "an argument is not UTF-8"),
        ("member remove", 128, "expected one argument: the id of the member"),
        ("endpoint status --user=root", 1, "the password is missing"),
        ("get a --cacert=", 128, "--cacert is empty"),
        ("get a --endpoints=", 2, "--endpoints is empty"),
        ("endpoint health --endpoints=", 2, "--endpoints is empty"),
        ("get a --user=ann", 1, f"{_NO_PASSWORD} write --user ann:PASSWORD"),
        ("user add ann", 1, f"{_NO_PASSWORD} add --interactive=false, and send it to stdin"),
        ("user passwd ann", 1, f"{_NO_PASSWORD} add --interactive=false, and send it to stdin"),
        ("make-mirror 127.0.0.1:1 --dest-user=ann", 1, f"{_NO_PASSWORD} write --dest-user NAME:PASSWORD"),
        ("import --from=127.0.0.1:1 --from-user=ann", 1, f"{_NO_PASSWORD} write --from-user NAME:PASSWORD"),
    ],
)
def test_what_is_rejected(run: Run, argv: str, code: int, message: str) -> None:
    done = run(*argv.split())
    assert (done.returncode, done.stdout) == (code, b"")
    assert done.stderr.decode().startswith(f"raftkv: {message}")


def test_a_lock_inside_another_one(cli: ForkedCli, member: Server) -> None:
    """The variables of the outer lock are those of another key, and its number does not protect this one."""
    outer = {"ETCDCTL_ENDPOINTS": member.endpoint, "ETCD_LOCK_KEY": "outer/1", "ETCD_LOCK_REV": "1"}
    done = cli.run(("lock", "inner", "--", "sh", "-c", "echo $ETCD_LOCK_KEY $ETCD_LOCK_REV"), environ=outer)
    key, revision = done.stdout.split()
    assert key.startswith(b"inner/")
    assert int(revision) > 1


def test_no_server(cli: ForkedCli) -> None:
    done = cli.run(("get", "k", f"--endpoints=127.0.0.1:{free_port()}"))
    assert done.returncode == 1
    text = done.stderr.decode()
    assert "onnection refused" in text
    assert "Start one with `raftkv serve`" in text
    assert "Traceback" not in text
    done = cli.run(("watch", "k", f"--endpoints=127.0.0.1:{free_port()}"))
    assert (done.returncode, b"the server has ended" in done.stderr) == (1, False)


def test_a_value_that_no_member_takes(run: Run) -> None:
    for size_bytes in (1_600_000, 3_000_000):  # refused by the store, and before it is read
        refused = run("put", "k", stdin=bytes(size_bytes))
        assert refused.returncode == 1
        assert b"Send less data per request" in refused.stderr


def test_no_answer_in_time() -> None:
    """As from a member that cannot reach a majority."""
    assert "wait longer: --command-timeout" in remedy("http://127.0.0.1:2379 did not respond in time")


def test_expired_certificates() -> None:
    assert "replace the certificate of that member" in remedy(
        "connecting to https://127.0.0.1:2379: TLS: certificate has expired"
    )
    assert "--cert and --key" in remedy("TLS: sslv3 alert certificate expired")


def test_a_downgrade(run: Run) -> None:
    refused = run("downgrade", "enable", "3.6.0")
    assert refused.returncode == 1
    assert b"docs/operations/upgrading.md, 'Going back'" in refused.stderr


def test_another_leader_while_a_member_is_down(cli: ForkedCli, run: Run, member: Server) -> None:
    """It asks the next one for the leader."""
    leader = json.loads(run("member", "list", "-o", "json").stdout)["members"][0]["id"]
    down = f"127.0.0.1:{free_port()}"
    done = cli.run(("move-leader", leader, f"--endpoints={down},{member.endpoint}"))
    assert done.stdout.decode() == f"Leadership transferred from {leader} to {leader}\n"
    assert b"onnection refused" in cli.run(("move-leader", leader, f"--endpoints={down}")).stderr


def test_tls_for_a_member_without(cli: ForkedCli, member: Server) -> None:
    done = cli.run(("get", "k", f"--endpoints=https://{member.endpoint}"))
    assert (done.returncode, done.stdout) == (1, b"")
    assert b"It seems to use no TLS: write http://" in done.stderr


def test_the_address_for_members(cli: ForkedCli, member: Server) -> None:
    done = cli.run(("get", "k", f"--endpoints=127.0.0.1:{member.peer_port}"))
    assert (done.returncode, done.stdout) == (1, b"")
    assert b"That is the peer address" in done.stderr


def test_a_misspelt_variable_is_noticed(cli: ForkedCli, member: Server) -> None:
    done = cli.run(
        ("get", "k"), environ={"ETCDCTL_ENDPOINTS": member.endpoint, "ETCDCTL_USRE": "x", "ETCDCTL_API": "3"}
    )
    assert done.stderr == b"raftkv: ETCDCTL_USRE is set, but has no effect. Did you mean ETCDCTL_USER?\n"


def test_authentication(run: Run) -> None:
    run("user", "add", "root:secret")
    run("role", "add", "root")  # it may exist without belonging to the user
    assert run("auth", "enable").stdout == b"Authentication Enabled\n"
    try:
        refused = run("get", "k")
        assert refused.returncode == 1
        assert b"Authentication is on: add --user NAME" in refused.stderr
        for command in ("get k", "watch k", "endpoint status", "endpoint hashkv", "defrag"):
            refused = run(*command.split(), "--user=root:wrong")
            assert refused.returncode == 2, command
            assert b"Check the name and the password" in refused.stderr
        assert run("put", "k", "v", "--user=root:secret").stdout == b"OK\n"
        assert run("get", "k", "--user=root", "--password=secret").stdout == b"k\nv\n"
    finally:
        assert run("auth", "disable", "--user=root:secret").returncode == 0


@pytest.mark.parametrize("command", [("endpoint", "status"), ("defrag",)])
def test_the_exit_code_stays_if_nobody_reads_the_output(member: Server, command: tuple[str, ...]) -> None:
    """And each member is asked."""
    reader, writer = os.pipe()
    os.close(reader)
    endpoints = f"--endpoints={member.endpoint},127.0.0.1:{free_port()}"
    argv = (sys.executable, "-m", "raftkv", *command, endpoints)
    try:
        assert subprocess.run(argv, stdout=writer, check=False, env=clean_environment()).returncode == 1
    finally:
        os.close(writer)


# --- on a terminal ----------------------------------------------------------------------------------------------------


def _plain(text: str) -> str:
    return re.sub(r"\x1b\[[0-9;]*m", "", text).replace("\r\n", "\n")


def test_a_terminal_shows_a_table_that_fits(run: Run, terminal: Callable[..., Seen]) -> None:
    run("put", "jobs/1", "x" * 100)
    run("put", "jobs/2", "short")
    seen = _plain(terminal("get", "--prefix", "jobs/", columns=60).text)
    assert re.search(r"KEY +VALUE", seen)
    assert re.search(r"jobs/2 +short", seen)
    assert seen.count("x") == 100
    assert max(map(len, seen.splitlines())) <= 60


@pytest.mark.parametrize("command", ["endpoint status", "endpoint health", "member list", "endpoint hashkv"])
def test_tables_are_readable_at_60_columns(terminal: Callable[..., Seen], command: str) -> None:
    seen = terminal(*command.split(), columns=60)
    assert seen.code == 0
    lines = _plain(seen.text).splitlines()
    assert len(lines) >= 3
    assert max(map(len, lines)) <= 60


def test_a_value_is_typed_until_one_control_d(run: Run, terminal: Callable[..., Seen]) -> None:
    seen = terminal("put", "k", typed="two\nlines\n\x04")
    assert "Type the value; end it with Ctrl-D" in seen.text
    assert run("get", "k").stdout == b"k\ntwo\nlines\n\n"


def test_stored_text_does_not_control_the_terminal(run: Run, terminal: Callable[..., Seen]) -> None:
    run("put", "k1", stdin=b"\x1b]0;title\x07\x1b[2J")
    run("put", "k2", stdin=b"[bold]not markup[/]")
    for argv in (("get", "k1"), ("get", "--prefix", "k"), ("get", "k1", "-w", "simple"), ("get", "k1", "-w", "fields")):
        seen = terminal(*argv).text
        assert "\x1b]0" not in seen
        assert "\x1b[2J" not in seen
        assert "\x07" not in seen
    assert "[bold]not markup[/]" in terminal("get", "--prefix", "k").text


def test_a_question_before_many_keys_are_deleted(run: Run, terminal: Callable[..., Seen]) -> None:
    for n in range(11):
        run("put", f"k{n:02}", "v")
    refused = terminal("del", "--prefix", "k", typed="n\n")
    assert refused.code == 1
    assert "This deletes 11 keys. Go on? [y/N]" in refused.text
    assert run("get", "--prefix", "k", "--count-only").stdout == b"11\n"
    assert "Go on?" not in terminal("del", "k00").text
    assert "Go on?" not in terminal("del", "--prefix", "k").text  # ten are not many
    for n in range(11):
        run("put", f"k{n:02}", "v")
    assert "11 keys deleted." in terminal("del", "--prefix", "k", typed="y\n").text
    for n in range(11):
        run("put", f"k{n:02}", "v")
    assert "Go on?" not in terminal("del", "--prefix", "k", "--yes").text


def test_no_question_in_a_pipe(run: Run) -> None:
    for n in range(11):
        run("put", f"k{n:02}", "v")
    assert run("del", "--prefix", "k").stdout == b"11\n"


# --- start ------------------------------------------------------------------------------------------------------------


def test_get_imports_nothing_that_is_slow_to_load(member: Server) -> None:
    slow = (
        *("raftkv.server", "raftkv.api", "raftkv.state", "raftkv.storage", "raftkv.config.tables"),
        *("asyncio", "rich", "dataclasses", "argparse", "yaml", "lmdb", "uvloop", "hashlib", "logging", "json"),
    )
    # What protobuf imports depends on its version.
    program = (
        "import sys, raftkv.pb.rpc_pb2; before = set(sys.modules); from raftkv.cli.main import run; run(sys.argv[1:]);"
        f"print(sorted(name for name in set(sys.modules) - before if name.startswith({slow})))"
    )
    argv = (sys.executable, "-c", program, "get", "no such key", f"--endpoints={member.endpoint}")
    done = subprocess.run(argv, capture_output=True, text=True, check=True, env=clean_environment())
    assert done.stdout == "[]\n"
