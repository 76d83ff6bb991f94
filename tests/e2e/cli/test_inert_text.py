"""Names that clients choose stay inert text wherever they are printed."""

from __future__ import annotations

import json
import logging
import re
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Final, NamedTuple

import pytest

import raftkv
from raftkv.client import EtcdError
from raftkv.display.escape import _BLANKS, _CONTROLS, visible, visible_json, visible_name
from raftkv.observability.logging.setup import ConsoleFormatter, JsonFormatter
from raftkv.observability.metrics.exposition import Exposition
from raftkv.observability.metrics.family import gauge
from raftkv.testing import Server
from tests.support import processes
from tests.support.cli import run_cli
from tests.support.processes import clean_environment
from tests.support.terminal import on_terminal
from tests.support.waiting import wait_until

UNSAFE: Final = (
    "\x1b]0;title\x07",
    "\x1b[8m",
    "\x9b8m",
    "\x85",
    "\x7f",
    "\x08",
    "\u202e",
    "\u2066",
    "\u061c",
    "\u2028",
)
"""Nothing that raftkv itself sends to a terminal."""
NAMES: Final = (*(f"n{each}z" for each in UNSAFE), "n\rforged", "n\nforged", "n[/bold]z")
ALL: Final = "".join(NAMES)
KEY: Final = f"k/{ALL}/x"
SOURCES: Final = Path(raftkv.__file__).parent


def assert_inert(text: str) -> None:
    assert [each for each in UNSAFE if each in text] == []
    assert not re.search("\rforged", text)


@pytest.mark.parametrize("name", [*NAMES, *(f"n{chr(code)}z" for code in (0xDCFF, 0xD800))], ids=ascii)
def test_logs_and_labels(name: str) -> None:
    error = ValueError(name)
    record = logging.LogRecord("raftkv", logging.INFO, "", 0, name, (), (ValueError, error, None))
    record.kv = {"text": name, "list": [name], "key": name.encode(errors="replace")}
    as_json, for_console = JsonFormatter().format(record), ConsoleFormatter(colour=False).format(record)
    labels = Exposition([gauge("g", "G.", ("label",))], {"g": lambda: [((name,), 1)]}).excerpt({"g"})
    for text in (as_json, for_console, labels):
        assert_inert(text.encode().decode())
        assert "\nforged" not in text
    assert json.loads(as_json)["text"] == json.loads(as_json)["msg"] == name


def test_escaping_keeps_ordinary_text_and_json_values() -> None:
    assert visible("Grüße, שלום, 👩\u200d🔬\t\n") == "Grüße, שלום, 👩\u200d🔬\t\n"
    assert json.loads(visible_json(json.dumps(NAMES, ensure_ascii=False))) == list(NAMES)


def test_names_that_differ_in_spaces_look_different() -> None:
    names = ["a b", " a", "a ", "a  b", " ", "a\xa0b", "a\u200b", "\ufeffa"]
    expected = ["a b", r"\x20a", r"a\x20", r"a\x20\x20b", r"\x20", r"a\xa0b", r"a\u200b", r"\ufeffa"]
    assert list(map(visible_name, names)) == expected


def test_console_escapes_the_same_characters() -> None:
    for each in (_CONTROLS, _BLANKS):
        assert f"/{each.pattern}/gu" in (SOURCES / "api/http/console/static/text.js").read_text()


def test_commands_write_only_through_the_functions_that_escape() -> None:
    direct = re.compile(r"sys\.std(out|err)(\.buffer)?\.write|(?<![\w.])print\(")
    files = [*SOURCES.glob("cli/**/*.py"), *SOURCES.glob("tools/**/*.py")]
    assert {file.name for file in files if direct.search(file.read_text())} == {"stdio.py", "stream.py"}


class Member(NamedTuple):
    server: Server
    audit_log: Path
    lease: int

    def argv(self, *words: str) -> list[str]:
        return [sys.executable, "-m", "raftkv", *words, f"--endpoints={self.server.endpoint}", "--user=root:password"]


@pytest.fixture(scope="module")
def member(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Member]:
    """Its keys, values, users, roles, watchers and authors have the names."""
    audit_log = tmp_path_factory.mktemp("inert") / "audit.log"
    with Server(flags=[f"--audit-log={audit_log}", "--bcrypt-cost=4"]) as server:
        with server.client() as client:
            for name in (*NAMES, ALL):
                client.auth.add_role(name)
                client.auth.add_user(name, "password")
            client.auth.grant_permission(ALL, "read", KEY)
            client.auth.add_role("root")
            client.auth.add_user("root", "password")
            for user, role in (("root", "root"), (ALL, "root"), (ALL, ALL)):
                client.auth.grant_role(user, role)
            client.auth.enable()
        with server.client(user=ALL, password="password") as client, client.lease(600) as lease:
            client.put(KEY, "old")
            client.put(KEY, ALL.replace("\n", ""), lease=lease)
            with client.watch(KEY):
                wait_until("the put is logged", lambda: '"revision":3' in audit_log.read_text())
                yield Member(server, audit_log, lease.id)


