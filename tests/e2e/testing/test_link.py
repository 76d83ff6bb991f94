"""`raftkv.testing.Link`: one program's path to the members."""

import http.client
import json
import os
import resource
import socket
import ssl
import subprocess
import time
from base64 import b64encode
from contextlib import ExitStack, closing

import grpc
import pytest

from raftkv.client import Client, EtcdError, Key, Op, OutcomeUnknown
from raftkv.pb import rpc_pb2
from raftkv.testing import Cluster, LinkCounts, Server
from tests.e2e.testing.support import unanswered
from tests.support.etcd_tools import distro_program
from tests.support.patience import EXPIRES_S, PATIENCE_S
from tests.support.processes import clean_environment
from tests.support.waiting import stays_true, wait_until

CALL_EXPIRES_S = 0.5


@pytest.fixture(scope="module", params=[{}, {"tls": True}, {"tls": "mutual", "auth": True}], ids=str)
def shared_server(request):
    with Server(**request.param) as server:
        yield server


@pytest.fixture
def server(shared_server):
    shared_server.reset()
    yield shared_server
    shared_server.close_links()


@pytest.fixture
def direct(server):
    with server.client(timeout=PATIENCE_S) as client:
        yield client


@pytest.fixture(scope="module")
def shared_cluster():
    with Cluster(3) as cluster:
        yield cluster


@pytest.fixture
def cluster(shared_cluster):
    shared_cluster.reset()
    return shared_cluster


def test_a_cut_affects_only_its_own_link(server, direct):
    link, other = server.link(), server.link()
    with link.client(timeout=PATIENCE_S) as client, other.client(timeout=PATIENCE_S) as neighbour:
        client.put("k", "before")
        link.cut()
        for _ in ("an open connection", "a new one"):
            with pytest.raises(EtcdError):
                client.with_timeout(EXPIRES_S).get("k")
        assert neighbour.get("k").text == direct.get("k").text == "before"
        server.heal()
        assert client.get("k").text == "before"


def test_a_delay_applies_each_way(server):
    link = server.link()
    with link.client(timeout=PATIENCE_S) as client:
        client.get("k")
        link.delay("100ms")
        began = time.monotonic()
        client.get("k")
        assert time.monotonic() - began >= 0.2


@pytest.mark.parametrize("size", [1, 1_000_000])
@pytest.mark.parametrize("is_connected", [False, True])
def test_a_write_is_applied_without_a_response(server, direct, is_connected, size):
    link = server.link()
    with link.client(timeout=PATIENCE_S) as client:
        if is_connected:
            client.put("other", "answered")
        with unanswered(link, direct, lambda: client.put("k", b"v" * size)) as outcome, pytest.raises(OutcomeUnknown):
            outcome.result()
        assert client.get("k").version == 1
        client.put("k", "answered again")


def test_a_read_only_transaction_keeps_its_response(server, direct):
    link = server.link()
    with link.client(timeout=PATIENCE_S) as client:

        def read_and_write():
            client.txn().when(Key("k").version == 0).then(Op.get("k")).commit()
            client.txn().then(Op.put("k", "v")).commit()

        with unanswered(link, direct, read_and_write) as outcome:
            assert isinstance(outcome.exception(), OutcomeUnknown)
    assert direct.get("k").text == "v"
    assert link.counts == LinkCounts(dropped_responses=1)


def test_a_connection_counts_once_and_only_if_its_data_is_hit():
    with Server() as server, ExitStack() as opened:
        link = server.link()
        connection = opened.enter_context(closing(http.client.HTTPConnection(link.endpoints[0])))

        def call():
            connection.request("GET", "/version")
            connection.getresponse().read()

        call()
        for _ in ("a new link", "after a reset"):
            link.cut()
            link.drop_responses()
            link.heal()
            assert link.counts == LinkCounts()
            link.delay("1ms")
            call()
            call()
            link.cut()
            connection.request("GET", "/version")
            wait_until("the cut is counted", lambda: link.counts.cut_connections)
            link.heal()
            connection.getresponse().read()
            assert link.counts == LinkCounts(cut_connections=1, delayed_connections=1)
            server.reset()
        link.delay("1ms")
        call()
    assert link.counts == LinkCounts(delayed_connections=1)


def test_a_held_event_counts_only_for_its_own_link(server, direct):
    link, other = server.link(), server.link()
    with link.client(timeout=PATIENCE_S) as client, client.watch("k") as events:
        link.cut()
        direct.put("k", "v")
        wait_until("the cut is counted", lambda: link.counts.cut_connections)
        link.heal()
        assert next(events).text == "v"
    assert other.counts == LinkCounts()


def test_a_cut_counts_data_that_was_already_on_its_way(server):
    link = server.link()
    link.delay(60)
    host, port = link.endpoints[0].split(":")
    with socket.create_connection((host, int(port))) as connection:
        connection.sendall(b"G")
        wait_until("the link has the data", lambda: link.counts.delayed_connections)
        link.cut()
        link.delay(0)
        wait_until("the cut is counted", lambda: link.counts.cut_connections)


def test_a_closed_link_keeps_its_counts(server):
    with server.link() as link, link.client(timeout=PATIENCE_S) as client:
        link.delay("1ms")
        client.get("k")
    assert link.counts.delayed_connections > 0


