"""The port for probes and scrapes of `raftkv backup run`."""

import socket

import pytest

from raftkv.tools.backup.health import Health, serve_health


@pytest.mark.skipif(not socket.has_dualstack_ipv6(), reason="this kernel has no IPv6")
@pytest.mark.parametrize("wildcard", ["0.0.0.0", "[::]"])
def test_a_wildcard_serves_both_families(wildcard):
    with serve_health(Health(), f"{wildcard}:0") as server:
        try:
            for host in ("127.0.0.1", "::1"):
                with socket.create_connection((host, server.server_port), 30) as client, client.makefile("rb") as page:
                    client.sendall(b"GET /metrics HTTP/1.0\r\n\r\n")
                    assert page.read().startswith(b"HTTP/1.0 200")
        finally:
            server.shutdown()
