"""RAFTKV_MEMBER_URL: commands that call every member, from where the advertised client URLs do not work."""

import pytest

from tests.support.cli import run_cli
from tests.support.processes import RAFTKV, Server, free_port


@pytest.fixture(scope="module")
def member(tmp_path_factory):
    """Its name is a host name that reaches it. Nothing listens at the URL that it advertises."""
    server = Server(RAFTKV, tmp_path_factory.mktemp("member"))
    server._extra_flags += (
        "--name=localhost",
        f"--initial-cluster=localhost={server.peer_url}",
        f"--advertise-client-urls=http://127.0.0.1:{free_port()}",
    )
    server.start()
    yield server
    server.stop()


def raftkv(member, template, *words):
    return run_cli((*words, "--cluster", f"--endpoints={member.endpoint}"), environ={"RAFTKV_MEMBER_URL": template})


@pytest.mark.parametrize("command", ["endpoint health", "endpoint status", "endpoint hashkv", "defrag"])
def test_it_replaces_the_advertised_urls(member, command):
    port = member.endpoint.rpartition(":")[2]
    done = raftkv(member, f"http://{{name}}:{port}", *command.split())
    assert done.returncode == 0, done.stderr
    assert f"http://localhost:{port}" in (done.stdout + done.stderr).decode()


def test_one_url_for_all_members_is_rejected(member):
    done = raftkv(member, f"http://{member.endpoint}", "endpoint", "health")
    assert done.returncode == 128
    assert b"RAFTKV_MEMBER_URL lacks {name}" in done.stderr
