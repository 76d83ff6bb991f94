"""`raftkv ls`: its formats and arguments. The tests of the client's `children` cover what is listed."""

import json
import os
import re
import subprocess
import sys

import pytest

from raftkv.client import Client, Op
from tests.support.cli import Run, run_cli
from tests.support.processes import Server, clean_environment
from tests.support.terminal import on_terminal


@pytest.fixture(scope="module")
def member(member: Server) -> Server:
    with Client(member.endpoint, timeout=60) as client:
        for key in ("odd/", "odd/\x1b[2J\n", "odd/[b]é", b"odd/\xff/1", "top"):
            client.put(key, "x")
        for start in range(0, 1100, 100):
            client.txn().then(*(Op.put(f"many/{start + number:04}", "x") for number in range(100))).commit()
    return member


def command(member: Server, *words: str) -> list[str]:
    return [sys.executable, "-m", "raftkv", "ls", *words, f"--endpoints={member.endpoint}"]


def shown(member: Server, *words: str) -> list[str]:
    text = on_terminal(command(member, *words), environ=clean_environment()).text
    return [" ".join(line.split()) for line in re.sub(r"\x1b\[\d+m", "", text).splitlines()]


def test_a_pipe_gets_every_child(run: Run) -> None:
    assert run("ls").stdout == b"prefix, 1100, many/\nprefix, 4, odd/\nkey, 1, top\n"
    assert run("ls", "many/").stdout.splitlines() == [b"key, 1, many/%04d" % number for number in range(1100)]


def test_names_are_escaped_in_a_pipe(run: Run) -> None:
    lines = run("ls", "odd/").stdout.decode().splitlines()
    assert lines == ["key, 1, odd/", r"key, 1, odd/\x1b[2J\x0a", "key, 1, odd/[b]é", r"prefix, 1, odd/\xff/"]
    assert run("ls", os.fsdecode(b"odd/\xff/")).stdout == b"key, 1, odd/\\xff/1\n"
    assert run("ls", "top", "--hex").stdout == b"key, 1, \\x74\\x6f\\x70\n"


def test_json_has_the_exact_names(run: Run) -> None:
    assert json.loads(run("ls", "odd/", "-o", "json").stdout)["children"] == [
        {"name": "odd/", "is_prefix": False, "keys": 1},
        {"name": "odd/\x1b[2J\n", "is_prefix": False, "keys": 1},
        {"name": "odd/[b]é", "is_prefix": False, "keys": 1},
        {"name_base64": "b2RkL/8v", "is_prefix": True, "keys": 1},
    ]


@pytest.mark.parametrize(("limit", "count"), [(2, 2), (3, 3), (0, 3), (2**63 - 1, 3)])
def test_a_list_that_is_cut_says_so(run: Run, limit: int, count: int) -> None:
    done = run("ls", f"--limit={limit}")
    assert (len(done.stdout.splitlines()), b"--limit=0" in done.stderr) == (count, count < 3)
    found = json.loads(run("ls", f"--limit={limit}", "-o", "json").stdout)
    assert (len(found["children"]), found["more"]) == (count, count < 3)


def test_nothing_found_is_no_error(run: Run, member: Server) -> None:
    done = run("ls", "absent/")
    assert (done.returncode, done.stdout, done.stderr) == (0, b"", b"")
    assert json.loads(run("ls", "absent/", "-o", "json").stdout) == {"children": [], "more": False}
    assert shown(member, "absent/") == ["No keys found."]


def test_a_terminal_gets_a_table_and_hints(member: Server) -> None:
    assert shown(member, "many")[-2:] == ["prefix 1,100 many/", "To list what is below many/, include the slash."]
    *_, last, hint = shown(member, "many/")
    assert last == "key 1 many/0999"
    assert hint.startswith("The list stops after 1,000.")


@pytest.mark.parametrize(
    ("words", "code", "text"),
    [
        (("a", "b"), 128, b"at most one prefix"),
        (("--limit=-1",), 4, b"0 for all"),
        ((f"--limit={2**63}",), 1, b"--limit"),
        (("--consistency=x",), 4, b"l or s"),
    ],
)
def test_bad_arguments(run: Run, words: tuple[str, ...], code: int, text: bytes) -> None:
    done = run("ls", *words)
    assert (done.returncode, done.stdout) == (code, b"")
    assert text in done.stderr


@pytest.mark.real_exec
def test_a_closed_pipe_ends_it_quietly(member: Server) -> None:
    reader, writer = os.pipe()
    os.close(reader)
    with open(writer, "wb") as pipe:
        done = subprocess.run(command(member, "many/"), stdout=pipe, stderr=subprocess.PIPE, env=clean_environment())
    assert (done.returncode, done.stderr) == (0, b"")


def test_against_etcd(etcd_server: Server) -> None:
    with Client(etcd_server.endpoint, timeout=60) as client:
        for key in ("/registry/health", "/registry/pods/a", "/registry/pods/b"):
            client.put(key, "x")
    done = run_cli(("ls", "/registry/", f"--endpoints={etcd_server.endpoint}"))
    assert (done.stdout, done.stderr) == (b"key, 1, /registry/health\nprefix, 2, /registry/pods/\n", b"")
