"""Commands in the environment that an env file or a bare locale gives them."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from raftkv.cli.commands.tables import RAFTKV as COMMANDS
from tests.support.cli import run_cli
from tests.support.processes import RAFTKV, Program, Server

pytestmark = pytest.mark.real_exec

ASCII = {"LC_ALL": "C", "PYTHONUTF8": "0", "PYTHONCOERCECLOCALE": "0"}
"""With less, Python switches to UTF-8 by itself."""


def python(*argv: str, **environ: str) -> str:
    done = subprocess.run([sys.executable, *argv], capture_output=True, env=environ, timeout=60, check=False)
    assert done.returncode == 0, done.stderr.decode()
    return done.stdout.decode()


@pytest.mark.parametrize("rest", [" # why", "\r"])
def test_comment_and_carriage_return_are_removed(member: Server, rest: str) -> None:
    plain = {"ETCDCTL_ENDPOINTS": member.endpoint, "ETCDCTL_COMMAND_TIMEOUT": "1m", "ETCDCTL_CACERT": ""}
    done = run_cli(["put", "k", "v"], b"", environ={name: text + rest for name, text in plain.items()})
    assert (done.returncode, done.stdout, done.stderr) == (0, b"OK\n", b"")


@pytest.mark.parametrize(("rest", "warning"), [(" # why", b"a # and the text"), ("\r", b"a carriage return")])
def test_password_is_used_whole_and_suspected_on_failure(tmp_path: Path, rest: str, warning: bytes) -> None:
    server = Server(RAFTKV, tmp_path, ("--bcrypt-cost=4",))
    server.start()
    try:
        environ = {"ETCDCTL_ENDPOINTS": server.endpoint}
        for argv in (["user", "add", f"root:a{rest}"], ["auth", "enable"]):
            assert run_cli(argv, b"", environ=environ).returncode == 0
        environ["ETCDCTL_USER"] = "root"
        right = run_cli(["get", "k"], b"", environ=environ | {"ETCDCTL_PASSWORD": f"a{rest}"})
        wrong = run_cli(["get", "k"], b"", environ=environ | {"ETCDCTL_PASSWORD": f"b{rest}"})
    finally:
        server.stop()
    assert (right.returncode, right.stderr) == (0, b"")
    assert wrong.returncode != 0
    assert b"warning: ETCDCTL_PASSWORD includes " + warning in wrong.stderr


@pytest.mark.parametrize("environ", [ASCII, {"PYTHONIOENCODING": "ascii"}, {"PYTHONIOENCODING": "latin-1"}])
def test_output_that_the_encoding_lacks_is_utf8(environ: dict[str, str]) -> None:
    assert " 東京\n" in python("-m", "raftkv", "serve", "--print-config", ETCD_NAME="東京", **environ)


def test_every_help_in_an_ascii_locale() -> None:
    for command in COMMANDS.listed:
        assert command.name in python("-m", "raftkv", "help", command.name, **ASCII)


def test_names_paths_and_passwords_in_an_ascii_locale(tmp_path: Path) -> None:
    directory = tmp_path / "données"
    log, audit, snapshot = directory / "é.log", directory / "ü.log", directory / "ö.db"
    program = Program("raftkv", ("env", *(f"{name}={text}" for name, text in ASCII.items()), *RAFTKV.command))
    flags = ("--bcrypt-cost=4", "--initial-cluster-token=ß", f"--log-outputs={log}", f"--audit-log={audit}")
    server = Server(program, directory, flags)
    environ = ASCII | {"ETCDCTL_ENDPOINTS": server.endpoint, "ETCDCTL_COMMAND_TIMEOUT": "1m"}

    def raftkv(*argv: str) -> str:
        return python("-m", "raftkv", *argv, **environ)

    server.start()
    try:
        assert "jörg" in raftkv("user", "add", "jörg:pässword")
        raftkv("user", "add", "root:pässword")
        raftkv("auth", "enable")
        environ |= {"ETCDCTL_USER": "root", "ETCDCTL_PASSWORD": "pässword"}
        raftkv("put", "clé", "€")
        assert raftkv("get", "clé") == "clé\n€\n"
        assert raftkv("user", "list") == "jörg\nroot\n"
        raftkv("defrag")
        raftkv("status")
        assert str(snapshot) in raftkv("snapshot", "save", str(snapshot))
        raftkv("snapshot", "restore", str(snapshot), f"--data-dir={directory / 'à'}", "--name=東京")
        script = "from raftkv.client import Client\nwith Client.from_env() as client: client.put('k', 'v')"
        python("-c", script, **environ)
    finally:
        server.stop()
    assert os.path.isdir(directory / "à" / "member")
    assert "données" in log.read_text("utf-8")
    assert "jörg" in audit.read_text("utf-8").replace("\\u00f6", "ö")
