"""`raftkv.testing.Server`: a real member for one test."""

import asyncio
import os
import socket
import ssl
import subprocess

import pytest

from raftkv.client import EtcdError
from raftkv.client._sync.leases import Leases
from raftkv.testing import Cluster, MemberFailed, Server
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
        assert "ready to serve client requests" in server.log
    assert not directory.exists()
    assert not os.path.exists(f"/proc/{pid}")


@pytest.mark.parametrize("end", ["kill", "stop", "restart"])
def test_it_keeps_its_data_and_its_address(server, end):
    with server.client() as client:
        client.put("end", end)
        before = server.pid
        getattr(server, end)()
        server.start()
        assert server.pid != before
        assert client.get("end").text == end


def test_a_paused_server_does_not_answer(server):
    with server.client(timeout=0.2) as client:
        server.pause()
        assert server.state == "paused"
        with pytest.raises(EtcdError):
            client.get("greeting")
        server.resume()
        assert server.state == "running"
        wait_until("it answers again", lambda: answers(client))


def test_a_paused_server_can_be_stopped_and_started(server):
    server.pause()
    server.restart()
    with server.client() as client:
        assert answers(client)


def test_a_server_may_end_before_its_stop_goes_on(server, monkeypatch):
    """As on a busy machine, where the test process gets no time after its signal."""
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
def test_reset_makes_anew_what_it_cannot_empty(server, change):
    with server.client() as client:
        client.put("greeting", "hello")
        if change == "user":
            client.auth.add_user("alice", "secret")
        else:
            getattr(server, change)()
        server.reset()
        assert client.get("greeting") is None
        assert client.auth.users() == ()


def test_a_failing_start_says_why():
    with pytest.raises(MemberFailed, match="exit code 2") as failure, Server(flags=["--max-txn-op=5"]):
        pytest.fail("it started")
    assert "unknown flag --max-txn-op" in str(failure.value)


def test_flags_reach_the_member():
    with (
        Server(flags=["--max-request-bytes=100"]) as server,
        server.client() as client,
        pytest.raises(EtcdError, match="request is too large"),
    ):
        client.put("greeting", "hello" * 100)


def test_settings_in_the_environment_are_not_for_the_member(monkeypatch):
    monkeypatch.setenv("ETCD_MAX_TXN_OPS", "wrong")
    monkeypatch.setenv("PYTHONWARNINGS", "error")
    with Server() as server:
        assert server.state == "running"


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
            secure.recv(1)  # with TLS 1.3 the refusal comes after the handshake


def test_asyncio():
    async def use():
        async with Server() as server, server.async_client() as client:
            await client.put("greeting", "hello")
            await asyncio.to_thread(server.restart)
            return (await client.get("greeting")).text

    assert asyncio.run(use()) == "hello"


@pytest.mark.parametrize("kind", [Server, Cluster])
def test_a_start_that_is_cancelled_leaves_nothing(kind):
    made = kind()

    async def work():
        async with asyncio.timeout(0.2), made:
            pytest.fail("it started too early")

    with pytest.raises(TimeoutError):
        asyncio.run(work())
    members = made.members if kind is Cluster else [made]
    assert {each.state for each in members} == {"stopped"}
    assert not made._place.directory.exists()


def test_a_closed_server_cannot_be_started_again():
    server = Server()
    server.close()
    server.close()
    with pytest.raises(RuntimeError, match="closed"):
        server.start()


def answers(client):
    try:
        client.get("greeting")
    except EtcdError:
        return False
    return True


def test_what_does_not_run_is_named_before_and_after_its_life():
    server = Server()
    with pytest.raises(MemberFailed, match="default does not run"):
        server.pause()
    server.close()
    with pytest.raises(MemberFailed, match="default does not run"):
        _ = server.pid
