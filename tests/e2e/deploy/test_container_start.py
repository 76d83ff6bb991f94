"""Startup failures in a container: one line explains the problem, and the exit code is not 0.

All settings come from the environment, and the data directory is a volume that may belong to another user.
"""

from __future__ import annotations

import signal
import socket
import subprocess
from pathlib import Path

import pytest

from tests.e2e.deploy.compose_support import image_environment
from tests.support.patience import PATIENCE_S
from tests.support.permissions import UNPRIVILEGED
from tests.support.processes import RAFTKV, clean_environment, free_port
from tests.support.waiting import wait_until


class Container:
    """The environment of the image on free ports, with a volume below `directory`."""

    def __init__(self, directory: Path) -> None:
        self.volume = directory / "volume"
        self.volume.mkdir()
        self.ports = {"CLIENT": free_port(), "PEER": free_port(), "METRICS": free_port()}
        self.log_path = directory / "log"
        self.environment = image_environment() | {
            "ETCD_DATA_DIR": str(self.volume),
            "ETCD_INITIAL_ADVERTISE_PEER_URLS": f"http://localhost:{self.ports['PEER']}",
            "ETCD_INITIAL_CLUSTER": f"default=http://localhost:{self.ports['PEER']}",
            **{f"ETCD_LISTEN_{which}_URLS": f"http://127.0.0.1:{port}" for which, port in self.ports.items()},
        }

    def spawn(self, **settings: str) -> subprocess.Popen[bytes]:
        with self.log_path.open("wb") as log:
            return subprocess.Popen(
                (*UNPRIVILEGED, *RAFTKV.command),
                env=clean_environment() | {"PYTHONDONTWRITEBYTECODE": "1"} | self.environment | settings,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=subprocess.STDOUT,
                cwd="/",
            )

    def log(self) -> str:
        return self.log_path.read_text()

    def rejection(self, **settings: str) -> str:
        """The error message of a failed start, which must exit with 1 and print no traceback."""
        code = self.spawn(**settings).wait(60)
        (line,) = (line for line in self.log().splitlines() if line.startswith("raftkv: "))
        assert code == 1
        assert "Traceback" not in self.log()
        return line.removeprefix("raftkv: ")

    def is_empty(self) -> bool:
        return not list(self.volume.iterdir())


@pytest.fixture
def container(tmp_path: Path) -> Container:
    return Container(tmp_path)


def test_invalid_value_names_the_variable(container: Container) -> None:
    assert container.rejection(ETCD_HEARTBEAT_INTERVAL="fast").startswith(
        "environment variable ETCD_HEARTBEAT_INTERVAL: "
    )
    assert container.is_empty()


def test_contradictory_settings_are_rejected(container: Container) -> None:
    assert "'node9'" in container.rejection(ETCD_NAME="node9")
    assert container.is_empty()


def test_unknown_variable_only_causes_a_warning(container: Container) -> None:
    """As in etcd: F-02."""
    process = container.spawn(ETCD_HEARTBEAT_INTERVALL="100")
    try:
        wait_until("it serves", lambda: "ready to serve client requests" in container.log())
    finally:
        process.terminate()
    assert process.wait(PATIENCE_S) == 0
    (line,) = (line for line in container.log().splitlines() if "ETCD_HEARTBEAT_INTERVALL" in line)
    assert "WARN" in line
    assert "unrecognized environment variable" in line


@pytest.mark.parametrize("which", ["CLIENT", "PEER", "METRICS"])
def test_a_port_in_use(container: Container, which: str) -> None:
    with socket.create_server(("127.0.0.1", container.ports[which])):
        line = container.rejection()
    assert line == f"cannot listen on http://127.0.0.1:{container.ports[which]}: Address already in use"
    assert f"--listen-{which.lower()}-urls" in container.log()
    assert container.is_empty()


def test_a_volume_that_is_not_writable(container: Container) -> None:
    container.volume.chmod(0o500)
    line = container.rejection()
    assert line == f"the data directory {container.volume} cannot be used: Permission denied"
    assert container.is_empty()


@pytest.mark.parametrize("part", ["", "member", "member/wal"])
def test_unreadable_data_is_rejected(container: Container, part: str) -> None:
    """It must not be mistaken for an empty volume."""
    wal = container.volume / "member" / "wal"
    wal.mkdir(parents=True)
    (wal / "0000000000000000-0000000000000000.wal").touch()
    (container.volume / part).chmod(0o000)
    try:
        line = container.rejection()
    finally:
        (container.volume / part).chmod(0o700)
    assert line == f"cannot read the WAL directory {wal}: Permission denied"


def test_a_volume_that_is_a_file(container: Container) -> None:
    container.volume.rmdir()
    container.volume.touch()
    assert container.rejection() == f"the data directory {container.volume} cannot be used: Not a directory"


def test_a_peer_name_that_does_not_resolve_is_named_and_waited_for(container: Container) -> None:
    """As in etcd: the first member to start cannot resolve those that start later, and names change while members
    run."""
    own = container.environment["ETCD_INITIAL_CLUSTER"]
    process = container.spawn(
        ETCD_INITIAL_CLUSTER=f"{own},b=http://b.raftkv.invalid:2380,c=http://c.raftkv.invalid:2380",
    )
    try:
        wait_until("it says why it waits", lambda: "this member has no data, waiting" in container.log())
        for name in ("b", "c"):
            assert f"connecting to {name}.raftkv.invalid:2380: " in container.log()
        assert process.poll() is None
        assert "Traceback" not in container.log()
    finally:
        process.send_signal(signal.SIGTERM)
    assert process.wait(PATIENCE_S) == 0


def test_joining_member_waits_if_no_peer_responds(container: Container) -> None:
    own = container.environment["ETCD_INITIAL_CLUSTER"]
    process = container.spawn(
        ETCD_INITIAL_CLUSTER=f"{own},b=http://b.raftkv.invalid:2380", ETCD_INITIAL_CLUSTER_STATE="existing"
    )
    try:
        wait_until("it says why", lambda: "no member with data responds: b does not respond" in container.log())
    finally:
        process.send_signal(signal.SIGTERM)
    assert process.wait(PATIENCE_S) == 0
    assert container.is_empty()
