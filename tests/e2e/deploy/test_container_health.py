"""deploy/healthcheck.py: exit code 0 for a healthy member, else a line with the reason."""

from __future__ import annotations

import asyncio
import shlex
import socket
import subprocess
import sys
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest

from deploy import healthcheck
from raftkv.config.urls import Url
from raftkv.tools.backup.health import Health, serving_health
from raftkv.tools.link import remote
from tests.support.patience import PATIENCE_S
from tests.support.processes import RAFTKV, Server, clean_environment, free_port
from tests.support.waiting import wait_until

SCRIPT = Path(__file__).parents[3] / "deploy" / "healthcheck.py"
IN_A_MEMBER = "import runpy, sys; sys.exit(runpy.run_path(sys.argv[1])['main'](sys.argv[2:], [['raftkv', 'serve']]))"


def check(page: str, listen_urls: str) -> tuple[int, str]:
    """The exit code and stderr. It is run as in the image: without site-packages."""
    done = subprocess.run(
        (sys.executable, "-I", "-S", "-c", IN_A_MEMBER, SCRIPT, page),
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


@pytest.mark.parametrize(
    ("processes", "flags"),
    [
        ("/sbin/docker-init -- raftkv serve --name=a", ["--name=a"]),
        ("/opt/raftkv/bin/python3 /usr/local/bin/etcd --name a", ["--name", "a"]),
        ("supervisord; python3 -m raftkv serve --name=a", ["--name=a"]),
        ("/bin/sh /start.sh; raftkv snapshot restore a.db", []),
        ("bash -c 'raftkv snapshot restore a.db && exec raftkv serve'; raftkv snapshot restore a.db", []),
        ("/sbin/docker-init -- raftkv link serve node1:2379", None),
        ("/opt/raftkv/bin/python3 /opt/raftkv/bin/raftkv backup run /backup", None),
        ("sh -c 'raftkv backup run /backup'; raftkv backup run /backup", None),
        ("etcdctl watch etcd", None),
        ("sleep infinity", None),
        ("bash", None),
        ("sh -c 'echo waiting for etcd && sleep 60'", None),
        ("sh -c 'sleep 60 && exec /usr/local/bin/etcd'", []),
    ],
)
def test_only_a_container_with_a_member_is_checked(processes: str, flags: list[str] | None) -> None:
    commands = [shlex.split(each) for each in processes.split(";")]
    assert healthcheck.member_flags(commands) == flags
    assert flags is not None or healthcheck.main(["/livez"], commands) is None


def test_a_wrapper_whose_member_has_exited_is_checked(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "member").mkdir()
    monkeypatch.setenv("ETCD_DATA_DIR", str(tmp_path))
    assert healthcheck.member_flags([["supervisord"]]) == []


async def test_a_backup_is_healthy_from_when_it_has_caught_up_until_it_lags() -> None:
    health, port = Health(), free_port()
    problem = partial(asyncio.to_thread, healthcheck.main, ["--backup", str(port)], [])
    async with serving_health(health, f"127.0.0.1:{port}"):
        assert await problem() == "the backup has not caught up since its start"
        health.confirmed_s = 1_800_000_000
        assert await problem() is None
        health.heartbeat_s -= 3600
        assert (await problem()).startswith("/health: 503 the backup is ")


def test_a_link_is_healthy_only_if_it_reaches_a_member_or_is_cut() -> None:
    first, second, port = free_port(), free_port(), free_port(3)
    address, arguments = Url("http", "127.0.0.1", port), ["--link", str(port)]
    serve = ("link", "serve", f"127.0.0.1:{first},127.0.0.1:{second}", f"--address={address.address}")
    with subprocess.Popen((sys.executable, "-m", "raftkv", *serve), env=clean_environment()) as link:
        try:
            wait_until("it leads nowhere", lambda: "reaches none of" in str(healthcheck.main(arguments, [])))
            with socket.create_server(("127.0.0.1", second)):
                assert healthcheck.main(arguments, []) is None
            remote.call(address, "cut")
            assert healthcheck.main(arguments, []) is None
        finally:
            link.terminate()
