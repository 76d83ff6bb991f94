"""The client commands against a real member: in a pipe, as JSON, and on a terminal."""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
from collections.abc import Callable

import pytest

from raftkv.tools.remedies import remedy
from tests.support.cli import Run, run_cli
from tests.support.processes import Server, clean_environment, free_port
from tests.support.terminal import Seen, on_terminal


@pytest.fixture
def run(run: Run) -> Run:
    """Starts each test with an empty store."""
    run("del", "--prefix", "")
    return run


@pytest.fixture
def terminal(run: Run, member: Server) -> Callable[..., Seen]:
    def call(*argv: str, typed: str = "", columns: int = 80) -> Seen:
        environ = clean_environment() | {"ETCDCTL_ENDPOINTS": member.endpoint}
        return on_terminal((sys.executable, "-m", "raftkv", *argv), typed, columns=columns, environ=environ)

    return call


def test_bytes_pass_through_a_pipe_unchanged(run: Run) -> None:
    value = bytes(range(256))
    run("put", "k\udcff\n", stdin=value)  # how Python writes the byte ff in an argument
    assert run("get", "k\udcff\n").stdout == b"k\xff\n\n" + value + b"\n"
    assert run("get", "k\udcff\n", "--hex").stdout.startswith(rb"\x6b\xff\x0a" + b"\n" + rb"\x00\x01")


def test_flags_may_precede_a_command_or_its_prefix(member: Server) -> None:
    done = run_cli(("--endpoints", member.endpoint, "-w=json", "get", "a"))
    assert set(json.loads(done.stdout)) == {"header"}
    done = run_cli(("--endpoints", member.endpoint, "-w=json", "mem", "l"))
    assert len(json.loads(done.stdout)["members"]) == 1


def test_native_json(run: Run) -> None:
    run("put", "text", "ünï")
    run("put", "bytes", stdin=b"\xff\x00")
    found = json.loads(run("get", "--prefix", "", "-o", "json").stdout)
    first, second = found["kvs"]
    assert (first["key"], first["value_base64"], "value" in first) == ("bytes", "/wA=", False)
    assert (second["key"], second["value"], second["lease"]) == ("text", "ünï", None)
    assert found["revision"] == first["mod_revision"] == second["mod_revision"] + 1
    assert (found["more"], found["count"]) == (False, 2)


def test_ids_in_native_json_are_valid_arguments(run: Run) -> None:
    lease = json.loads(run("lease", "grant", "60", "-o", "json").stdout)["id"]
    run("put", "k", "v", "--lease", lease)
    assert json.loads(run("get", "k", "-o", "json").stdout)["kvs"][0]["lease"] == lease
    assert json.loads(run("lease", "timetolive", lease, "--keys", "-o", "json").stdout)["keys"] == ["k"]
    assert run("lease", "revoke", lease).returncode == 0
    member = json.loads(run("member", "list", "-o", "json").stdout)["members"][0]["id"]
    assert run("member", "list").stdout.decode().startswith(f"{member}, started")


_NO_PASSWORD = "the password is missing\n        There is no terminal to prompt on:"


