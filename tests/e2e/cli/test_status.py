"""`raftkv status` against real members."""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
from datetime import timedelta
from pathlib import Path

import pytest

from raftkv.client import Client, PermissionDenied
from raftkv.tools.member_report import fetch_settings
from tests.support.cli import run_cli
from tests.support.cluster import Cluster
from tests.support.patience import PATIENCE_S
from tests.support.processes import RAFTKV, Server, clean_environment, free_port
from tests.support.secure import SecureCluster, SecureServer, ctl_flags
from tests.support.terminal import on_terminal
from tests.support.waiting import wait_until


def test_status_of_one_member(member: Server) -> None:
    done = run_cli(("status", f"--endpoints={member.endpoint}"))
    assert done.returncode == 0, done.stdout
    assert done.stdout.startswith(b"The cluster is healthy. It has only one member")
    found = json.loads(run_cli(("status", f"--endpoints={member.endpoint}", "-o", "json")).stdout)
    assert (found["verdict"], found["findings"]) == ("healthy", [])
    assert found["members"][0]["state"] == "leader"
    assert found["members"][0]["version"].startswith("raftkv ")


def test_exit_code_is_kept_if_the_reader_closes_after_one_line(member: Server) -> None:
    """Like `raftkv status | head -n 1`."""
    argv = (sys.executable, "-m", "raftkv", "status", f"--endpoints={member.endpoint}")
    with subprocess.Popen(argv, stdout=subprocess.PIPE, env=clean_environment()) as process:
        assert process.stdout is not None
        assert process.stdout.readline().startswith(b"The cluster is healthy.")
        process.stdout.close()
        assert process.wait(60) == 0


def test_exit_code_is_kept_if_stdout_has_no_reader(member: Server) -> None:
    """Like `raftkv status | true`."""
    reader, writer = os.pipe()
    os.close(reader)
    argv = (sys.executable, "-m", "raftkv", "status", f"--endpoints={member.endpoint}")
    try:
        assert subprocess.run(argv, stdout=writer, env=clean_environment(), check=False).returncode == 0
    finally:
        os.close(writer)


def test_status_is_readable_at_60_columns(member: Server) -> None:
    argv = (sys.executable, "-m", "raftkv", "status", f"--endpoints={member.endpoint}")
    shown = re.sub(r"\x1b\[[0-9;]*m", "", on_terminal(argv, columns=60, environ=clean_environment()).text)
    assert max(map(len, shown.splitlines())) <= 60
    assert re.search(r"default +leader", shown)


def test_status_over_tls_reports_certificate_expiry(tmp_path: Path) -> None:
    server = SecureServer(RAFTKV, tmp_path)
    server.authority.server(valid=timedelta(hours=3))  # it was issued a day ago
    server.start()
    try:
        flags = ctl_flags(server.authority, server.authority.client("admin"))
        done = run_cli(("status", f"--endpoints={server.endpoint}", *flags))
        assert done.returncode == 6, done.stderr
        assert b"- A certificate of default expires on " in done.stdout
        assert b"3 hours   raftkv " in done.stdout
    finally:
        server.stop()


def test_status_without_a_member() -> None:
    done = run_cli(("status", f"--endpoints=127.0.0.1:{free_port()}"))
    assert (done.returncode, done.stdout) == (1, b"")
    assert b"raftkv: no member responded." in done.stderr
    assert b"Start the members (a new one with `raftkv serve`)" in done.stderr


@pytest.mark.slow
def test_status_while_members_fail(tmp_path: Path) -> None:
    cluster = Cluster(RAFTKV, tmp_path)
    try:
        cluster.start()
        first, second, third = cluster.members
        argv = ("status", f"--endpoints={first.endpoint}")
        wait_until("it is healthy", lambda: run_cli(argv).returncode == 0)
        cluster.kill9(third)
        cluster.leader()
        done = run_cli(argv)
        assert done.returncode == 6
        assert b"- m2 is down: " in done.stdout
        cluster.kill9(second)
        wait_until("m0 has no leader", lambda: not first.client.status().leader)
        done = run_cli(argv)
        assert done.returncode == 7
        assert done.stdout.startswith(b"The cluster is not accepting writes. 1 of 3 members are up.")
    finally:
        cluster.end()


