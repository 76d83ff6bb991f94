"""The TLS metrics of a member, served without TLS for Prometheus."""

from __future__ import annotations

import socket
from collections.abc import Iterator
from datetime import timedelta

import pytest
from cryptography import x509

from raftkv.pb import rpc_pb2
from tests.e2e.metrics.scrape_support import scrape
from tests.support.grpc_calls import Calls, connect
from tests.support.patience import PATIENCE_S
from tests.support.processes import RAFTKV, free_port
from tests.support.secure import SecureServer
from tests.support.waiting import wait_until


@pytest.fixture(scope="module")
def secured(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[SecureServer, int]]:
    """The member, and its port for Prometheus."""
    port = free_port()
    server = SecureServer(RAFTKV, tmp_path_factory.mktemp("tls"), [f"--listen-metrics-urls=http://127.0.0.1:{port}"])
    try:
        server.start()
        yield server, port
    finally:
        server.stop()


def expiry(port: int, of: str = "certificate") -> float:
    return scrape(port).value(f"raftkv_tls_{of}_expiry_timestamp_seconds", side="client")


def test_certificate_expiry(secured: tuple[SecureServer, int]) -> None:
    """H-08, H-65: Prometheus needs no certificate there. A new certificate shows without a restart (TLS-02)."""
    server, port = secured
    old = x509.load_pem_x509_certificate(server.pair.cert.read_bytes())
    assert expiry(port) == old.not_valid_after_utc.timestamp()
    ca = x509.load_pem_x509_certificate(server.authority.ca.read_bytes())
    assert expiry(port, "ca") == ca.not_valid_after_utc.timestamp()
    server.authority.server(valid=timedelta(days=400))
    new = x509.load_pem_x509_certificate(server.pair.cert.read_bytes())
    assert new.not_valid_after_utc > old.not_valid_after_utc
    wait_until("the certificate is reloaded", lambda: expiry(port) == new.not_valid_after_utc.timestamp())
    page = scrape(port)
    assert page.value("raftkv_tls_reloads_total", side="client") >= 1
    assert page.samples["raftkv_tls_files_unusable"] == {(("side", "client"),): 0}
    lifetime = new.not_valid_after_utc - new.not_valid_before_utc
    assert page.value("raftkv_tls_certificate_lifetime_seconds", side="client") == lifetime.total_seconds()


def test_handshakes(secured: tuple[SecureServer, int]) -> None:
    server, port = secured
    before = scrape(port)
    with connect(server.endpoint) as channel:
        Calls(channel).KV.Put(rpc_pb2.PutRequest(key=b"k"), timeout=PATIENCE_S)
    after = scrape(port)
    name = "raftkv_tls_handshakes_total"
    assert after.value(name, port="client") > before.value(name, port="client")
    with socket.create_connection(("127.0.0.1", server.client_port), timeout=PATIENCE_S) as stranger:
        stranger.sendall(b"this is not a handshake\n" * 10)
        stranger.recv(100)
    failed = "raftkv_tls_handshakes_failed_total"
    wait_until(
        "the failure is counted",
        lambda: scrape(port).value(failed, port="client") == before.value(failed, port="client") + 1,
    )