@pytest.mark.parametrize(
    ("argv", "code", "message"),
    [
        ("get", 128, "get needs a key"),
        ("get a b c", 128, "get needs a key"),
        ("get a --prefix --from-key", 128, "--prefix and --from-key are mutually exclusive"),
        ("get a --order=UP", 4, "--order=UP: unknown value"),
        ("get a -w xml", 4, "-w xml: this command does not support that format"),
        ("get a -o xml", 4, "-o xml: unknown format"),
        ("get a --prefx", 1, "unknown flag --prefx for `raftkv get`\n        Did you mean --prefix?"),
        ("mebmer list", 2, "unknown command 'mebmer'\n        Did you mean member?"),
        ("member lsit", 1, "unknown command 'lsit' for `raftkv member`\n        Did you mean list?"),
        ("put a b --lease=zz", 128, "'zz' is not a lease id"),
        ("put a b --lease=", 128, "'' is not a lease id"),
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
        ("member remove", 128, "expected one argument: the member id"),
        ("endpoint status --user=root", 1, "the password is missing"),
        ("get a --cacert=", 128, "--cacert is empty"),
        ("get a --cacert=ca --endpoints=http://127.0.0.1:1", 128, "--cacert needs an https:// URL, not http://"),
        ("get a --endpoints=", 2, "--endpoints is empty"),
        ("endpoint health --endpoints=", 2, "--endpoints is empty"),
        ("get a --user=ann", 1, f"{_NO_PASSWORD} write --user ann:PASSWORD"),
        ("user add ann", 1, f"{_NO_PASSWORD} add --interactive=false, and send it to stdin"),
        ("user passwd ann", 1, f"{_NO_PASSWORD} add --interactive=false, and send it to stdin"),
        ("make-mirror 127.0.0.1:1 --dest-user=ann", 1, f"{_NO_PASSWORD} write --dest-user NAME:PASSWORD"),
        ("import --from=127.0.0.1:1 --from-user=ann", 1, f"{_NO_PASSWORD} write --from-user NAME:PASSWORD"),
    ],
)
def test_invalid_command_line_is_rejected(run: Run, argv: str, code: int, message: str) -> None:
    done = run(*argv.split())
    assert (done.returncode, done.stdout) == (code, b"")
    assert done.stderr.decode().startswith(f"raftkv: {message}")


def test_nested_lock_gets_its_own_variables(member: Server) -> None:
    """The outer lock's key and fencing token must not leak into the inner one."""
    outer = {"ETCDCTL_ENDPOINTS": member.endpoint, "ETCD_LOCK_KEY": "outer/1", "ETCD_LOCK_REV": "1"}
    done = run_cli(("lock", "inner", "--", "sh", "-c", "echo $ETCD_LOCK_KEY $ETCD_LOCK_REV"), environ=outer)
    key, revision = done.stdout.split()
    assert key.startswith(b"inner/")
    assert int(revision) > 1


def test_oversized_value_has_a_hint(run: Run) -> None:
    for size_bytes in (1_600_000, 3_000_000):  # over the request limit, and over the gRPC message limit
        rejected = run("put", "k", stdin=bytes(size_bytes))
        assert rejected.returncode == 1
        assert b"Send less data per request" in rejected.stderr


@pytest.mark.parametrize(
    ("error", "hint"),
    [
        ("http://127.0.0.1:2379 did not respond in time", "wait longer: --command-timeout"),
        (
            "connecting to https://127.0.0.1:2379: TLS: certificate has expired",
            "replace the certificate of that member",
        ),
        ("TLS: sslv3 alert certificate expired", "--cert and --key"),
        ("etcdserver: unhealthy cluster", "try again in five seconds"),
        ("etcdserver: too many learner members in cluster", "Promote or remove a learner"),
    ],
)
def test_errors_have_hints(error: str, hint: str) -> None:
    assert hint in remedy(error)


def test_downgrade_points_to_the_manual(run: Run) -> None:
    rejected = run("downgrade", "enable", "3.6.0")
    assert rejected.returncode == 1
    assert b"docs/operations/upgrading.md, 'Going back'" in rejected.stderr


def test_move_leader_skips_an_unreachable_endpoint(run: Run, member: Server) -> None:
    """It tries the next endpoint."""
    leader = json.loads(run("member", "list", "-o", "json").stdout)["members"][0]["id"]
    down = f"127.0.0.1:{free_port()}"
    done = run_cli(("move-leader", leader, f"--endpoints={down},{member.endpoint}"))
    assert done.stdout.decode() == f"Leadership transferred from {leader} to {leader}\n"
    assert (
        b"onnection refused"
        in run_cli(("move-leader", leader, f"--endpoints={down}", "--command-timeout=100ms")).stderr
    )


def test_https_to_a_plaintext_member_has_a_hint(member: Server) -> None:
    done = run_cli(("get", "k", f"--endpoints=https://{member.endpoint}", "--command-timeout=1s"))
    assert (done.returncode, done.stdout) == (1, b"")
    assert b"It does not seem to use TLS: prefix its address with http://" in done.stderr


def test_peer_address_has_a_hint(member: Server) -> None:
    done = run_cli(("get", "k", f"--endpoints=127.0.0.1:{member.peer_port}"))
    assert (done.returncode, done.stdout) == (1, b"")
    assert b"That is the peer address" in done.stderr


