"""Process 1 of a container stops after SIGTERM: a member even while it is still starting, and a backup without leaving
its scratch files."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.processes import clean_environment
from tests.support.waiting import wait_until

AS_PROCESS_1 = ("unshare", "--pid", "--fork", "--kill-child")


def catches(pid: int, number: signal.Signals) -> bool:
    """Whether the process has a handler for it."""
    (mask,) = (line for line in Path(f"/proc/{pid}/status").read_text().splitlines() if line.startswith("SigCgt:"))
    return bool(int(mask.split()[1], 16) >> (number - 1) & 1)


@pytest.fixture
def namespaces() -> None:
    if subprocess.run((*AS_PROCESS_1, "true"), capture_output=True).returncode != 0:
        pytest.skip("needs permission to create a PID namespace (unshare --pid)")


@pytest.fixture
def starting(tmp_path: Path, namespaces: None) -> Iterator[subprocess.Popen[bytes]]:
    """`unshare`, whose child is a member that blocks on reading its configuration file."""
    os.mkfifo(tmp_path / "config")
    with subprocess.Popen(
        (*AS_PROCESS_1, sys.executable, "-m", "raftkv", "serve", f"--config-file={tmp_path / 'config'}"),
        env=clean_environment(),
        cwd=tmp_path,
    ) as process:
        yield process
        process.kill()


def test_member_exits_immediately_during_startup(starting: subprocess.Popen[bytes]) -> None:
    children = Path(f"/proc/{starting.pid}/task/{starting.pid}/children")
    member = int(wait_until("the member has started", lambda: children.read_text().split())[0])
    wait_until("it has a handler", lambda: catches(member, signal.SIGTERM))
    os.kill(member, signal.SIGTERM)
    assert starting.wait(60) == 128 + signal.SIGTERM


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGHUP])
def test_backup_removes_its_scratch_directory(tmp_path: Path, namespaces: None, number: signal.Signals) -> None:
    work = (
        "import os, pathlib, signal, sys\n"
        "from raftkv import __main__\n"
        "from raftkv.system import scratch\n"
        "signal.signal(signal.SIGTERM, __main__._exit_on_signal)\n"
        "scratch.remove_on_signal()\n"
        "with scratch.scratch_directory('backup', pathlib.Path(sys.argv[1])) as made:\n"
        "    (made / 'store').touch()\n"
        "    os.kill(os.getpid(), int(sys.argv[2]))\n"
        "    sys.exit('the signal was ignored')\n"
    )
    command = (*AS_PROCESS_1, sys.executable, "-c", work, str(tmp_path), str(int(number)))
    assert subprocess.run(command, check=False).returncode == 128 + number
    assert not list(tmp_path.iterdir())


def test_handler_is_installed_before_other_modules_are_imported() -> None:
    script = "import sys, raftkv.__main__; print(sorted(name for name in sys.modules if name.startswith('raftkv')))"
    done = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=True)
    assert done.stdout == "['raftkv', 'raftkv.__main__']\n"
