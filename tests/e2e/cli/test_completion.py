"""Shell completion: the candidates, and the scripts for bash, zsh and fish."""

from __future__ import annotations

import os
import shutil
import subprocess
from collections.abc import Mapping
from pathlib import Path

import pytest

from raftkv.cli.commands.completion.shells import _lines, split
from tests.support.cli import raftkv_script, run_cli
from tests.support.processes import Server, clean_environment
from tests.support.terminal import on_terminal


@pytest.fixture(scope="module")
def environ(member: Server, tmp_path_factory: pytest.TempPathFactory) -> Mapping[str, str]:
    """With `raftkv` on the PATH, and some keys in the store."""
    programs = tmp_path_factory.mktemp("programs")
    raftkv_script(programs)
    path = f"{programs}{os.pathsep}{os.environ['PATH']}"
    return {**clean_environment(), "PATH": path, "ETCDCTL_ENDPOINTS": member.endpoint, "HOME": str(programs)}


@pytest.fixture(scope="module")
def keys(member: Server) -> None:
    for key in ("greeting", "jobs/a/1", "jobs/a/2", "jobs/b", "with space", "host:2379/x", "\x1b[2J"):
        assert run_cli(("put", key, "v", f"--endpoints={member.endpoint}")).returncode == 0


def completed(member: Server, *words: str) -> list[str]:
    done = run_cli(("__complete", "fish", *words), environ={"ETCDCTL_ENDPOINTS": member.endpoint})
    assert done.stderr == b""
    return [line.partition("\t")[0] for line in done.stdout.decode().splitlines()]


@pytest.mark.parametrize(
    ("words", "found"),
    [
        (("me",), ["member"]),
        (("s",), ["salvage", "serve", "snapshot", "statefulset", "status"]),
        (("member", ""), ["list", "add", "remove", "update", "promote", "replace"]),
        (("--endpoints=x:1", "member", "p"), ["promote"]),
        (("get", "--pre"), ["--prefix"]),
        (("get", "--order", ""), ["ASCEND", "DESCEND"]),
        (("get", "--sort-by=V"), ["--sort-by=VERSION", "--sort-by=VALUE"]),
        (("get", "-w", "j"), ["json"]),
        (("cluster", "sta"), ["start", "status"]),
        (("cluster", "start", "--si"), ["--size"]),
        (("cluster", "start", "--size", ""), ["3", "5"]),
        (("serve", "--auto-compaction-m"), ["--auto-compaction-mode"]),
        (("serve", "--auto-compaction-mode="), ["--auto-compaction-mode=periodic", "--auto-compaction-mode=revision"]),
        (("serve", "--pre-vote=f"), ["--pre-vote=false"]),
        (("snapshot", "save", "--format", "e"), ["etcd"]),
        (("help", "def"), ["defrag"]),
        (("completion", ""), ["bash", "zsh", "fish"]),
        (("role", "grant-permission", "r", "re"), ["read", "readwrite"]),
        (("nonsense", ""), []),
        (("get", "--no-such-flag", "--pre"), ["--prefix"]),
    ],
)
def test_commands_and_flags(member: Server, words: tuple[str, ...], found: list[str]) -> None:
    assert sorted(completed(member, *words)) == sorted(found)


@pytest.mark.usefixtures("keys")
def test_keys_complete_one_path_segment_at_a_time(member: Server) -> None:
    assert completed(member, "get", "") == ["greeting", "host:2379/", "jobs/", "with space"]
    assert completed(member, "get", "jobs/") == ["jobs/a/", "jobs/b"]
    assert completed(member, "ls", "jobs/") == ["jobs/a/", "jobs/b"]
    assert completed(member, "watch", "--prefix", "jobs/a/") == ["jobs/a/1", "jobs/a/2"]
    assert completed(member, "put", "gr") == ["greeting"]
    assert completed(member, "put", "greeting", "gr") == []


def test_lease_and_member_ids(member: Server) -> None:
    endpoint = {"ETCDCTL_ENDPOINTS": member.endpoint}
    lease = run_cli(("lease", "grant", "60"), environ=endpoint).stdout.decode().split()[1]
    assert completed(member, "put", "k", "v", "--lease", "") == [lease]
    assert completed(member, "lease", "revoke", lease[:3]) == [lease]
    name = run_cli(("member", "list"), environ=endpoint).stdout.decode().partition(",")[0]
    assert completed(member, "member", "remove", "") == [name]


def test_files(tmp_path: Path) -> None:
    (tmp_path / "ca.pem").touch()
    (tmp_path / "certs").mkdir()
    done = run_cli(("__complete", "fish", "get", "--cacert", f"{tmp_path}/c"))
    assert done.stdout.decode().split() == [f"{tmp_path}/ca.pem", f"{tmp_path}/certs/"]


