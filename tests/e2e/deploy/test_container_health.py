"""deploy/healthcheck.py: exit code 0 for a healthy member, else a line with the reason."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.patience import PATIENCE_S
from tests.support.processes import RAFTKV, Server, clean_environment, free_port
from tests.support.waiting import wait_until

SCRIPT = Path(__file__).parents[3] / "deploy" / "healthcheck.py"


def check(page: str, listen_urls: str) -> tuple[int, str]:
    """The exit code and stderr. It is run as in the image: without site-packages."""
    done = subprocess.run(
        (sys.executable, "-I", "-S", SCRIPT, page),
        env=clean_environment() | {"ETCD_LISTEN_METRICS_URLS": listen_urls},
        capture_output=True,
        text=True,
        timeout=PATIENCE_S,
    )
    assert not done.stdout
    return done.returncode, done.stderr


@pytest.fixture
def member(tmp_path: Path) -> Iterator[tuple[Server, str]]:
    """A member that was not started yet, and its URL for probes."""
    url = f"http://127.0.0.1:{free_port()}"
    server = Server(RAFTKV, tmp_path, (f"--listen-metrics-urls={url}",))
    try:
        yield server, url
    finally:
        server.stop()


def test_healthy_member_passes(member: tuple[Server, str]) -> None:
    server, url = member
    server.start()
    for page in ("/livez", "/readyz"):
        assert check(page, url) == (0, "")
    assert check("/livez", f"{url.replace('127.0.0.1', '0.0.0.0')},http://127.0.0.1:1") == (0, "")


def test_a_member_without_a_quorum_is_alive_and_not_ready(member: tuple[Server, str]) -> None:
    server, url = member
    # The last value of a repeated flag wins.
    server._extra_flags += (f"--initial-cluster=default={server.peer_url},other=http://127.0.0.1:{free_port()}",)
    server.spawn()
    wait_until("it is alive", lambda: check("/livez", url) == (0, ""))
    code, error = check("/readyz", url)
    assert code == 1
    assert error.startswith(f"{url}/readyz: 503 ")
    assert error.count("\n") == 1


def test_refused_connection_is_reported() -> None:
    port = free_port()
    code, error = check("/livez", f"http://127.0.0.1:{port}")
    assert (code, error) == (1, f"http://127.0.0.1:{port}/livez: [Errno 111] Connection refused\n")


def test_invalid_settings_are_reported() -> None:
    code, error = check("/livez", "2381")
    assert code == 1
    assert error.startswith("environment variable ETCD_LISTEN_METRICS_URLS: ")
