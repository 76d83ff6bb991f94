"""Processes that outlive their command: a later command recognises them, and never signals another process."""

import json
import os
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from raftkv.tools.devcluster.processes import DetachedProcess, State
from tests.support.patience import EXPIRES_S, PATIENCE_S
from tests.support.waiting import wait_until

SLEEP = [sys.executable, "-c", "import time; print('up', flush=True); time.sleep(60)"]


@pytest.fixture
def process(tmp_path: Path) -> Iterator[DetachedProcess]:
    """A running process with a pid file."""
    process = DetachedProcess(tmp_path / "p.pid")
    pid = process.start(SLEEP, tmp_path / "p.log")
    try:
        yield process
    finally:
        os.kill(pid, signal.SIGKILL)  # not reaped yet, so the pid cannot have been reused
        os.waitpid(pid, 0)


@pytest.fixture
def unrelated() -> Iterator[subprocess.Popen[bytes]]:
    """A process that was not started through a pid file."""
    with subprocess.Popen(SLEEP, stdout=subprocess.DEVNULL) as unrelated:
        try:
            yield unrelated
        finally:
            unrelated.kill()


def written(tmp_path: Path) -> dict[str, Any]:
    fields: dict[str, Any] = json.loads((tmp_path / "p.pid").read_text())
    return fields


def test_a_later_command_recognises_it(process: DetachedProcess, tmp_path: Path) -> None:
    later = DetachedProcess(tmp_path / "p.pid")
    assert (later.state, later.pid) == (State.RUNNING, process.pid)
    assert later.send(signal.SIGSTOP)
    assert later.wait_for(State.PAUSED, PATIENCE_S)
    assert later.pid == process.pid
    assert later.send(signal.SIGCONT)
    assert later.wait_for(State.RUNNING, PATIENCE_S)
    assert later.send(signal.SIGKILL)
    assert later.wait_for(State.DEAD, PATIENCE_S)
    assert later.pid is None
    assert not later.send(signal.SIGKILL)


def test_waiting_times_out(process: DetachedProcess) -> None:
    assert not process.wait_for(State.DEAD, EXPIRES_S)


def test_it_runs_in_its_own_session(process: DetachedProcess, tmp_path: Path) -> None:
    """Its own session, so Ctrl-C does not reach it. Its output is in its log."""
    pid = process.pid
    assert pid is not None
    assert os.getsid(pid) == pid
    wait_until("it has written its output", lambda: (tmp_path / "p.log").read_text() == "up\n")


def test_etcd_variables_are_not_inherited(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """F-02: a setting may not come from a flag and a variable, so an ETCD_NAME in the shell would stop all members."""
    monkeypatch.setenv("ETCD_NAME", "x")
    monkeypatch.setenv("ETCDCTL_API", "3")
    process = DetachedProcess(tmp_path / "p.pid")
    show = "import os; print('ETCD_NAME' in os.environ, 'ETCDCTL_API' in os.environ)"
    pid = process.start([sys.executable, "-c", show], tmp_path / "p.log")
    os.waitpid(pid, 0)
    assert (tmp_path / "p.log").read_text() == "False True\n"


def test_zombie_counts_as_dead(tmp_path: Path) -> None:
    process = DetachedProcess(tmp_path / "p.pid")
    pid = process.start([sys.executable, "-c", ""], tmp_path / "p.log")
    assert process.wait_for(State.DEAD, PATIENCE_S)
    assert not process.send(signal.SIGTERM)
    os.waitpid(pid, 0)


@pytest.mark.parametrize(
    "change",
    [
        lambda own, unrelated: own | {"pid": unrelated},  # the pid was reused
        lambda own, unrelated: own | {"pid": unrelated, "start_ticks": own["start_ticks"] - 1},
        lambda own, unrelated: own | {"start_ticks": own["start_ticks"] + 1},
        lambda own, unrelated: own | {"boot_id": "0"},  # the machine was rebooted, so pids start over
    ],
)
def test_reused_pid_is_not_signalled(
    change: Callable[[dict[str, Any], int], dict[str, Any]],
    process: DetachedProcess,
    unrelated: subprocess.Popen[bytes],
    tmp_path: Path,
) -> None:
    own_pid, own = process.pid, written(tmp_path)
    assert own_pid is not None
    # Two processes of this test may have started in the same clock tick.
    changed = change(own, unrelated.pid)
    if changed["pid"] == unrelated.pid and _start_ticks(unrelated.pid) == changed["start_ticks"]:
        changed["start_ticks"] -= 1
    (tmp_path / "p.pid").write_text(json.dumps(changed))
    assert (process.state, process.pid) == (State.DEAD, None)
    assert not process.send(signal.SIGKILL)
    assert unrelated.poll() is None
    assert os.waitpid(own_pid, os.WNOHANG) == (0, 0)


@pytest.mark.parametrize(
    "text",
    ["", "{", "null", "[]", "{}", "4711", '{"pid": 4711}']
    + [json.dumps({"pid": pid, "start_ticks": 1, "boot_id": "x"}) for pid in (-1, 0, 1, "2", None, 1.5)],
)
def test_a_file_in_another_format_is_ignored(text: str, tmp_path: Path) -> None:
    """Not -1 either, which means all processes to the kernel."""
    (tmp_path / "p.pid").write_text(text)
    process = DetachedProcess(tmp_path / "p.pid")
    assert (process.state, process.pid, process.send(signal.SIGKILL)) == (State.DEAD, None, False)


def test_never_started(tmp_path: Path) -> None:
    assert DetachedProcess(tmp_path / "p.pid").state is State.DEAD


def test_a_missing_program(tmp_path: Path) -> None:
    with pytest.raises(FileNotFoundError):
        DetachedProcess(tmp_path / "p.pid").start([str(tmp_path / "missing")], tmp_path / "p.log")


def test_a_process_without_a_pid_file_is_killed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """With a full disk, no later command could find and stop it."""
    (tmp_path / "p.pid").mkdir()  # so that no file can take its place
    process = DetachedProcess(tmp_path / "p.pid")
    with pytest.raises(IsADirectoryError):
        process.start(SLEEP, tmp_path / "p.log")
    assert process._child.returncode == -signal.SIGKILL


def _start_ticks(pid: int) -> int:
    return int(Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[19])
