"""`raftkv.testing.Server`: a real member for one test."""

import asyncio
import os
import socket
import ssl
import subprocess

import pytest

from raftkv.client import EtcdError
from raftkv.client._sync.leases import Leases
from raftkv.pb import quota_pb2, rpc_pb2
from raftkv.testing import Cluster, MemberFailed, Server
from tests.support.cli import run_cli
from tests.support.patience import EXPIRES_S
from tests.support.waiting import wait_until


@pytest.fixture(scope="module")
def server():
    with Server() as server:
        yield server


def test_a_server_serves_and_leaves_nothing():
    with Server() as server, server.client() as client:
        client.put("greeting", "hello")
        assert client.get("greeting").text == "hello"
        pid, directory = server.pid, server.directory.parent
        wait_until("it has logged its start", lambda: "ready to serve client requests" in server.log)
    assert not directory.exists()
    assert not os.path.exists(f"/proc/{pid}")


def test_it_serves_with_grpcio_too():
    with Server(flags=["--rpc-server=grpcio"]) as server, server.client() as client:
        client.put("greeting", "hello")
        assert client.get("greeting").text == "hello"


@pytest.mark.parametrize("action", ["kill", "restart"])
def test_it_keeps_its_data_and_its_address(server, action):
    with server.client() as client:
        client.put("action", action)
        before = server.pid
        getattr(server, action)()
        server.start()
        assert server.pid != before
        assert client.get("action").text == action


def test_a_paused_server_does_not_respond(server):
    with server.client(timeout=EXPIRES_S) as client:
        server.pause()
        assert server.state == "paused"
        with pytest.raises(EtcdError):
            client.get("greeting")
        server.resume()
        assert server.state == "running"
        wait_until("it responds again", lambda: responds(client))


def test_a_paused_server_can_be_stopped_and_started(server):
    server.pause()
    server.restart()
    with server.client() as client:
        assert responds(client)


def test_stop_tolerates_a_server_that_exits_immediately(server, monkeypatch):
    """As on a busy machine, where the test process is descheduled after sending SIGTERM."""
    terminate = subprocess.Popen.terminate

    def terminate_and_sleep(process):
        terminate(process)
        process.wait(60)

    monkeypatch.setattr(subprocess.Popen, "terminate", terminate_and_sleep)
    server.stop()
    server.start()


def test_no_other_socket_gets_its_port_while_it_is_down(server):
    server.kill()
    for option in (socket.SO_REUSEADDR, socket.SO_KEEPALIVE):
        with socket.socket() as other:
            other.setsockopt(socket.SOL_SOCKET, option, 1)
            with pytest.raises(OSError, match="in use"):
                other.bind(("127.0.0.1", server.port))
    with socket.socket() as caller, pytest.raises(ConnectionRefusedError):
        caller.connect(("127.0.0.1", server.port))
    server.start()


def test_reset_empties_the_store(server):
    with server.client() as client:
        client.put("greeting", "hello")
        client.leases.grant(60)
        pid = server.pid
        server.reset()
        assert client.count(prefix="") == 0
        assert client.leases.list() == ()
        assert server.pid == pid


def test_a_lease_may_expire_while_the_store_is_emptied(server, monkeypatch):
    list_leases = Leases.list

    def list_and_expire(leases):
        found = list_leases(leases)
        for each in found:
            leases.revoke(each)
        return found

    with server.client() as client:
        client.leases.grant(60)
        pid = server.pid
        monkeypatch.setattr(Leases, "list", list_and_expire)
        server.reset()
        assert server.pid == pid


@pytest.mark.parametrize("change", ["kill", "pause", "user"])
def test_reset_recovers_from_any_state(server, change):
    with server.client() as client:
        client.put("greeting", "hello")
        if change == "user":
            client.auth.add_user("alice", "secret")
        else:
            getattr(server, change)()
        server.reset()
        assert client.get("greeting") is None
        assert client.auth.users() == ()


@pytest.mark.parametrize(
    ("change", "question"),
    [
        ("quota set jobs/ --keys=1", "quota list"),
        ("role add reader", "role list"),
        ("member update {id:x} --peer-urls=unix://moved.sock", "member list"),
        ("member add other --learner --peer-urls=unix://other.sock", "member list"),
    ],
)
def test_reset_undoes_more_than_keys(server, change, question):
    def output(line):
        done = run_cli([*line.split(), f"--endpoints={server.endpoint}", "--command-timeout=60s"])
        return done.returncode, done.stdout

    server.reset()
    with server.client() as client:
        header = client.maintenance.status().header
    before = output(question)
    output(change.format(id=header.member_id))
    assert output(question) != before
    server.reset()
    assert output(question) == before


