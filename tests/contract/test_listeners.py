"""Which listen URL serves what: gRPC, HTTP endpoints, probes and the peer pages (H-01, H-04, H-08)."""

import http.client
import json
from collections.abc import Iterator
from contextlib import closing, suppress
from typing import NamedTuple

import grpc
import pytest

from tests.contract.support import GRPCIO, Client, Code
from tests.support.grpc_calls import connect
from tests.support.patience import PATIENCE_S
from tests.support.processes import Program, Server, free_port
from tests.support.waiting import wait_until

PAGES = ("/health", "/livez", "/readyz", "/version")


class Split(NamedTuple):
    server: Server
    http: str
    metrics: str


@pytest.fixture(scope="module", params=["native", GRPCIO])
def split(
    request: pytest.FixtureRequest, subject_program: Program, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Split]:
    """A member with separate gRPC, HTTP and metrics URLs. The kernel picks the metrics port, and the logs report it."""
    if subject_program.kind == "etcd":
        pytest.skip("uses flags and log fields that only raftkv has")
    http_endpoint = f"127.0.0.1:{free_port()}"
    flags = (
        f"--rpc-server={request.param}",
        f"--listen-client-http-urls=http://{http_endpoint}",
        "--listen-metrics-urls=http://127.0.0.1:0",
        "--host-whitelist=kv.example",
        "--cors=https://ui.example",
        "--log-format=json",
    )
    server = Server(subject_program, tmp_path_factory.mktemp("split"), flags)

    def ready_line() -> str | None:
        return next((line for line in server.log_text().split("\n")[:-1] if "ready to serve" in line), None)

    try:
        server.start()
        logged = json.loads(wait_until("the URLs are logged", ready_line))
        assert logged["client_urls"] == [f"http://{server.endpoint}"]
        yield Split(server, http_endpoint, logged["metrics_urls"][0].removeprefix("http://"))
    finally:
        server.stop()


def get(endpoint: str, path: str, host: str = "kv.example", **headers: str) -> tuple[http.client.HTTPResponse, bytes]:
    with closing(http.client.HTTPConnection(endpoint, timeout=PATIENCE_S)) as connection:
        connection.request("GET", path, headers={"host": host, **headers})
        response = connection.getresponse()
        return response, response.read()


def status(endpoint: str, path: str, host: str = "kv.example") -> int:
    return get(endpoint, path, host)[0].status


def put(endpoint: str) -> None:
    with connect(endpoint) as channel:
        Client(channel).put(b"listeners")


def test_by_default_one_port_serves_grpc_and_http(shared_server: Server) -> None:
    """H-01, H-07."""
    put(shared_server.endpoint)
    for path in ("/health", "/version"):
        assert status(shared_server.endpoint, path, "any.example") == 200


def test_client_urls_serve_only_grpc(split: Split) -> None:
    """H-04."""
    put(split.server.endpoint)
    with suppress(http.client.HTTPException, OSError):  # grpcio does not speak HTTP/1.1
        assert status(split.server.endpoint, "/health") == 404


def test_http_urls_serve_only_http(split: Split) -> None:
    """H-04, H-09, H-10."""
    for path in PAGES:
        response, _ = get(split.http, path, origin="https://ui.example")
        assert (response.status, response.headers["access-control-allow-origin"]) == (200, "https://ui.example")
        assert status(split.http, path, "evil.example") == 421
    with pytest.raises(grpc.RpcError) as caught:
        put(split.http)
    assert caught.value.code() is Code.UNIMPLEMENTED


def test_metrics_urls_serve_only_probes_and_metrics(split: Split) -> None:
    """H-08, F-81: including kubeadm's probes, old and new. The host whitelist does not apply."""
    kubeadm = ("/health?exclude=NOSPACE&serializable=true", "/health?serializable=false", "/livez", "/readyz")
    for path in ("/health", "/metrics", *kubeadm):
        assert status(split.metrics, path, "any.example") == 200, path
    assert status(split.metrics, "/version") == 404


def test_peer_urls_serve_members_and_version(client: Client, shared_server: Server) -> None:
    """H-11, H-70, H-71: the member list, as a joining member reads it."""
    (member,) = client.members().members
    peer = shared_server.peer_url.removeprefix("http://")
    (listed,) = json.loads(get(peer, "/members")[1])
    assert (listed["id"], listed["name"]) == (member.ID, member.name)
    assert (listed["peerURLs"], listed["clientURLs"]) == (list(member.peerURLs), list(member.clientURLs))
    assert "etcdserver" in json.loads(get(peer, "/version")[1])
    assert status(peer, "/health") == 404