COMMANDS: Final = (
    ("get", KEY),
    ("get", "k/", "--prefix"),
    ("get", "k/", "--prefix", "--keys-only"),
    ("get", KEY, "--decode"),
    *(("get", KEY, "-w", form) for form in ("simple", "fields", "protobuf")),
    ("get", KEY, "-o", "json"),
    ("history", KEY),
    ("diff", KEY),
    ("ls", "k/"),
    ("ls", "k/", "-o", "json"),
    ("du", "--depth=2"),
    ("watchers",),
    ("lease", "timetolive", "LEASE", "--keys"),
    ("user", "list"),
    ("user", "list", "-w", "json"),
    ("user", "get", ALL, "--detail"),
    ("role", "list"),
    ("role", "get", ALL),
)


@pytest.mark.slow
@pytest.mark.parametrize("words", COMMANDS, ids=lambda words: " ".join(filter(str.isprintable, words)))
def test_terminal(member: Member, words: tuple[str, ...]) -> None:
    argv = member.argv(*(f"{member.lease:x}" if word == "LEASE" else word for word in words))
    seen = on_terminal(argv, columns=1000, environ=clean_environment())
    assert seen.code == 0, seen.text
    assert re.search(r"n\\(x9b|u009b)8mz", seen.text), "the name is shown"
    assert_inert(seen.text)
    assert "protobuf" in words or "\nforged" not in seen.text


@pytest.mark.slow
def test_spaces_are_escaped_only_in_the_terminal_format(member: Member) -> None:
    with member.server.client(user="root", password="password") as client:
        client.put(" s/a ", "v")
    get = ("get", " s/", "--prefix")
    for words in (("ls",), ("du",), get, (*get, "--keys-only"), (*get, "--decode"), ("get", " s/a ")):
        argv = member.argv(*words)
        assert r"\x20s/" in on_terminal(argv, columns=1000, environ=clean_environment()).text
        assert b" s/" in run_cli(argv[3:]).stdout
    assert " s/a " in on_terminal(member.argv(*get, "-w", "simple"), environ=clean_environment()).text


@pytest.mark.slow
def test_pipes_errors_and_completion(member: Member) -> None:
    flags = member.argv()[3:]
    assert run_cli(["get", KEY, "--keys-only", *flags]).stdout == f"{KEY}\n\n".encode()
    native = run_cli(["get", KEY, "-o", "json", *flags]).stdout.decode()
    assert_inert(native)
    assert json.loads(native)["kvs"][0]["key"] == KEY
    error = run_cli(["snapshot", "status", ALL]).stderr.decode()
    assert r"n\x9b8mz" in error
    assert_inert(error)
    for command in ("user", "role"):
        offered = run_cli(["__complete", "zsh", command, "get", *flags, "n"]).stdout.decode()
        assert offered == "n[/bold]z\n"


@pytest.mark.slow
def test_audit_log(member: Member) -> None:
    with member.server.client(user=NAMES[0], password="password") as client, pytest.raises(EtcdError):
        client.get(KEY)
    wait_until("the rejection is logged", lambda: member.audit_log.read_text().endswith('permission denied"}\n'))
    text = member.audit_log.read_bytes().decode()
    assert_inert(text + member.server.log)
    last = json.loads(text.splitlines()[-1])
    assert (last["user"], last["keys"]) == (NAMES[0], [KEY])


@pytest.mark.slow
def test_member_names(tmp_path: Path) -> None:
    name = "n\x9b8mz\x1b[8m\u202e[/bold]"
    server = processes.Server(processes.RAFTKV, tmp_path)
    command = [*server.command(), f"--name={name}", f"--initial-cluster={name}={server.peer_url}"]
    server.command = lambda extra_flags=(): command
    try:
        server.start()
        for words in (["member", "list"], ["member", "list", "-w", "table"], ["status"]):
            argv = [sys.executable, "-m", "raftkv", *words, f"--endpoints={server.endpoint}"]
            seen = on_terminal(argv, columns=200, environ=clean_environment())
            assert r"n\x9b8mz" in seen.text
            assert_inert(seen.text)
        assert_inert(server.wait_logged("ready to serve client requests"))
    finally:
        server.stop()