def test_the_advice_undoes_a_wrong_member_add_on_a_lone_member(tmp_path: Path) -> None:
    server = Server(RAFTKV, tmp_path)
    endpoints = f"--endpoints={server.endpoint}"
    try:
        server.start()
        assert run_cli(("put", "k", "v", endpoints)).returncode == 0
        wrong = f"--peer-urls=http://127.0.0.1:{free_port()}"
        assert run_cli(("member", "add", "new", wrong, endpoints)).returncode == 0
        advice = " ".join(run_cli(("status", endpoints)).stdout.decode().split())
        assert "remove it" not in advice
        [flag] = re.findall(r"restart default once with (--[a-z-]+)", advice)
        server.terminate()
        server = Server(RAFTKV, tmp_path, [flag]).start()
        with Client(server.endpoint, timeout=PATIENCE_S) as client:
            client.put("after", "v")
            assert (client.count(prefix=""), len(client.members.list())) == (2, 1)
    finally:
        server.stop()


@pytest.mark.slow
@pytest.mark.parametrize("setup", ["tls", "etcd"])
def test_a_lost_quorum_is_reported_although_logins_fail(setup: str, tmp_path: Path, request) -> None:
    flags, tls = [], {}
    if setup == "tls":
        cluster = SecureCluster(RAFTKV, tmp_path)
        flags = ctl_flags(cluster.authority, cluster.admin)
        tls = {"ca": cluster.authority.ca, "cert": cluster.admin.cert, "key": cluster.admin.key}
    else:
        cluster = Cluster(request.getfixturevalue("etcd_program"), tmp_path)
    first, *others = cluster.members
    flags += [f"--endpoints={first.client_url}", "--user=root:hunter2"]
    try:
        cluster.start()
        with Client(first.client_url, timeout=PATIENCE_S, **tls) as client:
            client.auth.add_user("root", "hunter2")
            client.auth.grant_role("root", "root")
            client.auth.enable()
        plan = run_cli(("member", "replace", "m2", others[1].peer_url.replace("127.0.0.1", "m9"), "--dry-run", *flags))
        assert plan.returncode == 0, plan.stderr
        assert (b"The members do not report their settings" in plan.stdout) == (setup != "tls")
        assert (f"--trusted-ca-file={tls.get('ca')}".encode() in plan.stdout) == (setup == "tls")

        cluster.kill9(*others)

        def report() -> bytes:
            done = run_cli(("status", *flags))
            return done.stdout + done.stderr if done.returncode == 7 else b""

        text = wait_until("status reports that no writes are taken", report)
        assert b"quorum is lost" in text.lower()
        assert b"hunter2" not in text
        assert setup != "tls" or text.startswith(b"The cluster is not accepting writes. 1 of 3 members are up.")
    finally:
        cluster.end()


@pytest.mark.slow
def test_only_root_sees_paths_in_settings(tmp_path) -> None:
    path = str(tmp_path / "audit.log")
    server = Server(RAFTKV, tmp_path, [f"--audit-log={path}", "--bcrypt-cost=4"]).start()
    try:
        with Client(server.endpoint) as anonymous:
            assert fetch_settings(anonymous)["audit-log"] == "FILE"
            for name in ("root", "alice"):
                anonymous.auth.add_user(name, "pw")
            anonymous.auth.grant_role("root", "root")
            anonymous.auth.enable()
            with pytest.raises(PermissionDenied):
                fetch_settings(anonymous)
        for name, expected in (("alice", "FILE"), ("root", path)):
            with Client(server.endpoint, user=name, password="pw") as client:
                assert fetch_settings(client)["audit-log"] == expected
    finally:
        server.stop()
