"""A forked member or command behaves like one that was executed."""

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.cli import run_cli

RAFTKV = (sys.executable, "-m", "raftkv")
BOTH_WAYS = pytest.mark.parametrize("way", ["fork", pytest.param("exec", marks=pytest.mark.real_exec)])


@BOTH_WAYS
def test_a_command_gets_its_directory_variables_and_streams(way, tmp_path):
    (tmp_path / "member.yml").write_text("name: from-the-file\n")
    done = run_cli(["serve", "--print-config"], cwd=tmp_path, environ={"ETCD_CONFIG_FILE": "member.yml"})
    assert (done.returncode, b" from-the-file\n" in done.stdout) == (0, True)
    failed = run_cli(["serve", "--print-config", "--config-file=/dev/stdin"], b"election-timeout: soon\n")
    assert (failed.returncode > 0, failed.stdout, b"soon" in failed.stderr) == (True, b"", True)


@BOTH_WAYS
def test_it_is_a_child_with_its_own_command_line(way, request):
    command = [*RAFTKV, "serve", "--print-config", "--config-file=/dev/stdin"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, start_new_session=True) as process:
        assert hasattr(process, "is_forked") == (way == "fork" and request.config.pluginmanager.hasplugin("forking"))
        assert os.getsid(process.pid) == process.pid
        if hasattr(process, "is_forked"):  # after an exec, the kernel may not have set it yet
            assert Path(f"/proc/{process.pid}/cmdline").read_text().rstrip("\0").split("\0") == command
        process.terminate()
    assert process.returncode == -signal.SIGTERM


def test_another_locale_needs_an_exec():
    with subprocess.Popen([*RAFTKV, "version"], env=os.environ | {"LC_ALL": "none"}) as process:
        assert not hasattr(process, "is_forked")


def test_a_command_fails_if_its_directory_is_deleted_while_it_starts(tmp_path, monkeypatch):
    monkeypatch.setattr(os.path, "isdir", lambda _path: True)
    with pytest.raises((subprocess.CalledProcessError, FileNotFoundError)):
        subprocess.run([*RAFTKV, "version"], cwd=tmp_path / "deleted", check=True)