def test_etcdctl_gets_no_response(server, direct, tmp_path):
    link = server.link()
    flags = {"ca": "cacert", "cert": "cert", "key": "key", "user": "user", "password": "password"}
    command = [
        distro_program("etcdctl", tmp_path),
        *(f"--{flags[name]}={value}" for name, value in link.client_options.items()),
        *(f"--endpoints={link.urls[0]}", "--command-timeout=60s", "--dial-timeout=60s", "put", "k", "v"),
    ]
    run = lambda: subprocess.run(command, env=clean_environment(), capture_output=True, text=True)  # noqa: E731
    with unanswered(link, direct, run) as outcome:
        assert outcome.result().returncode != 0
    assert direct.get("k").version == 1
    assert run().stdout == "OK\n"


def test_grpcio_gets_no_response():
    with Server() as server, server.client() as direct:
        link = server.link()
        with grpc.insecure_channel(link.endpoints[0], options=[("grpc.enable_http_proxy", 0)]) as channel:
            put = channel.unary_unary("/etcdserverpb.KV/Put", rpc_pb2.PutRequest.SerializeToString)
            put(rpc_pb2.PutRequest(key=b"other"))  # so that the next path comes from the HPACK table
            with unanswered(link, direct, lambda: put(rpc_pb2.PutRequest(key=b"k"))) as outcome:
                assert outcome.exception().code() == grpc.StatusCode.UNAVAILABLE


def test_a_gateway_client_gets_no_response():
    with Server(tls=True) as server, server.client() as direct:
        link = server.link()
        context = ssl.create_default_context(cafile=link.client_options["ca"])
        with closing(http.client.HTTPSConnection(link.endpoints[0], context=context)) as connection:

            def read_and_write():
                for call in ("range", "txn", "put"):
                    connection.request("POST", f"/v3/kv/{call}", json.dumps({"key": b64encode(b"k").decode()}))
                    connection.getresponse().read()

            with unanswered(link, direct, read_and_write) as outcome:
                assert isinstance(outcome.exception(), OSError)


def test_mutual_tls_still_needs_a_certificate():
    with Server(tls="mutual") as server, server.link().client(cert="", key="", timeout=CALL_EXPIRES_S) as client:
        with pytest.raises(EtcdError):
            client.put("k", "v")
        with server.client() as direct:
            assert direct.get("k") is None


@pytest.mark.parametrize("ends_with", ["heal", "reset"])
def test_a_held_write_is_delivered_by_heal_but_not_by_reset(server, direct, ends_with):
    link = server.link()
    with link.client(timeout=PATIENCE_S) as client:
        client.get("k")
        link.cut()
        with pytest.raises(OutcomeUnknown):
            client.with_timeout(CALL_EXPIRES_S).put("k", "late")
        revision = direct.range(prefix="").revision
        getattr(server, ends_with)()
        if ends_with == "heal":
            wait_until("the write arrives", lambda: client.get("k"))
        else:
            stays_true("nothing is written", lambda: client.range(prefix="").revision == revision, 0.3)


def test_a_link_is_not_bound_by_the_soft_limit_of_files():
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    with Server() as server, ExitStack() as connections:
        resource.setrlimit(resource.RLIMIT_NOFILE, (len(os.listdir("/proc/self/fd")) + 64, limits[1]))
        try:
            count = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
            link = server.link()
        finally:
            resource.setrlimit(resource.RLIMIT_NOFILE, limits)
        for _ in range(count):
            connection = connections.enter_context(
                closing(http.client.HTTPConnection(link.endpoints[0], timeout=PATIENCE_S))
            )
            connection.request("GET", "/version")
            assert connection.getresponse().status == 200


def test_a_link_outlasts_a_restart(server):
    with server.link().client(timeout=PATIENCE_S) as client:
        client.put("k", "v")
        server.restart()
        assert client.get("k").text == "v"


def test_a_link_is_cut_from_some_members(cluster):
    link = cluster.link()
    leader = cluster.wait_for_leader()
    link.cut("m1", 2)
    for endpoint in link.endpoints[:2]:
        with Client(endpoint, timeout=EXPIRES_S) as client, pytest.raises(EtcdError):
            client.get("k")
    with Client(link.endpoints[2], timeout=PATIENCE_S) as client:
        client.put("k", "v")
    with leader.client(timeout=PATIENCE_S) as client:
        assert client.get("k").text == "v"
    cluster.heal()
    with Client(link.endpoints[0], timeout=PATIENCE_S) as client:
        assert client.get("k").text == "v"


def test_a_write_fails_over_from_a_killed_member(cluster):
    link = cluster.link()
    for member in cluster:
        member.kill()
        cluster.wait_for_leader()
        with link.client(timeout=PATIENCE_S) as client:
            client.put("k", member.name)
        member.start()


async def test_asyncio(cluster):
    async with cluster.link().async_client(timeout=PATIENCE_S) as client:
        assert await client.get("k") is None


def test_a_closed_link_says_so():
    with Server() as server:
        with server.link() as link, pytest.raises(KeyError, match="there is no member 'm2'"):
            link.cut("m2")
        with pytest.raises(RuntimeError, match="the link is closed"):
            link.cut()
    link.heal()
    link.close()
    with pytest.raises(RuntimeError, match="the members were closed"):
        server.link()
