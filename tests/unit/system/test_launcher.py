"""The launcher's error paths. Every test that starts a member covers the rest."""

import signal
import socket
from collections.abc import Iterator
from pathlib import Path

import pytest

from bench.harness import ports
from raftkv.system.launcher.process import Process, ProcessError
from tests.support.patience import EXPIRES_S


@pytest.fixture
def process(tmp_path: Path) -> Iterator[Process]:
    process = Process("m1", tmp_path / "log")
    yield process
    process.kill()


def test_failed_start_reports_exit_code_and_only_the_latest_log(process: Process) -> None:
    process.log_path.write_text("previous start\n")
    process.spawn(["/bin/sh", "-c", "echo no space | /bin/tr a-z A-Z; exit 3"], {})
    with pytest.raises(ProcessError, match=r"m1 failed to start \(exit code 3\)\ncommand: /bin/sh .*\n.*\nNO SPACE$"):
        process.wait_ready(lambda: False)


def test_wait_ready_times_out(process: Process) -> None:
    process.spawn(["/bin/sleep", "600"], {})
    with pytest.raises(ProcessError, match="m1 was not ready within 0 s"):
        process.wait_ready(lambda: False, timeout_s=0)


def test_stop_kills_a_process_that_ignores_sigterm(process: Process) -> None:
    process.spawn(["/bin/sh", "-c", "trap '' TERM; echo ready; exec /bin/sleep 600"], {})
    process.wait_ready(lambda: "ready" in process.log_text())
    assert not process.stop(timeout_s=EXPIRES_S)
    assert process.exit_code == -signal.SIGKILL


def test_free_port_skips_ports_that_are_in_use(monkeypatch: pytest.MonkeyPatch) -> None:
    with socket.create_server((ports.HOST, 0)) as listener:
        monkeypatch.setattr(ports, "_PORTS", [listener.getsockname()[1]])
        with pytest.raises(OSError, match="no free port"):
            ports.free_port()


def test_free_port_reserves_all_ports_of_a_row(monkeypatch: pytest.MonkeyPatch) -> None:
    first = ports.free_port(3)
    monkeypatch.setattr(ports, "_PORTS", range(first, first + 3))
    with pytest.raises(OSError, match="no free port"):
        ports.free_port()
