"""Exit codes and streams of the real process."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from raftkv.cli.framework.failures import print_error
from tests.support.patience import PATIENCE_S

pytestmark = pytest.mark.real_exec


def raftkv(*argv: str, cwd: Path, **environ: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "raftkv", *argv]
    return subprocess.run(
        command,
        capture_output=True,
        text=True,
        timeout=PATIENCE_S,
        check=False,
        cwd=cwd,
        env={"PATH": "/bin", **environ},
    )


@pytest.mark.parametrize(
    ("argv", "environ", "code"),
    [
        (["--version"], {}, 0),
        (["serve", "--help"], {}, 0),
        (["serve", "--no-such-flag"], {}, 2),
        (["serve", "--name"], {}, 2),
        (["serve", "x"], {}, 1),
        (["serve", "--election-timeout=1"], {}, 1),
        (["serve", "--name=a"], {"ETCD_NAME": "a"}, 1),
        (["serve", "--config-file=missing.yml"], {}, 1),
        (["serve"], {"ETCD_ELECTION_TIMEOUT": "x"}, 1),
    ],
)
def test_exit_code(argv: list[str], environ: dict[str, str], code: int, tmp_path: Path) -> None:
    """F-02, F-06, F-07."""
    done = raftkv(*argv, cwd=tmp_path, **environ)
    assert done.returncode == code
    if code:
        assert done.stdout == ""
        assert done.stderr.startswith("raftkv: ")
        assert "Traceback" not in done.stderr
    else:
        assert done.stderr == ""
    assert list(tmp_path.iterdir()) == []  # Nothing is created before the configuration is known to be good.


def test_closed_stdout_does_not_fail_help(tmp_path: Path) -> None:
    command = [sys.executable, "-m", "raftkv", "serve", "--help"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, cwd=tmp_path) as process:
        assert process.stdout is not None
        assert process.stderr is not None
        process.stdout.close()
        assert process.stderr.read() == b""
        assert process.wait(PATIENCE_S) == 0


@pytest.mark.parametrize(("argv", "code"), [(["get"], 128), (["serve", "--no-such-flag"], 2)])
def test_closed_stderr_keeps_the_exit_code(argv: list[str], code: int, tmp_path: Path) -> None:
    """As with `2>&1 | true`."""
    reader, writer = os.pipe()
    os.close(reader)
    command = [sys.executable, "-m", "raftkv", *argv]
    try:
        done = subprocess.run(command, stdout=writer, stderr=writer, cwd=tmp_path, timeout=PATIENCE_S, check=False)
    finally:
        os.close(writer)
    assert done.returncode == code


def test_print_error_tolerates_closed_stderr(monkeypatch: pytest.MonkeyPatch) -> None:
    """`raftkv defrag 2>&1 | head -n 1` continues with the next member."""
    reader, writer = os.pipe()
    os.close(reader)
    with open(writer, "w", buffering=1) as stderr:
        monkeypatch.setattr("sys.stderr", stderr)
        print_error("cannot defragment")
        os.dup2(os.open(os.devnull, os.O_WRONLY), writer)  # closing flushes the buffer


@pytest.mark.parametrize(
    ("arguments", "code"), [("version", 0), ("serve --initial-cluster=other=http://127.0.0.1:2380", 1)]
)
def test_a_process_without_streams(arguments: str, code: int, tmp_path: Path) -> None:
    """A member wrote its log to a file called `stderr`, and its files got the descriptors of the standard streams."""
    command = f"exec '{sys.executable}' -m raftkv {arguments} <&- >&- 2>&-"
    assert subprocess.run(["sh", "-c", command], cwd=tmp_path, timeout=PATIENCE_S, check=False).returncode == code
    assert list(tmp_path.iterdir()) == []


def test_file_names_are_printed_unchanged(tmp_path: Path) -> None:
    """They may not be UTF-8. The encoding is strict, as in a locale like en_US.UTF-8."""
    name = os.fsencode(tmp_path) + b"/\xff"
    os.mkdir(name)
    command = [sys.executable, "-m", "raftkv", "backup", "list", name]
    done = subprocess.run(command, capture_output=True, check=True, env={"PYTHONIOENCODING": "utf-8:strict"})
    assert done.stdout == name + b" has no complete backup.\n"


def test_an_interrupt_while_the_command_is_still_loading(tmp_path: Path) -> None:
    customize = """
import os, signal, sys

class Interrupt:
    def find_spec(self, name, path, target=None):
        if name == "raftkv.cli.main":
            os.kill(os.getpid(), signal.SIGINT)

sys.meta_path.insert(0, Interrupt())
"""
    (tmp_path / "sitecustomize.py").write_text(customize)
    done = raftkv("version", cwd=tmp_path, PYTHONPATH=str(tmp_path))
    assert (done.returncode, done.stdout, done.stderr) == (130, "", "raftkv: interrupted\n")
