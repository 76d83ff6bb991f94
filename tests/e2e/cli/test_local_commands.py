"""`raftkv cluster` without processes: arguments, errors and their texts."""

import json
import os
import re
import shutil
import signal
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from raftkv.cli.main import run
from raftkv.tools.devcluster import hints
from raftkv.tools.devcluster.directory import LocalCluster
from tests.support.patience import PATIENCE_S

Capture = pytest.CaptureFixture[str]
WATCH = [sys.executable, "-m", "raftkv", "cluster", "status", "--watch"]


@pytest.fixture(autouse=True)
def _in_a_directory_of_its_own(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


@pytest.fixture
def made() -> LocalCluster:
    """A cluster with all members stopped."""
    cluster = LocalCluster.plan(Path("raftkv.cluster"), 3, 4000)
    cluster.directory.mkdir()
    cluster.save()
    return cluster


@pytest.mark.parametrize(
    ("argv", "message"),
    [
        (["frob"], "raftkv: unknown command 'frob'"),
        (["kill"], "raftkv: missing argument MEMBER\n        See `raftkv cluster kill --help`"),
        (["start", "--size=4"], "raftkv: --size: '4' is not one of 3, 5"),
        (["start", "--base-port=x"], "raftkv: --base-port: 'x' is not an integer"),
        (["status", "-o", "xml"], "raftkv: --output: 'xml' is not one of"),
        (["cut", "1"], "raftkv: missing argument MEMBER"),
        (["delay", "50"], "raftkv: '50' is not 0 or a time from 1ms to 1m"),
        (["delay", "2h"], "raftkv: '2h' is not 0 or a time from 1ms to 1m"),
        (["status", "--wat"], "raftkv: unknown flag --wat"),
    ],
)
def test_usage_errors(argv: list[str], message: str, capsys: Capture) -> None:
    """F-02."""
    assert run(["cluster", *argv]) == 2
    captured = capsys.readouterr()
    assert captured.err.startswith(message)
    assert captured.out == ""


@pytest.mark.parametrize("argv", [["start", "1"], ["kill", "1"], ["stop"], ["env"]])
def test_no_cluster_there(argv: list[str], capsys: Capture) -> None:
    assert run(["cluster", *argv, "--dir", "elsewhere"]) == 1
    error = capsys.readouterr().err
    assert error.startswith("raftkv: there is no cluster in elsewhere\n        Create one: ")
    assert "cluster start --dir elsewhere; or pass its directory with --dir\n" in error
    assert not Path("elsewhere").exists()


def test_unknown_members(made: LocalCluster, capsys: Capture) -> None:
    assert run(["cluster", "kill", "m2", "4"]) == 2
    assert capsys.readouterr().err.startswith(
        "raftkv: there is no member '4' in raftkv.cluster\n        Choose one of m1, m2, m3, or leader\n"
    )


def test_only_a_named_member_joins(made: LocalCluster, capsys: Capture) -> None:
    assert run(["cluster", "start", "--join"]) == 2
    assert "--join needs a member" in capsys.readouterr().err


def test_status_of_stopped_members_says_how_to_start_them(made: LocalCluster, capsys: Capture) -> None:
    assert run(["status", f"--endpoints={made.endpoints}", "--command-timeout=200ms"]) == 1
    assert "raftkv cluster start`" in capsys.readouterr().err


def test_no_leader_to_kill(made: LocalCluster, capsys: Capture) -> None:
    assert run(["cluster", "kill", "leader"]) == 1
    assert capsys.readouterr().err.startswith("raftkv: the cluster has no leader right now\n        See ")


@pytest.mark.parametrize("command", ["kill", "pause", "resume"])
def test_nothing_to_signal(command: str, made: LocalCluster, capsys: Capture) -> None:
    assert run(["cluster", command, "2"]) == 1
    error = capsys.readouterr().err
    assert error.startswith("raftkv: m2 is not running\n        Start it: ")
    assert "cluster start m2\n" in error


def test_stopping_a_stopped_cluster(made: LocalCluster, capsys: Capture) -> None:
    assert run(["cluster", "stop"]) == 0
    out = capsys.readouterr().out
    assert out.startswith(
        "m1 is not running\nm2 is not running\nm3 is not running\nThe data is kept in raftkv.cluster."
    )
    assert out.endswith("rm -r raftkv.cluster\n")


def test_status_of_a_cluster_that_does_not_run(made: LocalCluster, capsys: Capture) -> None:
    assert run(["cluster", "status"]) == 0
    assert capsys.readouterr().out.endswith("no member is running\n")
    assert run(["cluster", "status", "-o", "json"]) == 0
    whole = json.loads(capsys.readouterr().out)
    assert [each["state"] for each in whole["members"]] == ["dead"] * 3


@pytest.mark.parametrize("output", ["text", "json"])
def test_watching_in_a_pipe(output: str, made: LocalCluster) -> None:
    """It prints the status repeatedly until Ctrl-C, which is not an error."""
    with subprocess.Popen([*WATCH, "-o", output], stdout=subprocess.PIPE, text=True) as watch:
        assert watch.stdout is not None
        mark = "no member is running" if output == "text" else '{"leader": null'
        looks = (line for line in watch.stdout if line.startswith(mark))
        assert next(looks) == next(looks)
        watch.send_signal(signal.SIGINT)
        assert watch.wait(PATIENCE_S) == 0


def test_watching_on_a_terminal(made: LocalCluster) -> None:
    ours, theirs = os.openpty()
    with subprocess.Popen(
        WATCH, stdin=theirs, stdout=theirs, stderr=theirs, env=os.environ | {"TERM": "xterm"}
    ) as watch:
        os.close(theirs)
        seen = b""
        while seen.count(b"no member is running") < 2:
            seen += os.read(ours, 4096)
        watch.send_signal(signal.SIGINT)
        assert watch.wait(PATIENCE_S) == 0
    os.close(ours)
    assert b"\x1b[" in seen


def test_env(made: LocalCluster, capsys: Capture) -> None:
    assert run(["cluster", "env"]) == 0
    assert capsys.readouterr().out == (
        "export ETCDCTL_API=3\nexport ETCDCTL_ENDPOINTS=127.0.0.1:4000,127.0.0.1:4002,127.0.0.1:4004\n"
    )


def test_logs(made: LocalCluster, capsys: Capture) -> None:
    made.members[0].log.write_text("".join(f"line {number}\n" for number in range(100)))
    assert run(["cluster", "logs", "1", "-n", "2"]) == 0
    assert capsys.readouterr().out == "line 98\nline 99\n"
    assert run(["cluster", "logs", "m2", "m1", "-n", "1"]) == 0
    assert capsys.readouterr().out == ("--- raftkv.cluster/m2.log ---\n\n--- raftkv.cluster/m1.log ---\nline 99\n")


# --- what start rejects -----------------------------------------------------------------------------------------------


@pytest.mark.parametrize(("flag", "made_with"), [("--size=5", "--size 3"), ("--base-port=5000", "--base-port 4000")])
def test_size_and_ports_cannot_be_changed(flag: str, made_with: str, made: LocalCluster, capsys: Capture) -> None:
    assert run(["cluster", "start", flag]) == 1
    assert capsys.readouterr().err.startswith(f"raftkv: the cluster in raftkv.cluster was created with {made_with}\n")


@pytest.mark.parametrize("port", ["0", "-1", "65531", "70000"])
def test_invalid_ports(port: str, capsys: Capture) -> None:
    assert run(["cluster", "start", f"--base-port={port}"]) == 1
    assert f"--base-port {port} is out of range for 6 ports" in capsys.readouterr().err
    assert not Path("raftkv.cluster").exists()


def test_a_port_in_use(capsys: Capture) -> None:
    """It is reported before anything is started or created, so another try with other ports works."""
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))
        port = taken.getsockname()[1]
        taken.listen()
        assert run(["cluster", "start", f"--base-port={port - 3}"]) == 1
    error = capsys.readouterr().err
    # Others of the ports may be taken too.
    assert re.match(rf"raftkv: ports? .*\b{port}\b.* in use by another program\n", error)
    assert "raftkv cluster start --base-port" in error
    assert not Path("raftkv.cluster").exists()