def test_a_misspelt_variable_is_noticed(member: Server) -> None:
    done = run_cli(
        ("get", "k"), environ={"ETCDCTL_ENDPOINTS": member.endpoint, "ETCDCTL_USRE": "x", "ETCDCTL_API": "3"}
    )
    assert done.stderr == b"raftkv: ETCDCTL_USRE is set, but has no effect. Did you mean ETCDCTL_USER?\n"


def test_authentication(run: Run) -> None:
    run("user", "add", "root:secret")
    run("role", "add", "root")  # it may exist without belonging to the user
    assert run("auth", "enable").stdout == b"Authentication Enabled\n"
    try:
        rejected = run("get", "k")
        assert rejected.returncode == 1
        assert b"Authentication is enabled: add --user NAME" in rejected.stderr
        for command in ("get k", "watch k", "endpoint status", "endpoint hashkv", "defrag"):
            rejected = run(*command.split(), "--user=root:wrong")
            assert rejected.returncode == 2, command
            assert b"Check the name and the password" in rejected.stderr
        assert run("put", "k", "v", "--user=root:secret").stdout == b"OK\n"
        assert run("get", "k", "--user=root", "--password=secret").stdout == b"k\nv\n"
    finally:
        assert run("auth", "disable", "--user=root:secret").returncode == 0


@pytest.mark.parametrize("command", [("endpoint", "status"), ("defrag",)])
def test_exit_code_is_kept_if_stdout_is_closed(member: Server, command: tuple[str, ...]) -> None:
    """The second endpoint is still tried, and fails."""
    reader, writer = os.pipe()
    os.close(reader)
    endpoints = f"--endpoints={member.endpoint},127.0.0.1:{free_port()}"
    argv = (sys.executable, "-m", "raftkv", *command, endpoints, "--command-timeout=500ms")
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


def test_one_ctrl_d_ends_a_typed_value(run: Run, terminal: Callable[..., Seen]) -> None:
    seen = terminal("put", "k", typed="two\nlines\n\x04")
    assert "Type the value; finish with Ctrl-D" in seen.text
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


def put_eleven_keys(run: Run) -> None:
    puts = "".join(f"put k{n:02} v\n" for n in range(11))
    assert run("txn", stdin=f"\n{puts}\n\n".encode()).returncode == 0


def test_del_prompts_before_deleting_many_keys(run: Run, terminal: Callable[..., Seen]) -> None:
    put_eleven_keys(run)
    rejected = terminal("del", "--prefix", "k", typed="n\n")
    assert rejected.code == 1
    assert "This deletes 11 keys. Continue? [y/N]" in rejected.text
    assert run("get", "--prefix", "k", "--count-only").stdout == b"11\n"
    assert "Continue?" not in terminal("del", "k00").text
    assert "Continue?" not in terminal("del", "--prefix", "k").text  # ten are not many
    put_eleven_keys(run)
    assert "11 keys deleted." in terminal("del", "--prefix", "k", typed="y\n").text
    put_eleven_keys(run)
    assert "Continue?" not in terminal("del", "--prefix", "k", "--yes").text
    assert run("get", "k00").stdout == b""
    put_eleven_keys(run)
    assert run("del", "--prefix", "k").stdout == b"11\n", "no prompt in a pipe"


# --- startup ----------------------------------------------------------------------------------------------------------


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


@pytest.mark.parametrize(("words", "is_imported"), [("lease list", False), ("lease keep-alive --once 1", True)])
def test_only_a_command_that_keeps_running_imports_what_it_has_not_used(
    member: Server, words: str, is_imported: bool
) -> None:
    program = (
        "import sys; from raftkv.cli.main import run; run(sys.argv[1:]);"
        "print('raftkv.client._sync.lock' in sys.modules)"
    )
    argv = (sys.executable, "-c", program, *words.split(), f"--endpoints={member.endpoint}")
    done = subprocess.run(argv, capture_output=True, text=True, check=True, env=clean_environment())
    assert done.stdout.splitlines()[-1] == str(is_imported or sys.version_info < (3, 15))
