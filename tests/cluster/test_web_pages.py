"""Every HTTP port of a real member rejects web pages of other sites, and serves programs (H-09, H-10)."""

from __future__ import annotations

import http.client
import json
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from raftkv.client import Client
from tests.contract.auth import CHEAP_HASHES
from tests.support.patience import PATIENCE_S
from tests.support.processes import RAFTKV, Server, free_port
from tests.support.waiting import wait_until

BROWSER = {"user-agent": "Mozilla/5.0 (X11; Linux x86_64)", "accept-language": "en"}
FOREIGN = BROWSER | {"origin": "http://other.example"}
REBOUND = BROWSER | {"host": "other.example"}
SOCKET = {
    "connection": "Upgrade",
    "upgrade": "websocket",
    "sec-websocket-version": "13",
    "sec-websocket-key": "AAAAAAAAAAAAAAAAAAAAAA==",
}
ALL_KEYS = json.dumps({"key": "AA==", "range_end": "AA=="})


def send(port: int, line: str, headers: dict[str, str], body: str | None = None) -> tuple[int, str]:
    with closing(http.client.HTTPConnection("127.0.0.1", port, timeout=PATIENCE_S)) as connection:
        method, path = line.split()
        connection.request(method, path, body, headers)
        response = connection.getresponse()
        return response.status, response.read().decode()


@pytest.fixture(scope="module")
def ports(tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, int]]:
    """Those of a member that advertises the name db1.example."""
    pages, metrics = free_port(), free_port()
    flags = [
        f"--listen-client-http-urls=http://127.0.0.1:{pages}",
        f"--listen-metrics-urls=http://127.0.0.1:{metrics}",
        "--advertise-client-urls=http://db1.example:2379",
    ]
    server = Server(RAFTKV, tmp_path_factory.mktemp("ports"), flags)
    try:
        server.start().wait_logged("ready to serve client requests")
        yield {"client-http": pages, "metrics": metrics, "peer": server.peer_port}
    finally:
        server.stop()


@pytest.fixture
def member(tmp_path: Path) -> Iterator[Server]:
    server = Server(RAFTKV, tmp_path, [CHEAP_HASHES])
    yield server
    server.stop()


@pytest.mark.parametrize(("name", "path"), [("client-http", "/metrics"), ("metrics", "/metrics"), ("peer", "/version")])
def test_each_port_is_guarded(ports: dict[str, int], name: str, path: str) -> None:
    port, line = ports[name], f"GET {path}"
    status, text = send(port, line, FOREIGN)
    assert (status, "--cors" in text) == (403, True)
    status, text = send(port, line, REBOUND)
    assert (status, "--host-whitelist" in text) == (421, True)
    for allowed in (BROWSER, BROWSER | {"host": "db1.example:2379"}, {"host": "other.example"}):
        assert send(port, line, allowed)[0] == 200


def test_a_rejected_request_does_not_run(member: Server) -> None:
    port = member.start().client_port
    with Client(member.endpoint, timeout=PATIENCE_S) as client:
        client.put("key", "value")
        for headers, status in [(FOREIGN, 403), (REBOUND | {"origin": "http://other.example"}, 421)]:
            assert send(port, "POST /v3/kv/deleterange", headers, ALL_KEYS)[0] == status
            assert send(port, "OPTIONS /v3/kv/deleterange", headers)[0] == status
            assert send(port, "GET /v3/kv/deleterange", headers | SOCKET)[0] == status
        assert client.get("key") is not None
    member.wait_logged("rejected HTTP request from a foreign origin")
    of_library = SOCKET | {"host": "service:2379", "origin": "http://service:2379"}
    assert send(port, "GET /v3/watch", of_library)[0] == 101


def test_a_login_allows_any_host_while_it_is_required(member: Server) -> None:
    port = member.start().client_port
    with Client(member.endpoint, timeout=PATIENCE_S) as client:
        client.auth.add_user("root", "secret")
        client.auth.grant_role("root", "root")
        client.auth.enable()
    assert send(port, "GET /console", REBOUND)[0] == 200
    assert send(port, "GET /console", FOREIGN)[0] == 403
    with Client(member.endpoint, user="root", password="secret", timeout=PATIENCE_S) as root:
        root.auth.disable()
    assert send(port, "GET /console", REBOUND)[0] == 421


def test_a_starting_member_is_guarded(tmp_path: Path) -> None:
    """It waits for a peer that never starts, and tells only the console so."""
    peer, absent = (f"http://127.0.0.1:{free_port()}" for _ in range(2))
    flags = [f"--listen-peer-urls={peer}", f"--initial-advertise-peer-urls={peer}"]
    server = Server(RAFTKV, tmp_path, [*flags, f"--initial-cluster=default={peer},absent={absent}"])
    console = {"x-raftkv-client": "console"}

    def status(headers: dict[str, str]) -> int:
        try:
            return send(server.client_port, "GET /raftkv/member", console | headers)[0]
        except ConnectionRefusedError:
            return 0

    try:
        server.spawn()
        wait_until("it says that it is starting", lambda: status(BROWSER) == 503)
        assert (status(FOREIGN), status(REBOUND)) == (403, 421)
    finally:
        server.stop()