def test_without_a_server_there_are_no_keys_and_no_errors() -> None:
    done = run_cli(("__complete", "fish", "get", ""), environ={"ETCDCTL_ENDPOINTS": "127.0.0.1:1"})
    assert (done.returncode, done.stdout, done.stderr) == (0, b"", b"")


@pytest.mark.parametrize(
    ("line", "words", "quote", "before"),
    [
        ("raftkv get ", ["raftkv", "get", ""], "", 0),
        ("raftkv get 'a b", ["raftkv", "get", "a b"], "'", 0),
        ("raftkv get --cert='a b", ["raftkv", "get", "--cert=a b"], "'", 7),
        (r"raftkv get a\ b", ["raftkv", "get", "a b"], "", 0),
        (r'raftkv "" "x\"y"', ["raftkv", "", 'x"y'], "", 0),
    ],
)
def test_unfinished_line_is_split_into_words(line: str, words: list[str], quote: str, before: int) -> None:
    assert split(line) == (words, quote, before)


@pytest.mark.parametrize(("quote", "left_out"), [("", ""), ("'", "a'b"), ('"', "a!b")])
def test_bash_never_executes_a_completed_key(quote: str, left_out: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """bash inserts a candidate verbatim, and Enter would then execute any $(...) in it."""
    names = ["a$(echo x)", "a`echo x`", "a$HOME", 'a"b', r"a\b", "a'b", "a!b"]
    monkeypatch.setattr(
        "raftkv.cli.commands.completion.shells.candidates", lambda _words: [(name, "") for name in names]
    )
    words = [f"{quote}{name}{quote}" for name in _lines("bash", f"raftkv get {quote}a", ":=")]
    script = f"printf '%s\\n' {' '.join(words)}"
    done = subprocess.run(("bash", "-c", script), capture_output=True, text=True, check=True)
    assert done.stdout.splitlines() == [name for name in names if name != left_out]


# --- in the shells ----------------------------------------------------------------------------------------------------


@pytest.mark.usefixtures("keys")
@pytest.mark.parametrize(
    ("line", "found"),
    [
        ("raftkv mem", "member"),
        ("raftkv get gree", "greeting"),
        ("raftkv get jobs/a/", "jobs/a/1|jobs/a/2"),
        ("raftkv get wi", r"with\ space"),
        ("raftkv get 'wi", "with space"),
        ("raftkv get host:23", "2379/"),
        ("raftkv get --order=A", "ASCEND"),
        ("raftkv get --order='A", "ASCEND"),
        ('raftkv get --order="A', "ASCEND"),
    ],
)
def test_bash(environ: Mapping[str, str], line: str, found: str) -> None:
    script = """
        source <(raftkv completion bash)
        COMP_LINE=$1 COMP_POINT=${#1}
        _raftkv raftkv 2>/dev/null
        IFS='|'; echo "${COMPREPLY[*]}"
    """
    done = subprocess.run(("bash", "-c", script, "bash", line), capture_output=True, text=True, env=environ, check=True)
    assert done.stdout == f"{found}\n"


@pytest.mark.usefixtures("keys")
@pytest.mark.skipif(shutil.which("fish") is None, reason="no fish: apt-get install fish")
def test_fish(environ: Mapping[str, str]) -> None:
    script = "raftkv completion fish | source; complete -C 'raftkv mem'; complete -C 'raftkv get gree'"
    done = subprocess.run(("fish", "-c", script), capture_output=True, text=True, env=environ, check=True)
    assert done.stdout == "member\tList, add, remove and replace members\ngreeting\n"


@pytest.mark.slow
@pytest.mark.usefixtures("keys")
@pytest.mark.skipif(shutil.which("zsh") is None, reason="no zsh: apt-get install zsh")
@pytest.mark.parametrize(
    ("typed", "line"),
    [
        ("raftkv memb\t", "raftkv member"),
        ("raftkv get gree\t", "raftkv get greeting"),
        ("raftkv get jo\t", "raftkv get jobs/"),
    ],
)
def test_zsh(environ: Mapping[str, str], typed: str, line: str) -> None:
    """The completed line is printed instead of run: Ctrl-A goes to its beginning."""
    setup = "autoload -U compinit; compinit -u -D; source <(raftkv completion zsh)\n"
    seen = on_terminal(("zsh", "-f", "-i"), f"{setup}{typed}\x01echo got: \nexit\n", environ=environ)
    assert f"got: {line}" in seen.text