def test_a_client_outlives_the_reset_after_a_compaction_and_a_quota():
    with Server(auth=True) as server, server.client(timeout=60) as client:
        client.put("greeting", "hello")
        revision = client.maintenance.status().header.revision
        client.compact(revision)
        quota = quota_pb2.QuotaSetRequest(prefix=b"jobs/", max_keys=1)
        client.call("raftkvpb.Quota/Set", quota, quota_pb2.QuotaSetResponse)
        server.reset()
        client.put("greeting", "again")
        assert client.get("greeting").mod_revision > revision


def test_reset_removes_an_alarm(server):
    server.reset()
    with server.client() as client:
        request = rpc_pb2.AlarmRequest(action="ACTIVATE", memberID=client.members.list()[0].id, alarm="NOSPACE")
        assert client.call("etcdserverpb.Maintenance/Alarm", request, rpc_pb2.AlarmResponse).alarms
        server.reset()
        assert client.maintenance.alarms() == ()


def test_reset_restores_the_password_of_root():
    with Server(tls="mutual", auth=True) as server:
        with server.client() as client:
            client.auth.change_password("root", "another")
        server.reset()
        with server.client() as client:
            assert client.auth.users() == ("root",)


def test_failed_start_reports_the_log():
    with pytest.raises(MemberFailed, match="exit code 2") as failure, Server(flags=["--max-txn-op=5"]):
        pytest.fail("it started")
    assert "unknown flag --max-txn-op" in str(failure.value)


def test_member_gets_the_flags_but_not_the_environment(monkeypatch):
    monkeypatch.setenv("ETCD_MAX_TXN_OPS", "wrong")
    monkeypatch.setenv("PYTHONWARNINGS", "error")
    with (
        Server(flags=["--max-request-bytes=100"]) as server,
        server.client() as client,
        pytest.raises(EtcdError, match="request is too large"),
    ):
        client.put("greeting", "hello" * 100)


def test_tls_and_authentication():
    with Server(tls="mutual", auth=True) as server:
        assert server.url == f"https://{server.endpoint}"
        with server.client() as client:
            client.put("greeting", "hello")
            server.reset()
            assert client.get("greeting") is None
            client.auth.add_user("alice", "secret")
        with server.client(user="alice", password="secret") as alice, pytest.raises(EtcdError, match="denied"):
            alice.put("greeting", "hello")
        server.reset()
        with server.client() as client:
            assert client.auth.users() == ("root",)
        ca_alone = ssl.create_default_context(cafile=server.client_options["ca"])
        with (
            socket.create_connection(("127.0.0.1", server.port)) as plain,
            pytest.raises(ssl.SSLError),
            ca_alone.wrap_socket(plain, server_hostname="localhost") as secure,
        ):
            secure.recv(1)  # with TLS 1.3 the rejection arrives after the handshake


@pytest.mark.parametrize("kind", [Server, Cluster])
async def test_cancelled_start_leaves_nothing_behind(kind, tmp_path):
    os.mkfifo(tmp_path / "config")  # members block on opening it, so the start cannot finish
    subject = kind(flags=[f"--config-file={tmp_path}/config"])
    with pytest.raises(TimeoutError):
        async with asyncio.timeout(EXPIRES_S), subject:
            pytest.fail("it started")
    members = subject.members if kind is Cluster else [subject]
    assert {each.state for each in members} == {"stopped"}
    assert not members[0].directory.parent.exists()


def test_a_closed_server_cannot_be_started_again():
    server = Server()
    server.close()
    server.close()
    with pytest.raises(RuntimeError, match="closed"):
        server.start()


def responds(client):
    try:
        client.get("greeting")
    except EtcdError:
        return False
    return True


def test_stopped_server_cannot_be_paused_and_has_no_pid():
    server = Server()
    with pytest.raises(MemberFailed, match="default is not running"):
        server.pause()
    server.close()
    with pytest.raises(MemberFailed, match="default is not running"):
        _ = server.pid