def test_a_directory_that_cannot_be_created(capsys: Capture, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("raftkv.cli.commands.cluster.reject_taken_ports", lambda _members, _instead: None)
    Path("here").symlink_to("nowhere/at/all")
    assert run(["cluster", "start", "--dir=here"]) == 1
    assert capsys.readouterr().err.splitlines() == [
        "raftkv: cannot create here: File exists",
        "        Choose another directory with --dir",
    ]


def test_a_directory_with_other_files(capsys: Capture) -> None:
    Path("raftkv.cluster").mkdir()
    Path("raftkv.cluster/letter.txt").write_text("dear aunt")
    assert run(["cluster", "start"]) == 1
    assert "raftkv.cluster is not empty and holds no cluster" in capsys.readouterr().err
    assert os.listdir("raftkv.cluster") == ["letter.txt"]


@pytest.mark.parametrize("text", ["", "{", "[]", '{"format": 1}', '{"format": 2, "token": "", "members": []}'])
def test_a_description_that_cannot_be_read(text: str, made: LocalCluster, capsys: Capture) -> None:
    (made.directory / "cluster.json").write_text(text)
    assert run(["cluster", "status"]) == 1
    assert capsys.readouterr().err.startswith("raftkv: raftkv.cluster/cluster.json does not describe a cluster (")


# --- a plan -----------------------------------------------------------------------------------------------------------


def test_saved_plan_can_be_loaded(made: LocalCluster) -> None:
    assert LocalCluster.load(made.directory) == made
    assert [(each.name, each.client_url, each.peer_url) for each in made.members] == [
        ("m1", "http://127.0.0.1:4000", "http://127.0.0.1:4001"),
        ("m2", "http://127.0.0.1:4002", "http://127.0.0.1:4003"),
        ("m3", "http://127.0.0.1:4004", "http://127.0.0.1:4005"),
    ]
    assert made.quorum == 2
    assert [made.member(who) for who in ("2", "m2", "02", "")] == [made.members[1], made.members[1], None, None]


def test_a_member_is_started_with_ordinary_flags(made: LocalCluster) -> None:
    """CL-04: two clusters never have the same ids, because each has its own token."""
    from raftkv.config.loader import load

    command = made.command(made.members[1])
    assert command[:5] == [sys.executable, "-P", "-m", "raftkv", "serve"]
    config = load(command[5:], {})
    assert config.name == "m2"
    assert config.feature_gates["LeaseCheckpoint"]
    assert config.data_dir == Path("raftkv.cluster/m2").absolute()
    assert sorted(config.initial_cluster) == ["m1", "m2", "m3"]
    assert config.initial_cluster_token == made.token != LocalCluster.plan(Path("x"), 3, 4000).token


def test_commands_are_shown_as_they_can_be_typed_here(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """`make cluster` does not change PATH."""
    bin_dir = tmp_path / ".venv" / "bin"
    bin_dir.mkdir(parents=True)
    for name in ("python", "raftkv"):
        shutil.copy("/bin/true", bin_dir / name)
    monkeypatch.setattr(sys, "executable", str(bin_dir / "python"))
    monkeypatch.setenv("PATH", "/bin")
    assert hints.typed(hints.DEFAULT_DIR, "kill", "leader") == ".venv/bin/raftkv cluster kill leader"
    assert hints.typed(Path("my place"), "stop") == ".venv/bin/raftkv cluster stop --dir 'my place'"
    monkeypatch.setenv("PATH", f"/bin:{bin_dir}")
    assert hints.typed(hints.DEFAULT_DIR, "stop") == "raftkv cluster stop"
    monkeypatch.setenv("PATH", "/bin")
    (bin_dir / "raftkv").unlink()
    assert hints.typed(hints.DEFAULT_DIR, "stop") == "raftkv cluster stop"
